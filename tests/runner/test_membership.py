"""Tests the check that every test belongs to a group."""

import unittest

from membership import assign, grouped_tests, left_out, unlisted_scripts


def suite(package, binary, **is_ignored):
    cases = {name: {"ignored": ignored} for name, ignored in is_ignored.items()}
    return {"package-name": package, "kind": "test", "binary-name": binary, "binary-path": binary, "testcases": cases}


LISTING = {"rust-suites": {
    "store::suite": suite("store", "suite", fast=False, slow_read=True, slow_write=True),
    "holdfast::end_to_end": suite("holdfast", "end_to_end", restore=False),
}}
METADATA = {"packages": [
    {"name": "store", "targets": [{"kind": ["test"], "name": "suite", "test": True}]},
    {"name": "holdfast", "targets": [{"kind": ["test"], "name": "end_to_end", "test": False}]},
]}


def grouped(reason_for_reading):
    output = f"test slow_read ... ignored, {reason_for_reading}\ntest slow_write ... ignored, slow\n"
    return grouped_tests(LISTING, METADATA, lambda command: output)


TESTS = grouped("needs Postgres")


def assigned(**prefixes):
    members, errors = assign(TESTS, {name: {"tests": tests} for name, tests in prefixes.items()})
    return {name: [test.name for test in tests] for name, tests in members.items()}, errors


class Membership(unittest.TestCase):
    def test_the_longest_prefix_decides(self):
        members, errors = assigned(a=["store::slow_write"], b=["store::", "end_to_end::"])
        self.assertEqual((members, errors), ({"a": ["slow_write"], "b": ["slow_read", "restore"]}, []))

    def test_a_test_can_name_its_group(self):
        groups = {"a": {}, "b": {"tests": ["store::", "end_to_end::"]}}
        members, errors = assign(grouped("slow: ./test a"), groups)
        self.assertEqual(([test.name for test in members["a"]], len(members["b"]), errors), (["slow_read"], 2, []))
        errors = assign(grouped("slow: ./test c"), groups)[1]
        self.assertEqual(errors, ["store::slow_read names the unknown group c"])

    def test_ignored_and_end_to_end_tests_need_a_group(self):
        self.assertEqual(
            assigned(a=["store::slow_read"])[1],
            ["store::slow_write belongs to no group", "end_to_end::restore belongs to no group"],
        )

    def test_the_prefix_of_a_renamed_test_is_an_error(self):
        errors = assigned(a=["store::old_name"], b=["store::", "end_to_end::"])[1]
        self.assertEqual(errors, ["store::old_name in a matches no test"])

    def test_a_repetition_of_no_test_is_an_error(self):
        group = {"tests": ["store::", "end_to_end::"], "repeat-on-postgres-18": ["store::slow", "store::old"]}
        self.assertEqual(assign(TESTS, {"a": group})[1], ["store::old in a matches no test"])

    def test_a_prefix_in_two_groups_is_an_error(self):
        errors = assigned(a=["store::"], b=["store::", "end_to_end::"])[1]
        self.assertEqual(errors, ["store:: is listed in both a and b"])

    def test_optional_tests_are_left_out_only_without_all_their_variables(self):
        group = {"optional": {"tests": "store::slow_r", "variables": ["A", "B"]}}
        self.assertEqual([test.path for test in left_out(TESTS, group, {"A": ""})], ["store::slow_read"])
        self.assertEqual(left_out(TESTS, group, {"B": "set"}), [])
        self.assertEqual(left_out(TESTS, {}, {}), [])

    def test_scripts_need_a_group_unless_they_are_manual(self):
        groups = {"a": {"commands": ["X=1 tests/chart --quick"]}}
        errors = unlisted_scripts(["tests/chart", "tests/char", "tests/compose"], groups, ["tests/compose"])
        self.assertEqual(errors, ["tests/char belongs to no group"])
