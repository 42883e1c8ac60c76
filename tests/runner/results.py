"""Runs a list of steps, and remembers the whole ones, so that `./test --all` can resume."""

import hashlib
import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import working_tree
from timing import Stopwatch

#: The variables that select what the tests check, or how the programs are compiled.
TEST_VARIABLES = re.compile(
    r"(HOLDFAST|HUB|TEST|MINCA|CHAOS|PROPTEST|NEXTEST|PREVIOUS|CARGO_PROFILE)(_\w+)?"
    r"|(\w+_)?SEEDS?|LIFE_CYCLES|ROLLBACKS|NOISY_SECONDS|UPDATE_REFERENCE|WRITE_FIXTURES"
    r"|DEBIAN_SUITE|\w+_IMAGE|SKIP_\w+|\w*RUST\w*FLAGS|RUSTUP_TOOLCHAIN"
)

PASSED = "passed"
#: Nothing failed, but some tests could not run here.
PARTIAL = "partial"
FAILED = "FAILED"
NOT_RUN = "NOT RUN"


def conditions(tree_digest: str, environment: Mapping[str, str]) -> str:
    """A hash of what a result depends on. Only the hash is stored: a variable may be secret."""
    variables = {name: environment[name] for name in environment if TEST_VARIABLES.fullmatch(name)}
    text = json.dumps([tree_digest, variables], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()


@dataclass(frozen=True)
class Result:
    verdict: str
    commit: str = ""
    duration: str = ""
    details: str = ""
    #: Empty if the working tree changed during the run.
    conditions: str = ""

    def line(self, name: str) -> str:
        columns = f"{name:<15}{self.verdict:<8}{self.commit:<11}{self.duration:>22}"
        return f"{columns}  {self.details}".rstrip()


@dataclass(frozen=True)
class Step:
    name: str
    #: Returns a verdict and its details.
    action: Callable[[], tuple[str, str]]
    #: Whether it runs all that its name stands for. Only then is its result remembered.
    is_whole: bool


class Runner:
    """Keeps a file for each step in `folder`, so that runs side by side keep both results."""

    def __init__(self, root: Path, folder: Path, environment: Mapping[str, str]) -> None:
        self.root = root
        self.folder = folder
        self.environment = environment

    def run(self, steps: Sequence[Step], resumes: bool) -> bool:
        """Prints each step's result at the end, also if interrupted. Returns whether all passed."""
        results = {step.name: self._still_valid(step) if resumes else None for step in steps}
        try:
            for step in steps:
                # The working tree may have changed since the start.
                results[step.name] = self._still_valid(step) if resumes else None
                if not results[step.name]:
                    results[step.name] = self._execute(step)
        finally:
            if len(steps) > 1 or resumes:
                print()
                for name, result in results.items():
                    print((result or self._not_run(name)).line(name))
        return all(result and result.verdict in (PASSED, PARTIAL) for result in results.values())

    def _execute(self, step: Step) -> Result:
        print(f"\n== {step.name}")
        commit, before = working_tree.commit(self.root), self._conditions()
        # An interrupted run may already have failed, so an earlier pass must not outlive it.
        if step.is_whole and (last := self._last(step.name)):
            self._store(step.name, replace(last, conditions=""))

        stopwatch = Stopwatch()
        verdict, details = step.action()
        result = Result(verdict, commit, str(stopwatch), details, before)
        if self._conditions() != before:
            note = "the working tree changed meanwhile"
            result = replace(result, details=f"{details}; {note}".lstrip("; "), conditions="")
        if verdict == NOT_RUN:
            result = Result(verdict, details=details)
        elif step.is_whole:
            self._store(step.name, result)
        print(f"== {result.line(step.name)}")
        return result

    def _still_valid(self, step: Step) -> Result | None:
        last = self._last(step.name) if step.is_whole else None
        if last and last.verdict == PASSED and last.conditions == self._conditions():
            return replace(last, details=f"earlier; {last.details}".rstrip("; "))
        return None

    def _not_run(self, name: str) -> Result:
        last = self._last(name)
        return Result(NOT_RUN, details=f"last {last.verdict} on {last.commit}" if last else "")

    def _conditions(self) -> str:
        return conditions(working_tree.digest(self.root), self.environment)

    def _last(self, name: str) -> Result | None:
        try:
            return Result(**json.loads((self.folder / f"{name}.json").read_text()))
        except (FileNotFoundError, ValueError, TypeError):
            # A file that a crash has cut short only makes its step run again.
            return None

    def _store(self, name: str, result: Result) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        (self.folder / f"{name}.json").write_text(json.dumps(asdict(result)))
