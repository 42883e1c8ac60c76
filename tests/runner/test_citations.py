"""Tests the check for stale citations of the manual."""

import unittest

from citations import Manual

PAGES = {
    "docs/restore.md": "# Restore\n\n## The database is lost\n\n### HoldfastDown\n",
    "docs/decisions/README.md": "# Decisions\n\n## 0007: Buckets\n",
}
MANUAL = Manual(PAGES, lambda _: ["holdfastdown"])


class CitationsTest(unittest.TestCase):
    def test_current_citations_pass(self):
        for text in [
            "runbook_url: docs/restore.md#holdfastdown",
            '"See \\"The database \\\n     is lost\\" in docs/restore.md."',
            '/// The guide "Restore" (`docs/restore.md`), and HoldfastDown in docs/restore.md.',
            "// (decision 0007, docs/decisions/0007)",
            "// <https://example.com/docs/other.md>",
        ]:
            self.assertEqual(list(MANUAL.stale_citations("a.rs", text)), [])

    def test_each_stale_citation_is_reported_with_its_line(self):
        for text, expected in [
            ('\ninclude_str!("../../docs/gone.md")', "no page docs/gone.md"),
            ("\nrunbook_url: docs/restore.md#gone", "no anchor #gone"),
            ('"See \\"The bucket \\\n  is lost\\" in docs/restore.md"', '"The bucket is lost"'),
            ('//! See "Gone"\n//! (`docs/restore.md`)', 'no heading "Gone"'),
            ("# HoldfastGone in\n# docs/restore.md", 'no heading "HoldfastGone"'),
            ("\n//! (decision\n//! 0008)", "0008"),
            ("\n// Decisions 0007 and 0008", "0008"),
            ("\n// docs/decisions/0008", "0008"),
            ("\n// docs/decisions/0007-buckets.md", "no page"),
        ]:
            with self.subTest(text):
                [error] = MANUAL.stale_citations("a.rs", text)
                self.assertTrue(error.startswith("a.rs:2: "), error)
                self.assertIn(expected, error)

    def test_migrations_are_exempt(self):
        self.assertEqual(list(MANUAL.stale_citations("migrations/1.sql", "-- docs/gone.md")), [])
