"""Keeps the repository's top level short enough to read at a glance."""

import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class TopLevel(unittest.TestCase):
    def test_at_most_17_entries_are_visible(self):
        names = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")
        visible = {name.partition("/")[0] for name in names if name and not name.startswith(".")}
        self.assertLessEqual(len(visible), 17, sorted(visible))
