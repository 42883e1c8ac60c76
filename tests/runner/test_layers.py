"""Tests the check of the order of a crate's modules."""

import tempfile
import unittest
from pathlib import Path

from layers import layer_errors

LISTING = "//   mail   Below\n//   pages  Above\npub use self::pages::Site;\n"


def errors(files):
    with tempfile.TemporaryDirectory() as folder:
        top = Path(folder)
        for name, code in ({"lib.rs": LISTING} | files).items():
            (top / name).parent.mkdir(exist_ok=True)
            (top / name).write_text(code)
        return list(layer_errors(top / "lib.rs", top))


class LayersTest(unittest.TestCase):
    def test_a_module_may_import_itself_and_earlier_ones(self):
        self.assertEqual(
            errors({"pages/home.rs": "use crate::{mail::Mailer, pages::page};\nuse super::Site;"}),
            [],
        )

    def test_every_spelling_of_an_upward_import_fails(self):
        for code in [
            "use crate::pages::Site;",
            "use crate::{mail::Mailer, pages::{Site, page}};",
            "use super::super::pages::Site;",
            "use crate::Site;",
            "fn show() { crate::pages::page() }",
        ]:
            with self.subTest(code):
                self.assertEqual(
                    errors({"mail/mailer.rs": code}),
                    ["mail/mailer.rs imports crate::pages, but may import only mail"],
                )

    def test_comments_and_tests_are_exempt(self):
        code = "// See crate::pages::Site.\nmod tests {\n    use crate::pages::Site;\n}\n"
        self.assertEqual(errors({"mail/mod.rs": code}), [])

    def test_an_unlisted_module_fails(self):
        self.assertEqual(errors({"jobs.rs": ""}), ["lib.rs must list the module jobs"])
