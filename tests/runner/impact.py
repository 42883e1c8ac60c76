"""Works out which tests a set of changed files can affect."""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import translate
from functools import cache
from pathlib import Path
from typing import Any, Self

import working_tree
from membership import END_TO_END, Test

GATE = ("lint", "core")

SOURCE = re.compile(r"\.(rs|sql|proto|html|css|py|sh|[cm]?[jt]s)$")
#: A string that leaves its folder, up to any placeholder.
RELATIVE_PATH = re.compile(r'"(?:\{\})?/?(\.\./[^"{\s]*)')
TEST_ATTRIBUTE = re.compile(r"#\[(tokio::)?test\b")
#: Another package's tests start the `holdfast` program through this module of `testkit`.
HOST_PROCESS = re.compile(r"\bhost_process\b")


@cache
def compiled(*patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(translate(it + "*" * it.endswith("/")) for it in patterns))


def matches(path: str, patterns: Sequence[str]) -> bool:
    """A pattern is a folder if it ends in a slash. Its `*` also matches slashes."""
    return bool(patterns and compiled(*patterns).match(path))


def is_within(path: str, folder: str) -> bool:
    return f"{path}/".startswith(f"{folder}/")


@dataclass(frozen=True)
class Crate:
    name: str
    folder: str
    dependencies: frozenset[str]
    #: What only its tests use.
    dev_dependencies: frozenset[str]
    #: The folder of each binary of integration tests, with the first part of its tests' paths.
    suites: Mapping[str, str]

    def is_library_file(self, path: str) -> bool:
        """Whether its dependants can see the file."""
        private = ("tests/", "benches/", "examples/")
        return is_within(path, self.folder) and not path[len(self.folder) + 1 :].startswith(private)


def crates(metadata: Mapping[str, Any]) -> Iterator[Crate]:
    """Reads the output of `cargo metadata --no-deps`."""

    def folder(path: str) -> str:
        return posixpath.relpath(posixpath.dirname(path), metadata["workspace_root"])

    for package in metadata["packages"]:
        own = [dependency for dependency in package["dependencies"] if "path" in dependency]
        yield Crate(
            package["name"],
            folder(package["manifest_path"]),
            frozenset(other["name"] for other in own if other["kind"] != "dev"),
            frozenset(other["name"] for other in own if other["kind"] == "dev"),
            {
                folder(target["src_path"]): (
                    END_TO_END if target["name"] == END_TO_END else package["name"]
                )
                for target in package["targets"]
                if target["kind"] == ["test"]
            },
        )


@dataclass
class Impact:
    #: The changed files that select the whole gate.
    unplaced: list[str] = field(default_factory=list)
    #: The crates whose tests of the gate must run.
    crates: set[str] = field(default_factory=set)
    #: Prefixes of the paths of other tests that must run.
    tests: set[str] = field(default_factory=set)
    #: The groups that cover the change, each with a changed file that it covers.
    groups: dict[str, str] = field(default_factory=dict)

    def includes(self, test: Test) -> bool:
        crate = test.binary.partition("::")[0]
        return crate in self.crates or test.path.startswith(tuple(self.tests))

    def cargo_selections(self) -> list[list[str]]:
        """The options for each run of `cargo test` that the fast tier needs."""
        selections = [[option for name in sorted(self.crates) for option in ("-p", name)]]
        modules: dict[str, list[str]] = {}
        for prefix in sorted(self.tests):
            crate, _, module = prefix.partition("::")
            if crate != END_TO_END:
                modules.setdefault(crate, []).append(module)
        selections += [["-p", name, "--test=suite", "--", *modules[name]] for name in modules]
        return [selection for selection in selections if selection]

    def describe(self) -> Iterator[str]:
        if self.unplaced:
            yield f"The whole gate runs, because {self.unplaced[0]} can affect any test."
        elif self.crates:
            yield f"Crates to test: {' '.join(sorted(self.crates))}"
            if self.tests:
                yield f"Other tests that start a changed program: {' '.join(sorted(self.tests))}"


class Workspace:
    """`config` is tests/groups.toml, and `sources` has the text of each Rust file."""

    def __init__(
        self, config: Mapping[str, Any], crates: Iterable[Crate], sources: Mapping[str, str]
    ) -> None:
        self.config = config
        self.crates = list(crates)
        self.sources = sources
        self.reads = {
            (reader, target) for reader in sources for target in self._named_paths(reader)
        }

    @classmethod
    def read(cls, root: Path, config: Mapping[str, Any], metadata: Mapping[str, Any]) -> Self:
        names = [name for name in working_tree.files(root) if name.endswith(".rs")]
        sources = {name: (root / name).read_text(errors="replace") for name in names}
        return cls(config, crates(metadata), sources)

    def impact(self, changed: Iterable[str]) -> Impact:
        impact, rebuilt = Impact(), set()
        for path in changed:
            # A file is also a part of each Rust file that includes or reads it.
            readers = [reader for reader, target in self.reads if is_within(path, target)]
            for file in [path, *readers]:
                if crate := self._owner(file):
                    impact.crates.add(crate.name)
                    if crate.is_library_file(file):
                        rebuilt.add(crate.name)

            groups = self._listing_groups(path)
            if matches(path, self.config["whole-gate"]) or not (groups or self._owner(path)):
                impact.unplaced.append(path)
            for file in [path, *readers]:
                groups += self._testing_groups(file)
            impact.groups = dict.fromkeys(groups, path) | impact.groups

        while more := {crate.name for crate in self.crates if crate.dependencies & rebuilt} - rebuilt:
            rebuilt |= more
        impact.crates |= rebuilt
        impact.crates |= {crate.name for crate in self.crates if crate.dev_dependencies & rebuilt}

        for name, patterns in self.config["reads-sources"].items():
            if any(matches(path, patterns) for path in changed):
                impact.crates.add(name)

        for name in rebuilt:
            impact.tests.update(self.config["started-by"].get(name, []))
        for file, text in self.sources.items() if "holdfast" in rebuilt else []:
            if HOST_PROCESS.search(text) and (prefix := self._test_prefix(file)):
                if (crate := self._owner(file)) and crate.name not in impact.crates:
                    impact.tests.add(prefix)
        return impact

    def errors(self, files: Iterable[str], programs: Iterable[str]) -> Iterator[str]:
        """Checks the paths in tests/groups.toml. `programs` are the executable ones of `files`."""
        files, programs = list(files), set(programs)
        lists = {name: group.get("paths", []) for name, group in self.config["groups"].items()}
        for name, patterns in (lists | {"whole-gate": self.config["whole-gate"]}).items():
            if not patterns:
                yield f"{name} lists no paths"
            for pattern in patterns:
                if not any(matches(path, [pattern]) for path in files):
                    yield f"{pattern} in {name} matches no file"

        for path in files:
            is_test = (crate := self._owner(path)) and not crate.is_library_file(path)
            is_listed = self._listing_groups(path) or matches(path, self.config["whole-gate"])
            if (SOURCE.search(path) or path in programs) and not (is_test or is_listed):
                yield f"{path} is in the paths of no group"

    def _owner(self, path: str) -> Crate | None:
        for crate in self.crates:
            if any(is_within(path, folder) for folder in [crate.folder, *crate.suites]):
                return crate
        return None

    def _named_paths(self, reader: str) -> Iterator[str]:
        """What a Rust file may include or read: a path starts at its own folder, or its crate's."""
        crate = self._owner(reader)
        for relative in RELATIVE_PATH.findall(self.sources[reader]) if crate else []:
            for start in (posixpath.dirname(reader), crate.folder):
                target = posixpath.normpath(posixpath.join(start, relative))
                # A module brings its submodules.
                target = target.removesuffix("/mod.rs")
                if not is_within(reader, target):
                    yield target

    def _listing_groups(self, path: str) -> list[str]:
        groups = self.config["groups"]
        return [name for name in groups if matches(path, groups[name].get("paths", []))]

    def _test_prefix(self, path: str) -> str | None:
        """The prefix of the tests in a suite's file. A file without tests serves its folder."""
        crate = self._owner(path)
        for folder, root in crate.suites.items() if crate else []:
            if is_within(path, folder):
                *modules, name = path[len(folder) + 1 :].split("/")
                if "support" in modules:
                    modules = modules[: modules.index("support")]
                elif name not in ("main.rs", "mod.rs", "support.rs"):
                    if TEST_ATTRIBUTE.search(self.sources.get(path, "")):
                        modules.append(name.removesuffix(".rs"))
                return "::".join([root, *modules, ""])
        return None

    def _testing_groups(self, path: str) -> list[str]:
        """The groups that may have a test from a suite's file."""
        if not (module := self._test_prefix(path)):
            return []
        owners = {
            prefix: name
            for name, group in self.config["groups"].items()
            if name not in GATE
            for prefix in group.get("tests", [])
        }
        enclosing = max(filter(module.startswith, owners), key=len, default=None)
        return [owners[it] for it in owners if it.startswith(module) or it == enclosing]
