"""Runs the test groups that tests/groups.toml defines. Without arguments, ./test runs the fast tier."""

import argparse
import json
import os
import subprocess
import sys
import time
from functools import cache, partial
from pathlib import Path

if sys.version_info < (3, 11):
    sys.exit("the test groups need Python 3.11 or later")

import tomllib

import membership
import programs

ROOT = Path(__file__).resolve().parents[2]
CONFIG = tomllib.loads((ROOT / "tests/groups.toml").read_text())
GROUPS, PROGRAMS, PROGRAM_SETS = CONFIG["groups"], CONFIG["programs"], CONFIG["program-sets"]
ENVIRONMENT = programs.environment(PROGRAMS)
if "HOLDFAST_EXHAUSTIVE_TESTS" in ENVIRONMENT:
    ENVIRONMENT.setdefault("NEXTEST_PROFILE", "slow")

# Unlike --tests, the pattern also selects the end-to-end tests, which `cargo test` leaves out.
TARGETS = ["--locked", "--lib", "--bins", "--test=*"]


def parse_arguments():
    parser = argparse.ArgumentParser(prog="./test", description=__doc__, epilog="Arguments after -- go to nextest.")
    parser.add_argument("groups", nargs="*", metavar="GROUP", help=", ".join(GROUPS))
    parser.add_argument("--all", action="store_true", help="run the fast tier and every group")
    parser.add_argument("--only", metavar="TEXT", help="run only the grouped tests whose paths contain TEXT")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--list", action="store_true", help="print the tests and commands of the groups")
    action.add_argument("--install", action="store_true", help="install the programs of the groups or program sets")
    separator = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    arguments = parser.parse_args(sys.argv[1:separator])
    arguments.nextest = sys.argv[separator + 1:]
    choices = [*GROUPS, *PROGRAM_SETS] if arguments.install else GROUPS
    if unknown := [name for name in arguments.groups if name not in choices]:
        parser.error(f"there is no group {unknown[0]}; choose from {', '.join(choices)}")
    if arguments.all and (arguments.groups or arguments.only):
        parser.error("--all cannot be combined with a group or with --only")
    if not (arguments.groups or arguments.all or arguments.only or arguments.list or arguments.install):
        parser.error("name a group, or use --all")
    return arguments


def needs(names):
    """Returns the programs that the named groups need."""
    runner = ["cargo-nextest"] if any("tests" in GROUPS[name] for name in names) else []
    return sorted({program for name in names for program in GROUPS[name].get("needs", [])}.union(runner))


def require(program_names, group_names):
    if missing := programs.missing(program_names, PROGRAMS):
        hints = [PROGRAMS[name]["hint"] for name in missing if "hint" in PROGRAMS[name]]
        remedy = f"Run: ./test --install {' '.join(group_names)}"
        sys.exit("\n".join([f"not installed, or out of date: {', '.join(missing)}. {remedy}", *hints]))


def missing_folders(name):
    """Says what to do about each of a group's variables that names no folder."""
    variables = GROUPS[name].get("variables", {})
    unset = [variable for variable in variables if not os.path.isdir(ENVIRONMENT.get(variable, ""))]
    return [f"set {variable} to a folder with {variables[variable]}" for variable in unset]


def duration(started):
    return "{}m{:02}s".format(*divmod(round(time.monotonic() - started), 60))


def succeeds(command, environment=ENVIRONMENT):
    return subprocess.run(command, env=environment).returncode == 0


def cargo_json(*arguments):
    result = subprocess.run(["cargo", *arguments], env=ENVIRONMENT, stdout=subprocess.PIPE)
    if result.returncode != 0:
        sys.exit(result.returncode)
    return json.loads(result.stdout)


@cache
def members():
    """Compiles the tests, and returns those of each group. Exits if a test belongs to no group."""
    require(["cargo-nextest"], ["core"])
    listing = cargo_json("nextest", "list", *TARGETS, "--run-ignored=all", "--message-format=json")
    metadata = cargo_json("metadata", "--locked", "--no-deps", "--format-version=1")
    tests = membership.grouped_tests(listing, metadata, partial(subprocess.check_output, text=True))
    assigned, errors = membership.assign(tests, GROUPS)
    # The pattern leaves out editors' temporary files.
    paths = sorted(ROOT.glob("tests/deploy/[a-z]*[!~]"))
    scripts = [str(path.relative_to(ROOT)) for path in paths if path.is_file() and os.access(path, os.X_OK)]
    errors += membership.unlisted_scripts(scripts, GROUPS, CONFIG["manual-scripts"])
    if errors:
        sys.exit("\n".join(f"tests/groups.toml: {error}" for error in errors))
    return assigned


def select(name, only):
    """Returns a group's tests, and the tests that it repeats on Postgres 18."""
    if "tests" not in GROUPS[name]:
        return [], []
    prefixes = tuple(GROUPS[name].get("repeat-on-postgres-18", []))
    repeated = [test for tests in members().values() for test in tests if test.path.startswith(prefixes)]
    return [[test for test in tests if (only or "") in test.path] for tests in (members()[name], repeated)]


@cache
def is_privileged():
    return subprocess.run("unshare --mount true", shell=True, capture_output=True).returncode == 0


def run_tests(tests, environment, nextest_arguments, wrapper):
    """Runs each test in its own process, except as tests/groups.toml says. Returns whether all passed."""
    shared = [test for test in tests if test.group or test.path.startswith(tuple(CONFIG["single-process-tests"]))]
    results = []
    for binary in sorted({test.binary for test in shared}):
        package, _, target = binary.partition("::")
        selection = ["--test", target] if target else ["--lib"]
        names = [test.name for test in shared if test.binary == binary]
        command = ["cargo", "test", "--locked", "-p", package, *selection, "--", "--ignored", "--exact"]
        results.append(succeeds([*wrapper, *command, *names], environment))
    if filters := [f"-Ebinary_id(={test.binary}) & test(={test.name})" for test in tests if test not in shared]:
        command = ["cargo", "nextest", "run", *TARGETS, "--run-ignored=all", *filters, *nextest_arguments]
        results.append(succeeds([*wrapper, *command], environment))
    return all(results)


def run_group(name, arguments):
    """Runs a group to its end, also after a failure. Returns whether it passed, and a summary."""
    if remedies := missing_folders(name):
        return False, "; ".join(remedies)
    group, (tests, repeated) = GROUPS[name], select(name, arguments.only)
    wrapper = group.get("wrapper", "").split()
    # `testkit::services::require` fails a test that uses any other program.
    environment = ENVIRONMENT | {"TEST_PROGRAMS": " ".join(["root", *group.get("needs", [])])}
    # Each test runs in its own crate's folder.
    environment |= {variable: os.path.abspath(environment[variable]) for variable in group.get("variables", {})}
    skipped = [test for test in tests if test.name.endswith("_as_root") and not is_privileged()]
    left_out = membership.left_out(tests, group, environment)
    tests = [test for test in tests if test not in skipped + left_out]
    commands = group.get("setup", []) + ([] if arguments.only else group.get("commands", []))

    failures = ["every selected test needs root"] if skipped and not tests else []
    if left_out and not tests:
        failures.append("no selected test can run")
    for command in commands:
        print(f"\n-- {command}")
        started = time.monotonic()
        if not succeeds(["bash", "-eo", "pipefail", "-c", command], environment):
            failures.append(command)
        print(f"-- took {duration(started)}")
    if not run_tests(tests, environment, arguments.nextest, wrapper):
        failures.append("tests")
    environment["HOLDFAST_TEST_POSTGRES"] = str(programs.TOOLS / "postgres-18/bin")
    if not run_tests(repeated, environment, arguments.nextest, wrapper):
        failures.append("tests on Postgres 18")

    counts = {"tests": tests, "tests on Postgres 18": repeated, "commands": commands, "skipped without root": skipped}
    details = [f"{noun}: {len(items)}" for noun, items in counts.items() if items]
    if left_out:
        prefix, variables = group["optional"]["tests"], " and ".join(group["optional"]["variables"])
        details.append(f"NOT RUN without {variables}: {len(left_out)} in {prefix}")
    return not failures, "; ".join(details + [f"failed: {failure}" for failure in failures])


def run(names, arguments):
    """Runs the named groups and prints the time of each. Returns whether all passed."""
    if only := arguments.only:
        names = [name for name in names if any(select(name, only))]
        if not names:
            sys.exit(f"no grouped test's path contains {only}. For the fast tier, run: cargo test {only}")
    require(needs(names), names)
    summaries = []

    def step(name, action):
        print(f"\n== {name}")
        started = time.monotonic()
        has_passed, details = action()
        verdict = "passed" if has_passed else "FAILED"
        summaries.append((has_passed, f"{name:<15}{verdict}{duration(started):>8}  {details}"))
        print(f"== {summaries[-1][1]}")

    if any("tests" in GROUPS[name] and not missing_folders(name) for name in names):
        step("compiling", lambda: (True, f"grouped tests: {sum(map(len, members().values()))}"))
    if arguments.all:
        step("fast tier", lambda: (succeeds(["./test"], os.environ), ""))
    for name in names:
        step(name, lambda: run_group(name, arguments))
    if len(summaries) > 1:
        print("", *(line for _, line in summaries), sep="\n")
    return all(has_passed for has_passed, _ in summaries)


def print_groups(names, only):
    for name in names:
        tests, repeated = select(name, only)
        lines = [test.path for test in tests] + [f"{test.path} (on Postgres 18)" for test in repeated]
        for line in lines + ([] if only else GROUPS[name].get("commands", [])):
            print(f"{name}\t{line}")


def main():
    sys.stdout.reconfigure(line_buffering=True)
    arguments = parse_arguments()
    names = list(dict.fromkeys(arguments.groups or GROUPS))
    if arguments.install:
        in_sets = {program for name in names for program in PROGRAM_SETS.get(name, [])}
        programs.install(sorted(in_sets.union(needs([name for name in names if name in GROUPS]))), PROGRAMS)
    elif arguments.list:
        print_groups(names, arguments.only)
    elif not run(names, arguments):
        sys.exit(1)


try:
    main()
except KeyboardInterrupt:
    sys.exit(130)
