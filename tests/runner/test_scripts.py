"""Tests which linters check which files."""

import unittest

from scripts import linters


class ScriptsTest(unittest.TestCase):
    def test_the_extension_or_the_shebang_selects_the_linters(self):
        for path, first_line, expected in [
            ("docs/site/new.py", "", ["ruff", "mypy"]),
            ("packaging/new", "#!/usr/bin/env -S python3 -B\n", ["ruff", "mypy"]),
            ("packaging/new.sh", "", ["shellcheck"]),
            ("packaging/new.postinst", "#!/bin/sh -e\n", ["shellcheck"]),
            ("tests/deploy/new", "#!/usr/bin/env bash\n", ["shellcheck"]),
            ("tests/browser/new.mjs", "", ["biome"]),
            ("helm/monitoring/src/new.ts", "", ["biome"]),
            ("docs/site/new", "#!/usr/bin/env node", ["biome"]),
        ]:
            with self.subTest(path):
                self.assertEqual(linters(path, first_line), expected)

    def test_tests_need_no_types(self):
        for path in ["tests/soak/new.py", "crates/client/hub/tests/new.py", "docs/site/test_new.py"]:
            with self.subTest(path):
                self.assertEqual(linters(path, ""), ["ruff"])

    def test_other_files_have_no_linter(self):
        for path, first_line in [
            ("packaging/debian/rules", "#!/usr/bin/make -f\n"),
            ("src/lib.rs", '#![doc = "Run it with sh or node"]\n'),
            ("package.json", "{\n"),
            ("notes", "# Run /bin/sh\n"),
        ]:
            with self.subTest(path):
                self.assertEqual(linters(path, first_line), [])
