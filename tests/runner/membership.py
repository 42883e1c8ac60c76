"""Assigns each test that `cargo test` does not run to one group."""

import re
from dataclasses import dataclass

END_TO_END = "end_to_end"


@dataclass(frozen=True)
class Test:
    #: nextest's id of the test binary, such as `store::suite`.
    binary: str
    #: The test's name within its binary.
    name: str
    #: The name after the crate's name, or after `end_to_end`. tests/groups.toml lists prefixes of it.
    path: str
    #: The group that the test's `#[ignore]` attribute names, if any.
    group: str | None = None


def named_groups(output):
    """Maps each test that names a group to that group, given the output of a test binary that has ignored it."""
    return dict(re.findall(r"(?m)^test (\S+) .*\bignored, .*\./test (\S+)$", output))


def grouped_tests(listing, metadata, run):
    """Returns the tests that are ignored, or in a target with `test = false`.

    The first arguments are the JSON output of `cargo nextest list` and of `cargo metadata`.
    `run` returns the output of a command.
    """
    excluded = {
        (package["name"], target["kind"][0], target["name"])
        for package in metadata["packages"]
        for target in package["targets"]
        if not target["test"]
    }
    tests = []
    for binary, suite in listing["rust-suites"].items():
        is_excluded = (suite["package-name"], suite["kind"], suite["binary-name"]) in excluded
        root = END_TO_END if suite["binary-name"] == END_TO_END else suite["package-name"]
        # No listing has the reasons. A binary that is asked for ignored tests prints them, and runs nothing.
        ignored = [name for name, case in suite["testcases"].items() if case["ignored"]]
        groups = named_groups(run([suite["binary-path"], "--color=never", "--exact", *ignored])) if ignored else {}
        for name, case in suite["testcases"].items():
            if is_excluded or case["ignored"]:
                tests.append(Test(binary, name, f"{root}::{name}", groups.get(name)))
    return tests


def assign(tests, groups):
    """Returns the tests of each group, and a list of errors.

    A test belongs to the group that it names. Otherwise the longest matching prefix decides.
    """
    owners, errors = {}, []
    for name, group in groups.items():
        for prefix in group.get("tests", []):
            if prefix in owners:
                errors.append(f"{prefix} is listed in both {owners[prefix]} and {name}")
            owners[prefix] = name

    members, unused = {name: [] for name in groups}, set(owners)
    for test in tests:
        if test.group in members:
            members[test.group].append(test)
        elif test.group:
            errors.append(f"{test.path} names the unknown group {test.group}")
        elif prefix := max(filter(test.path.startswith, owners), key=len, default=None):
            members[owners[prefix]].append(test)
            unused.discard(prefix)
        else:
            errors.append(f"{test.path} belongs to no group")
    # Otherwise a renamed test would leave the gate unnoticed, for a group with a shorter prefix.
    errors += [f"{prefix} in {owners[prefix]} matches no test" for prefix in sorted(unused)]
    for name, group in groups.items():
        for prefix in group.get("repeat-on-postgres-18", []):
            if not any(test.path.startswith(prefix) for test in tests):
                errors.append(f"{prefix} in {name} matches no test")
    return members, errors


def left_out(tests, group, environment):
    """Returns those of a group's optional tests that cannot run, because none of their variables is set."""
    optional = group.get("optional")
    if not optional or any(environment.get(variable) for variable in optional["variables"]):
        return []
    return [test for test in tests if test.path.startswith(optional["tests"])]


def unlisted_scripts(scripts, groups, manual):
    """Returns an error for each script that is neither in a group's commands nor in `manual`."""
    words = {word for group in groups.values() for line in group.get("commands", []) for word in line.split()}
    return [f"{script} belongs to no group" for script in scripts if script not in words and script not in manual]
