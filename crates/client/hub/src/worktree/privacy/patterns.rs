//! Matches ignore patterns across Unicode forms, and across case on a disk that folds it.

use std::borrow::Cow;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use unicode_normalization::UnicodeNormalization;

use super::editors::EDITOR_NAMES;
use crate::worktree::names::fold_case;

pub(super) const DEFAULTS: [&str; 19] = [
    "*.swp",
    "*.swo",
    "*.swn",
    "*.swx",
    ".*.kate-swp",
    "*___jb_tmp___",
    "*___jb_old___",
    ".~lock.*#",
    // LibreOffice saves through such a file, whose name starts with its process id.
    "lu[0-9]*.tmp",
    // Word saves through `~WRD0000.tmp` and `~WRL0001.tmp`.
    "~WR[DL][0-9]*.tmp",
    ".goutputstream-*",
    ".DS_Store",
    // macOS stores extended attributes in such files on disks that lack them.
    "._*",
    "Thumbs.db",
    "desktop.ini",
    // Browsers use these suffixes for downloads in progress.
    "*.part",
    "*.crdownload",
    // Only root can read this directory, which is at the top of many disks.
    "/lost+found",
    // `.git` is a reserved name and never synced. Ignoring it keeps `hub status` from
    // listing it as skipped.
    ".git",
];

/// Returns the default rules, with the names that editors' files can have.
pub(super) fn default_rules() -> String {
    [&DEFAULTS[..], &EDITOR_NAMES].concat().join("\n")
}

/// Compiled lines of an ignore file.
pub(super) struct Patterns {
    normalized: Gitignore,
    /// The lines as written, unless they equal the normalized ones.
    literal: Option<Gitignore>,
    folds_case: bool,
}

impl Patterns {
    /// Returns `None` if the lines of `text` are too complex.
    pub(super) fn compile(text: &str, folds_case: bool) -> Option<Self> {
        let build = |text: &str| {
            let mut builder = GitignoreBuilder::new(".");
            for line in text.lines() {
                // As in git, a malformed pattern matches nothing.
                builder.add_line(None, line).ok();
            }
            builder.build()
        };
        let normal = normalize(text, folds_case);
        Some(Self {
            normalized: build(&normal).ok()?,
            literal: (normal != text).then(|| build(text)).transpose().ok()?,
            folds_case,
        })
    }

    /// Returns the line that decides about `path`.
    pub(super) fn matched(&self, path: &str, is_directory: bool) -> Match<&str> {
        let normal = normalize(path, self.folds_case);
        let mut matched = self.normalized.matched(&*normal, is_directory);
        // A pattern such as `[!a-z]*` can match a name only as it is written.
        if matched.is_none() && (self.literal.is_some() || normal != path) {
            let literal = self.literal.as_ref().unwrap_or(&self.normalized);
            matched = literal.matched(path, is_directory);
        }
        matched.map(|glob| glob.original())
    }
}

/// Whether the lines of `text` ignore `path` itself, as a directory.
pub(super) fn ignores_directory(text: &str, path: &str, folds_case: bool) -> bool {
    let patterns = Patterns::compile(text, folds_case);
    patterns.is_some_and(|patterns| patterns.matched(path, true).is_ignore())
}

/// Returns the form in which ignore rules compare a path or a pattern.
pub(super) fn normalize(text: &str, folds_case: bool) -> Cow<'_, str> {
    if folds_case {
        fold_case(text).into()
    } else if text.is_ascii() {
        text.into()
    } else {
        text.nfc().collect()
    }
}
