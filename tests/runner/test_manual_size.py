"""Tests the limits on the manual's size."""

import unittest

from manual_size import count_words, errors, is_page


def manual(pages, words):
    """The last page has all words but one for each other page."""
    return {f"docs/{number}.md": 1 for number in range(pages - 1)} | {"docs/long.md": words - pages + 1}


class ManualSizeTest(unittest.TestCase):
    def test_only_the_written_pages_count(self):
        for path in ["docs/README.md", "docs/SUMMARY.md", "docs/design/sync.md", "docs/references.md"]:
            with self.subTest(path):
                self.assertTrue(is_page(path))
        for path in ["README.md", "docs/reference/cli.md", "docs/images/host.svg", "crates/docs/notes.md"]:
            with self.subTest(path):
                self.assertFalse(is_page(path))

    def test_any_white_space_separates_words(self):
        self.assertEqual(count_words("# A title\r\n\n| front-end |\t`a  b` |\n"), 9)

    def test_a_manual_at_both_limits_passes(self):
        self.assertEqual(errors(manual(45, 68_000)), [])

    def test_one_more_word_fails_and_names_the_longest_page_first(self):
        [error] = errors(manual(45, 68_001))
        self.assertIn("68,001 words: remove at least 1. The longest pages: docs/long.md (67,957)", error)

    def test_one_more_page_fails(self):
        self.assertEqual(errors(manual(46, 68_000)), ["the manual has 46 pages: merge or remove at least 1"])

    def test_both_limits_are_reported_together(self):
        self.assertEqual(len(errors(manual(46, 68_001))), 2)
