"""Runs the test groups that tests/groups.toml defines. Without arguments, ./test runs the fast tier."""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

if sys.version_info < (3, 11):
    sys.exit("the test groups need Python 3.11 or later")

import tomllib

import impact
import membership
import programs
import timing
import working_tree
from results import FAILED, NOT_RUN, PARTIAL, PASSED, Runner, Step

ROOT = Path(__file__).resolve().parents[2]
CONFIG = tomllib.loads((ROOT / "tests/groups.toml").read_text())
GROUPS, PROGRAMS, PROGRAM_SETS = CONFIG["groups"], CONFIG["programs"], CONFIG["program-sets"]
ENVIRONMENT = programs.environment(PROGRAMS)
if "HOLDFAST_EXHAUSTIVE_TESTS" in ENVIRONMENT:
    ENVIRONMENT.setdefault("NEXTEST_PROFILE", "slow")

# Only the pattern selects the end-to-end tests, and Cargo ignores it beside `--tests`.
# `--lib` would compile each library again as a test, also those that have none.
SUITES, FAST_TIER_TARGETS = "--test=*", "--tests"

USAGE = """\
./test [-p CRATE]...                        the fast tier
       ./test changed [BASE] [--groups] [--list]   what the changes since BASE can affect; by default since main
       ./test GROUP... [--only TEXT]
       ./test --all"""


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="./test", usage=USAGE, description=__doc__, epilog="Arguments after -- go to nextest."
    )
    parser.add_argument("groups", nargs="*", metavar="GROUP", help=", ".join(GROUPS))
    parser.add_argument("--all", action="store_true", help="run the fast tier and every group, unless it has passed whole")
    parser.add_argument("--groups", dest="covering", action="store_true", help="with `changed`: also run the other groups that cover the change")
    parser.add_argument("--only", metavar="TEXT", help="run only the grouped tests whose paths contain TEXT")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--list", action="store_true", help="print what would run")
    action.add_argument("--install", action="store_true", help="install the programs of the groups or program sets")
    action.add_argument("--cpu-times", action="store_true", help="print each test's CPU time: of the groups, or else of the fast tier")
    separator = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    arguments = parser.parse_intermixed_args(sys.argv[1:separator])
    arguments.nextest = sys.argv[separator + 1:]

    arguments.changed = arguments.groups[:1] == ["changed"]
    if arguments.changed:
        if len(arguments.groups) > 2 or arguments.all or arguments.only or arguments.install or arguments.cpu_times:
            parser.error("`changed` takes only a commit, --groups and --list")
        arguments.base = arguments.groups[1] if arguments.groups[1:] else None
        return arguments

    choices = [*GROUPS, *PROGRAM_SETS] if arguments.install else GROUPS
    if unknown := [name for name in arguments.groups if name not in choices]:
        parser.error(f"there is no group {unknown[0]}; choose from {', '.join(choices)}")
    if arguments.covering:
        parser.error("--groups belongs to `./test changed`")
    if arguments.all and (arguments.groups or arguments.only or arguments.cpu_times):
        parser.error("--all cannot be combined with a group, --only or --cpu-times")
    if not (arguments.groups or arguments.all or arguments.only or arguments.list or arguments.install or arguments.cpu_times):
        parser.error("name a group, or use `changed` or --all")
    return arguments


def needs(names):
    """Returns the programs that the named groups need."""
    runner = ["cargo-nextest"] if any("tests" in GROUPS[name] for name in names) else []
    return sorted({program for name in names for program in GROUPS[name].get("needs", [])}.union(runner))


def missing_programs(program_names, group_names):
    """Says what to do if one of the programs is not installed."""
    if not (missing := programs.missing(program_names, PROGRAMS)):
        return []
    hints = [PROGRAMS[name]["hint"] for name in missing if "hint" in PROGRAMS[name]]
    return [f"not installed, or out of date: {', '.join(missing)}. Run: ./test --install {' '.join(group_names)}", *hints]


def require(program_names, group_names):
    if remedies := missing_programs(program_names, group_names):
        sys.exit("\n".join(remedies))


def missing_folders(name):
    """Says what to do about each of a group's variables that names no folder."""
    variables = GROUPS[name].get("variables", {})
    unset = [variable for variable in variables if not os.path.isdir(ENVIRONMENT.get(variable, ""))]
    return [f"set {variable} to a folder with {variables[variable]}" for variable in unset]


def succeeds(command, environment=ENVIRONMENT):
    return subprocess.run(command, env=environment).returncode == 0


def cargo_json(*arguments):
    result = subprocess.run(["cargo", *arguments], env=ENVIRONMENT, stdout=subprocess.PIPE)
    if result.returncode != 0:
        sys.exit(result.returncode)
    return json.loads(result.stdout)


@cache
def metadata():
    return cargo_json("metadata", "--locked", "--no-deps", "--format-version=1")


@cache
def members():
    """Compiles the tests, and returns those of each group. Exits if a test belongs to no group."""
    require(["cargo-nextest"], ["core"])
    listing = {"rust-suites": {}}
    for targets in (FAST_TIER_TARGETS, SUITES):
        options = ["--locked", targets, "--run-ignored=all", "--message-format=json"]
        listing["rust-suites"] |= cargo_json("nextest", "list", *options)["rust-suites"]
    tests = membership.grouped_tests(listing, metadata(), partial(subprocess.check_output, text=True))
    assigned, errors = membership.assign(tests, GROUPS)
    # The pattern leaves out editors' temporary files.
    paths = sorted(ROOT.glob("tests/deploy/[a-z]*[!~]"))
    scripts = [str(path.relative_to(ROOT)) for path in paths if path.is_file() and os.access(path, os.X_OK)]
    errors += membership.unlisted_scripts(scripts, GROUPS, CONFIG["manual-scripts"])
    if errors:
        sys.exit("\n".join(f"tests/groups.toml: {error}" for error in errors))
    return assigned


@dataclass(frozen=True)
class Part:
    """What to run of a group."""

    #: Whether to run a test.
    includes: Callable[[membership.Test], bool] = lambda test: True
    has_commands: bool = True


WHOLE = Part()


def part(only):
    return Part(lambda test: only in test.path, has_commands=False) if only else WHOLE


def select(name, part):
    """Returns a group's tests, and the tests that it repeats on Postgres 18."""
    if "tests" not in GROUPS[name]:
        return [], []
    prefixes = tuple(GROUPS[name].get("repeat-on-postgres-18", []))
    repeated = [test for tests in members().values() for test in tests if test.path.startswith(prefixes)]
    return [list(filter(part.includes, tests)) for tests in (members()[name], repeated)]


@cache
def is_privileged():
    return subprocess.run("unshare --mount true", shell=True, capture_output=True).returncode == 0


def nextest(options, environment, arguments, wrapper=()):
    """Runs each test in its own process. Returns whether all passed."""
    with timing.cpu_times() if arguments.cpu_times else nullcontext([]) as measuring:
        return succeeds([*wrapper, "cargo", "nextest", "run", *measuring, *options, *arguments.nextest], environment)


def run_tests(tests, environment, arguments, wrapper):
    """Runs each test in its own process, except as tests/groups.toml says. Returns whether all passed."""
    shared = [test for test in tests if test.group or test.path.startswith(tuple(CONFIG["single-process-tests"]))]
    shared = [] if arguments.cpu_times else shared
    results = []
    for binary in sorted({test.binary for test in shared}):
        package, _, target = binary.partition("::")
        selection = ["--test", target] if target else ["--lib"]
        names = [test.name for test in shared if test.binary == binary]
        command = ["cargo", "test", "--locked", "-p", package, *selection, "--", "--ignored", "--exact"]
        results.append(succeeds([*wrapper, *command, *names], environment))
    for targets, is_suite in [(FAST_TIER_TARGETS, False), (SUITES, True)]:
        separate = [test for test in tests if test not in shared and ("::" in test.binary) == is_suite]
        if filters := [f"-Ebinary_id(={test.binary}) & test(={test.name})" for test in separate]:
            results.append(nextest(["--locked", targets, "--run-ignored=all", *filters], environment, arguments, wrapper))
    return all(results)


def run_group(name, part, arguments):
    """Runs a group to its end, also after a failure. Returns its verdict, and a summary."""
    if remedies := missing_folders(name) + missing_programs(needs([name]), [name]):
        return NOT_RUN, "; ".join(remedies)
    group, (tests, repeated) = GROUPS[name], select(name, part)
    wrapper = group.get("wrapper", "").split()
    # `testkit::services::require` fails a test that uses any other program.
    environment = ENVIRONMENT | {"TEST_PROGRAMS": " ".join(["root", *group.get("needs", [])])}
    # Each test runs in its own crate's folder.
    environment |= {variable: os.path.abspath(environment[variable]) for variable in group.get("variables", {})}
    skipped = [test for test in tests if test.name.endswith("_as_root") and not is_privileged()]
    left_out = membership.left_out(tests, group, environment)
    tests = [test for test in tests if test not in skipped + left_out]
    commands = group.get("setup", []) + (group.get("commands", []) if part.has_commands else [])

    failures = ["every selected test needs root"] if skipped and not tests else []
    if left_out and not tests:
        failures.append("no selected test can run")
    for command in commands:
        print(f"\n-- {command}")
        stopwatch = timing.Stopwatch()
        if not succeeds(["bash", "-eo", "pipefail", "-c", command], environment):
            failures.append(command)
        print(f"-- took {stopwatch}")
    if not run_tests(tests, environment, arguments, wrapper):
        failures.append("tests")
    environment["HOLDFAST_TEST_POSTGRES"] = str(programs.TOOLS / "postgres-18/bin")
    if not run_tests(repeated, environment, arguments, wrapper):
        failures.append("tests on Postgres 18")

    counts = {"tests": tests, "tests on Postgres 18": repeated, "commands": commands, "skipped without root": skipped}
    details = [f"{noun}: {len(items)}" for noun, items in counts.items() if items]
    if left_out:
        prefix, variables = group["optional"]["tests"], " and ".join(group["optional"]["variables"])
        details.append(f"NOT RUN without {variables}: {len(left_out)} in {prefix}")
    verdict = FAILED if failures else PARTIAL if skipped or left_out else PASSED
    return verdict, "; ".join(details + [f"failed: {failure}" for failure in failures])


def group_step(name, part, arguments):
    # Arguments for nextest may leave tests out.
    is_whole = part is WHOLE and not arguments.nextest
    return Step(name, partial(run_group, name, part, arguments), is_whole)


def compile_tests():
    # The tests also start the programs and the examples.
    if not succeeds(["cargo", "test", "--locked", "--no-run"]):
        sys.exit(1)
    return PASSED, f"grouped tests: {sum(map(len, members().values()))}"


def run_fast_tier(selections):
    has_passed = [succeeds(["./test", *selection], os.environ) for selection in selections]
    return PASSED if all(has_passed) else FAILED, ""


COMPILING = Step("compiling", compile_tests, is_whole=False)
FAST_TIER = Step("fast tier", partial(run_fast_tier, [[]]), is_whole=True)


def run(steps, resumes=False):
    """Runs the steps, and prints the result of each. Returns whether none failed."""
    return Runner(ROOT, Path(metadata()["target_directory"]) / "test-results", ENVIRONMENT).run(steps, resumes)


def run_groups(names, arguments):
    selected = part(arguments.only)
    if arguments.only:
        names = [name for name in names if any(select(name, selected))]
        if not names:
            sys.exit(f"no grouped test's path contains {arguments.only}. For the fast tier, run: cargo test {arguments.only}")
    # A group that cannot run here must not hold up hours of the others.
    if not arguments.all:
        require(needs(names), names)

    steps = [COMPILING] if any("tests" in GROUPS[name] and not missing_folders(name) for name in names) else []
    steps += [FAST_TIER] if arguments.all else []
    return run(steps + [group_step(name, selected, arguments) for name in names], resumes=arguments.all)


def run_changed(arguments):
    """Runs what the changes since a commit can affect. Returns whether nothing failed."""
    try:
        base = working_tree.fork_point(ROOT, arguments.base)
    except working_tree.UnknownBase as error:
        sys.exit(f"{error}. Name the commit to compare with: ./test changed BASE")
    if not (changed := working_tree.changed_files(ROOT, base)):
        print(f"Nothing has changed since {base[:9]}. To compare with an earlier commit: ./test changed BASE")
        return True

    change = impact.Workspace.read(ROOT, CONFIG, metadata()).impact(changed)
    others = [name for name in GROUPS if name in change.groups and name not in impact.GATE]
    print(f"Changed since {base[:9]}: {len(changed)} files", *change.describe(), sep="\n")

    steps = [group_step("lint", WHOLE, arguments)]
    if change.unplaced:
        steps += [COMPILING, FAST_TIER, group_step("core", WHOLE, arguments)]
    elif change.crates or "core" in change.groups:
        fast_tier = Step(FAST_TIER.name, partial(run_fast_tier, change.cargo_selections()), is_whole=False)
        steps += [COMPILING, fast_tier, group_step("core", Part(change.includes, "core" in change.groups), arguments)]
    gate = [step.name for step in steps if step.name in GROUPS]
    if arguments.covering:
        steps += [group_step(name, WHOLE, arguments) for name in others]

    if not arguments.list:
        require(needs(gate), gate)
    has_passed = arguments.list or run(steps, resumes=arguments.covering)
    if others and (arguments.list or not arguments.covering):
        print("\nThese groups also cover the change. To run them, add --groups.")
        print(*(f"{name:<15}{change.groups[name]}" for name in others), sep="\n")
    return has_passed


def print_groups(names, only):
    for name in names:
        tests, repeated = select(name, part(only))
        lines = [test.path for test in tests] + [f"{test.path} (on Postgres 18)" for test in repeated]
        for line in lines + ([] if only else GROUPS[name].get("commands", [])):
            print(f"{name}\t{line}")


def main():
    sys.stdout.reconfigure(line_buffering=True)
    arguments = parse_arguments()
    names = list(dict.fromkeys(arguments.groups or GROUPS))
    if arguments.cpu_times:
        require(["cargo-nextest", "gnu-time"], ["cpu-times"])
    if arguments.changed:
        sys.exit(not run_changed(arguments))
    elif arguments.install:
        in_sets = {program for name in names for program in PROGRAM_SETS.get(name, [])}
        programs.install(sorted(in_sets.union(needs([name for name in names if name in GROUPS]))), PROGRAMS)
    elif arguments.list:
        print_groups(names, arguments.only)
    elif arguments.cpu_times and not (arguments.groups or arguments.only):
        compile_tests()
        sys.exit(not nextest(["--locked"], ENVIRONMENT | {"TEST_PROGRAMS": ""}, arguments))
    elif not run_groups(names, arguments):
        sys.exit(1)


try:
    main()
except KeyboardInterrupt:
    sys.exit(130)
