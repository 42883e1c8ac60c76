"""Tests the check for stale references in documents."""

import unittest

from references import GUIDE, Tree, check

TREE = Tree(
    [
        "crates/host/store/Cargo.toml",
        "crates/host/store/examples/dump.rs",
        "crates/host/store/src/sql/list.rs",
        "crates/host/store/src/sql/spaces/purge.rs",
        "crates/host/store/tests/suite/leases/mod.rs",
        "crates/host/worker/Cargo.toml",
        "crates/host/worker/src/config.rs",
        "tests/imports",
    ]
)
DESIGN = "docs/design/store.md"
EXAMPLE = "crates/host/store/examples/dump.rs"


class ReferencesTest(unittest.TestCase):
    def test_current_references_pass(self):
        for document, text in [
            (GUIDE, "| `store/src/sql/`: `list.rs`, `spaces/purge.rs` | `store: leases`, its `mod.rs`, `/tests/imports` |"),
            (GUIDE, "| `list.rs` in `store/src/sql/` | `cargo test -p worker` |"),
            (DESIGN, "`sql/list.rs`, `purge.rs`, `crates/host/worker/`, `held: false`, `files/<space>/`"),
            (EXAMPLE, "//! `cargo run -p store --example dump`\n// `gone.rs`"),
        ]:
            self.assertEqual(check(TREE, document, text), [])

    def test_each_stale_reference_is_reported_with_its_line(self):
        for document, text, expected in [
            (GUIDE, "| `store/src/sql/purge.rs` |", "moved to: crates/host/store/src/sql/spaces/purge.rs"),
            (GUIDE, "| `store/src/sql/`: `purge.rs` |", "`purge.rs` is not"),
            (GUIDE, "| `store/src/sql/` | `list.rs` |", "`list.rs` is not"),
            (GUIDE, "| `/tests/exports` |", "Nothing has that name"),
            (GUIDE, "| `worker: leases` |", "no test module crates/host/worker/tests/suite/leases"),
            (GUIDE, "| `admin: leases` |", "no crate `admin`"),
            (DESIGN, "`config.rs`", "moved to: crates/host/worker/src/config.rs"),
            (DESIGN, "`minca-gone`", "no crate `minca-gone`"),
            (EXAMPLE, "//! `cargo run -p member --example dump`", "no crate `member`"),
            (EXAMPLE, "//! `cargo run -p worker --example dump`", "no such example"),
        ]:
            with self.subTest(text):
                [error] = check(TREE, document, "\n" + text)
                self.assertTrue(error.startswith(f"{document}:2: "), error)
                self.assertIn(expected, error)
