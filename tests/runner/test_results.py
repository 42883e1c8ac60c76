"""Tests resuming a run, and finding what has changed, in a real repository."""

import io
import os
import random
import subprocess
import tempfile
import unittest
from contextlib import redirect_stdout, suppress
from pathlib import Path
from unittest.mock import patch

import working_tree
from results import FAILED, NOT_RUN, PARTIAL, PASSED, Runner, Step
from timing import ranked


class InRepository(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        # In a hook, Git's variables would name the contributor's own repository.
        clean = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        clean |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
        self.enterContext(patch.dict(os.environ, clean, clear=True))
        self.git("init", "--initial-branch=main")
        self.write(".gitignore", "/target")
        self.write("a", "0")
        self.commit()

    def git(self, *arguments):
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *identity, *arguments], cwd=self.root, check=True, capture_output=True)

    def write(self, name, text):
        (self.root / name).write_text(text)

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message=A change")


class Changes(InRepository):
    def test_commits_moves_and_new_files_count_but_not_later_commits_of_the_base(self):
        self.git("switch", "--create", "work")
        self.git("mv", "a", "ä b")
        self.commit()
        self.git("switch", "main")
        self.write("later", "")
        self.commit()
        self.git("switch", "work")
        self.write("new", "")
        self.write("target", "")
        base = working_tree.fork_point(self.root, None)
        self.assertEqual(working_tree.changed_files(self.root, base), ["a", "new", "ä b"])

    def test_an_unknown_base_is_an_error(self):
        self.assertRaises(working_tree.UnknownBase, working_tree.fork_point, self.root, "mian")


class Resuming(InRepository):
    def run_steps(self, outcomes, environment=None, is_whole=True):
        """Returns the steps that ran, and the summary."""
        ran = []

        def step(name):
            def action():
                ran.append(name)
                return outcomes[name]() if callable(outcomes[name]) else (outcomes[name], "")

            return Step(name, action, is_whole)

        runner = Runner(self.root, self.root / "target/results", environment or {})
        with redirect_stdout(io.StringIO()) as output, suppress(KeyboardInterrupt):
            runner.run([step(name) for name in outcomes], resumes=True)
        return ran, output.getvalue().splitlines()[-len(outcomes) :]

    @staticmethod
    def interrupt():
        raise KeyboardInterrupt

    def test_a_step_is_skipped_exactly_if_it_last_passed_whole_under_the_same_conditions(self):
        draw, passed = random.Random(1), {}
        for _ in range(40):
            text, seeds = draw.choice("0001"), draw.choice("0001")
            self.write("a", text)
            if draw.random() < 0.2:
                self.commit()
            is_whole = draw.random() < 0.8
            choices = [PASSED, PASSED, PASSED, PARTIAL, FAILED, NOT_RUN, self.interrupt]
            outcomes = {name: draw.choice(choices) for name in "xy"}

            expected = []
            for name, outcome in outcomes.items():
                if not is_whole or passed.get(name) != (text, seeds):
                    expected.append(name)
                    if is_whole:
                        passed[name] = (text, seeds) if outcome == PASSED else None
                    if callable(outcome):
                        break
            environment = {"HUB_SEEDS": seeds, "WINDOWID": str(draw.random())}
            self.assertEqual(self.run_steps(outcomes, environment, is_whole)[0], expected)

    def test_an_edit_during_a_step_voids_its_pass(self):
        def edit():
            self.write("a", "1")
            return PASSED, ""

        self.run_steps({"x": edit})
        self.write("a", "0")
        self.assertEqual(self.run_steps({"x": PASSED})[0], ["x"])

    def test_an_interrupted_run_ends_with_each_result_and_commit(self):
        commit = working_tree.commit(self.root)
        _, summary = self.run_steps({"x": PASSED, "y": self.interrupt, "z": PASSED})
        self.assertEqual(summary[0].split()[:3], ["x", PASSED, commit])
        self.assertEqual([line.split(maxsplit=1) for line in summary[1:]], [["y", NOT_RUN], ["z", NOT_RUN]])

    def test_a_damaged_record_makes_its_step_run_again(self):
        self.run_steps({"x": PASSED})
        self.write("target/results/x.json", '{"verdict": "pas')
        self.assertEqual(self.run_steps({"x": PASSED})[0], ["x"])


class CpuTimes(unittest.TestCase):
    def test_the_heaviest_test_comes_first_and_listings_are_left_out(self):
        program = "/my clone/target/debug/build/store/12ab/out/suite-12ab"
        log = f"0.01 0.00 {program} --list\n0.50 0.25 {program} --exact a::b --nocapture\n"
        log += f"Command exited with non-zero status 101\n2.00 1.00 {program} --exact c --ignored\n"
        self.assertEqual(ranked(log), [(3.0, "store::c"), (0.75, "store::a::b")])
