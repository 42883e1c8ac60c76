"""Tests the selection of the tests that a change can affect."""

import random
import unittest

from impact import Crate, Workspace
from membership import Test

TEST = "#[test]\nfn works() {}"


def crate(name, uses="", tests_use="", **suites):
    suites = {f"crates/{name}/tests/suite": name} | {v: k for k, v in suites.items()}
    return Crate(name, f"crates/{name}", frozenset(uses.split()), frozenset(tests_use.split()), suites)


CRATES = [
    crate("store"),
    crate("pages", uses="store"),
    crate("holdfast", uses="pages", end_to_end="tests/end_to_end"),
    crate("client"),
    crate("engine", tests_use="client"),
    crate("worker", uses="engine"),
    crate("testkit"),
]
CONFIG = {
    "whole-gate": ["Cargo.lock"],
    "reads-sources": {"testkit": ["crates/store/src/"]},
    "started-by": {"worker": ["end_to_end::sync::"]},
    "groups": {
        "lint": {"paths": ["*.md"]},
        "core": {"paths": ["helm/"], "tests": ["end_to_end::sync::smoke::"]},
        "sync": {"paths": ["crates/*/src/"], "tests": ["end_to_end::sync::"]},
        "files": {"paths": ["crates/*/files.rs"], "tests": ["end_to_end::sync::files::"]},
        "browser": {"paths": ["crates/pages/templates/"], "tests": ["end_to_end::console::"]},
    },
}
SOURCES = {
    "crates/client/tests/suite/guide.rs": f'{TEST} include_str!("../../../../docs/guide.md")',
    "crates/client/tests/suite/host/fixture.rs": "use testkit::host_process;",
    "crates/engine/tests/suite/main.rs": '#[path = "../../../client/tests/suite/support/mod.rs"]',
    "crates/store/build.rs": 'const FOLDER: &str = "../../migrations";',
    "tests/end_to_end/sync/live.rs": TEST,
    "tests/end_to_end/sync/files.rs": TEST,
}
WORKSPACE = Workspace(CONFIG, CRATES, SOURCES)


def impact(*changed):
    return WORKSPACE.impact(changed)


class Selection(unittest.TestCase):
    def test_a_template_selects_its_crate_the_dependants_and_the_tests_that_start_the_host(self):
        change = impact("crates/pages/templates/home.html")
        self.assertEqual((change.crates, change.unplaced), ({"pages", "holdfast"}, []))
        self.assertEqual(list(change.groups), ["browser"])
        self.assertEqual(
            change.cargo_selections(),
            [["-p", "holdfast", "-p", "pages"], ["-p", "client", "--test=suite", "--", "host::"]],
        )
        for name, is_included in [("host::syncs", True), ("guide::works", False)]:
            test = Test("client::suite", name, f"client::{name}")
            self.assertEqual(change.includes(test), is_included)

    def test_a_program_selects_the_end_to_end_tests_that_start_it(self):
        change = impact("crates/engine/src/lib.rs")
        self.assertTrue(change.includes(Test("holdfast::end_to_end", "a", "end_to_end::sync::a")))
        self.assertEqual(change.cargo_selections(), [["-p", "engine", "-p", "worker"]])

    def test_a_test_selects_no_dependant(self):
        self.assertEqual(impact("crates/store/tests/suite/sql.rs").crates, {"store"})

    def test_a_dependency_of_tests_is_not_passed_on(self):
        self.assertEqual(impact("crates/client/src/lib.rs").crates, {"client", "engine"})

    def test_a_file_selects_the_crates_that_read_it(self):
        self.assertEqual(impact("docs/guide.md").crates, {"client"})
        self.assertEqual(impact("docs/other.md").crates, set())
        self.assertEqual(impact("migrations/1.sql").crates, {"store", "pages", "holdfast"})
        self.assertIn("engine", impact("crates/client/tests/suite/support/host.rs").crates)
        self.assertIn("testkit", impact("crates/store/src/lib.rs").crates)

    def test_a_file_without_a_place_selects_the_whole_gate(self):
        for path in ["Cargo.lock", "notes.txt", "crates/removed/Cargo.toml", "crates/stores/x"]:
            self.assertEqual(impact("README.md", path).unplaced, [path])

    def test_a_group_covers_its_own_tests_and_their_helpers(self):
        expected = {
            "sync/live.rs": {"sync"},
            "sync/files.rs": {"files"},
            "sync/helper.rs": {"sync", "files"},
            "support/host.rs": {"sync", "files", "browser"},
        }
        for file, groups in expected.items():
            change = impact(f"tests/end_to_end/{file}")
            self.assertEqual((change.crates, set(change.groups)), ({"holdfast"}, groups), file)

    def test_a_crate_is_selected_exactly_if_its_tests_contain_changed_code(self):
        for seed in range(200):
            draw = random.Random(seed)
            names = [f"c{number}" for number in range(8)]
            uses = {it: draw.sample(names[:at], min(at, 2)) for at, it in enumerate(names)}
            tests_use = {it: draw.sample(names, draw.randrange(2)) for it in names}
            crates = [crate(it, " ".join(uses[it]), " ".join(tests_use[it])) for it in names]
            draw.shuffle(crates)
            changed = draw.sample(names, draw.randint(1, 2))

            def linked(name, uses=uses):
                return {name}.union(*(linked(other) for other in uses[name]))

            expected = {
                name
                for name in names
                if any(linked(root) & set(changed) for root in [name, *tests_use[name]])
            }
            change = Workspace(CONFIG, crates, {}).impact([f"crates/{it}/src/a.rs" for it in changed])
            self.assertEqual(change.crates, expected, seed)


class Paths(unittest.TestCase):
    FILES = ["Cargo.lock", "a.md", "helm/a", "crates/store/src/files.rs", "crates/pages/templates/a"]

    def test_a_source_file_needs_a_group_unless_it_is_a_crates_test(self):
        new = ["crates/store/build.rs", "tool", "crates/store/tests/suite/a.rs", "notes.txt"]
        self.assertEqual(
            list(WORKSPACE.errors(self.FILES + new, ["tool"])),
            [f"{path} is in the paths of no group" for path in new[:2]],
        )

    def test_a_pattern_must_match_a_file(self):
        errors = list(WORKSPACE.errors(self.FILES[:-1], []))
        self.assertEqual(errors, ["crates/pages/templates/ in browser matches no file"])
