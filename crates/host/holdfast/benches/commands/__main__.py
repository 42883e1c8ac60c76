"""Times every subcommand of hub and holdfast at a usual size, and at ten times that size."""

import argparse
import random
import re
import shutil
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import subcommands
from processes import Failure
from report import Result, Sample, print_table
from rows import AXES, Axis, Row, Step
from world import World, parse


def label(axis: Axis, row: Row) -> str:
    command = " ".join(parse(row.command)[1]).replace("$root/", "")
    return f"{axis.name}: {command}" + (f" ({row.note})" if row.note else "")


def measure(world: World, row: Row) -> Sample:
    before = world.host_seconds()
    usage = row.measure(world) if row.measure else world.run(row.command)
    # A row with its own measurement covers only a part of this period.
    host_seconds = 0 if row.measure else world.host_seconds() - before
    return Sample(usage, host_seconds, world.git(row.git).seconds if row.git else None)


def run_steps(
    worlds: list[World], axis: Axis, steps: list[Step], errors: list[str]
) -> dict[int, list[Sample]]:
    """Returns the samples by step. A failed preparation ends the run, but a failed row does not."""
    samples: dict[int, list[Sample]] = defaultdict(list)
    # The sizes take turns, because a shared machine's speed can halve within a minute.
    for (index, step), world in product(enumerate(steps), worlds):
        try:
            if isinstance(step, Row):
                samples[index].append(measure(world, step))
            elif isinstance(step, str):
                world.run(step)
            else:
                step(world)
        except Failure as failure:
            name = label(axis, step) if isinstance(step, Row) else f"{axis.name}: {step}"
            errors.append(f"{name}, at size {world.size}: {failure}")
            if not isinstance(step, Row):
                break
    return samples


def run_axis(axis: Axis, options: argparse.Namespace, errors: list[str]) -> list[Result]:
    rows = {index: step for index, step in enumerate(axis.steps) if isinstance(step, Row)}
    labels = {index: label(axis, row) for index, row in rows.items()}
    selected = [index for index in rows if options.only.search(labels[index])]
    if not selected:
        return []
    usual_size, started = max(1, round(axis.size * options.scale)), time.monotonic()
    random.seed(usual_size)
    with ExitStack() as stack:
        worlds = []
        for size in (usual_size, usual_size * 10):
            root = stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-speed-"))
            worlds.append(World(options.binaries, Path(root), size))
            stack.callback(worlds[-1].stop_host)
            worlds[-1].start_host()
        # A row depends on the steps before it, so those run too.
        samples = run_steps(worlds, axis, axis.steps[: selected[-1] + 1], errors)
    seconds = time.monotonic() - started
    print(f"{axis.name}: {usual_size} and {usual_size * 10} took {seconds:.0f} s", flush=True)
    return [Result(labels[i], *samples[i]) for i in selected if len(samples[i]) == len(worlds)]


def main() -> str | None:
    parser = argparse.ArgumentParser(prog="commands", description=__doc__)
    add = parser.add_argument
    add("binaries", type=lambda path: Path(path).resolve(), help="the folder of holdfast and hub")
    add("--only", type=re.compile, default="", metavar="REGEX", help="such as 'files: hub diff'")
    add("--scale", type=float, default=1, help="multiply all sizes by this")
    add("--check", action="store_true", help="only check that no subcommand is left out")
    options = parser.parse_args()
    needed = [str(options.binaries / "holdfast"), str(options.binaries / "hub"), "git", "time"]
    if missing := [program for program in needed if not shutil.which(program)]:
        return f"not found: {', '.join(missing)}"

    errors = (
        subcommands.errors(options.binaries) if options.check or not options.only.pattern else []
    )
    if not options.check:
        results = [result for axis in AXES for result in run_axis(axis, options, errors)]
        if not results and not errors:
            return f"no row matches {options.only.pattern}"
        print_table(results)
    return "\n".join(errors) or None


if __name__ == "__main__":
    sys.exit(main())
