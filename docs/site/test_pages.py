"""Tests the preprocessor on a small repository."""

import tempfile
import unittest
from pathlib import Path

from pages import LIBRARY, BookError, Site, chapters, new_chapter

PAGE = "docs/guides/page.md"


def convert(files, listed=(PAGE,)):
    """Returns the book's pages by path, for a repository with `files` whose summary has `listed`."""
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        book = {"items": [new_chapter(name, name.removeprefix("docs/"), files[name]) for name in listed]}
        Site(root, files).convert(book)
    return {chapter["path"]: chapter["content"] for chapter in chapters(book["items"])}


class PagesTest(unittest.TestCase):
    def test_a_page_outside_the_summary_is_an_error(self):
        with self.assertRaisesRegex(BookError, "SUMMARY.md: docs/new.md$"):
            convert({PAGE: "", "docs/new.md": "", "docs/SUMMARY.md": ""})

    def test_a_link_to_a_missing_file_is_an_error(self):
        with self.assertRaisesRegex(BookError, "has no gone.rs"):
            convert({PAGE: "[a](../../gone.rs)"})

    def test_a_readme_becomes_the_index_of_its_folder(self):
        pages = convert({PAGE: "[a](../README.md#top) [b](..)", "docs/README.md": ""}, [PAGE, "docs/README.md"])
        self.assertEqual(pages["guides/page.md"], "[a](../index.md#top) [b](../index.md)")
        self.assertIn("index.md", pages)

    def test_linked_files_are_copied_with_the_files_that_they_link_to(self):
        pages = convert({
            PAGE: "[`a`][a]\n\n[a]: ../../NOTES.md#top",
            "NOTES.md": "[b](.ci/main.rs) [c](docs/guides/page.md) [d](.ci)",
            ".ci/main.rs": "/// ```\n",
            "unlinked.rs": "",
        })
        self.assertEqual(pages["guides/page.md"], "[`a`][a]\n\n[a]: ../repository/NOTES.md#top")
        self.assertEqual(pages["repository/NOTES.md"], "[b](_ci/main.rs.md) [c](../guides/page.md) [d](_ci.md)")
        self.assertIn("````rust\n/// ```\n````", pages["repository/_ci/main.rs.md"])
        self.assertIn("\nmain.rs\n", pages["repository/_ci.md"])
        self.assertNotIn("repository/unlinked.rs.md", pages)

    def test_code_and_external_links_stay_unchanged(self):
        text = "`[a](b)` [c](https://example.com/README.md) [d](#top)\n\n  ```rust\n  handlers[0](event)\n  ```\n"
        self.assertEqual(convert({PAGE: text})["guides/page.md"], text)

    def test_a_link_to_the_library_leads_to_its_reference(self):
        pages = convert({PAGE: f"[a](../../{LIBRARY})", LIBRARY: ""})
        self.assertEqual(pages["guides/page.md"], "[a](../api/minca_client/index.html)")
        self.assertNotIn("api/minca_client/index.html", pages)
