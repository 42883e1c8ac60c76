"""Assigns each test that `cargo test` does not run to one group."""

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


def grouped_tests(listing, metadata):
    """Returns the tests that are ignored, or in a target with `test = false`.

    The arguments are the JSON output of `cargo nextest list` and of `cargo metadata`.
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
        for name, case in suite["testcases"].items():
            if is_excluded or case["ignored"]:
                tests.append(Test(binary, name, f"{root}::{name}"))
    return tests


def assign(tests, groups):
    """Returns the tests of each group, and a list of errors. The longest matching prefix decides."""
    owners, errors = {}, []
    for name, group in groups.items():
        for prefix in group.get("tests", []):
            if prefix in owners:
                errors.append(f"{prefix} is listed in both {owners[prefix]} and {name}")
            owners[prefix] = name

    members, unused = {name: [] for name in groups}, set(owners)
    for test in tests:
        if prefix := max(filter(test.path.startswith, owners), key=len, default=None):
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


def unlisted_scripts(scripts, groups, manual):
    """Returns an error for each script that is neither in a group's commands nor in `manual`."""
    words = {word for group in groups.values() for line in group.get("commands", []) for word in line.split()}
    return [f"{script} belongs to no group" for script in scripts if script not in words and script not in manual]
