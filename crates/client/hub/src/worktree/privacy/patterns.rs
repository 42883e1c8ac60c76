//! Matches ignore patterns across Unicode forms, and across case on a disk that folds it.

use std::borrow::Cow;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder, Glob};
use unicode_normalization::UnicodeNormalization;

use crate::worktree::names::{IGNORE_FILE, fold_case};

pub(super) const DEFAULTS: [&str; 15] = [
    "*.swp",
    "*.swo",
    "*.swn",
    "*.swx",
    "*___jb_tmp___",
    "*___jb_old___",
    ".~lock.*#",
    ".goutputstream-*",
    ".DS_Store",
    // macOS stores extended attributes in such files on disks that lack them.
    "._*",
    "Thumbs.db",
    "desktop.ini",
    // Browsers use these suffixes for downloads in progress.
    "*.part",
    "*.crdownload",
    // `.git` is a reserved name and never synced. Ignoring it keeps `hub status` from
    // listing it as skipped.
    ".git",
];

/// Compiled lines of an ignore file.
#[derive(Clone)]
pub(super) struct Patterns {
    normalized: Gitignore,
    /// The lines as written, unless they equal the normalized ones.
    literal: Option<Gitignore>,
    folds_case: bool,
}

impl Patterns {
    /// Compiles `lines`, after the default rules if `has_defaults` is set. Returns `None` if they
    /// are too complex.
    pub(super) fn compile<'l>(
        has_defaults: bool,
        lines: impl Iterator<Item = &'l str>,
        folds_case: bool,
    ) -> Option<Self> {
        let defaults = DEFAULTS
            .into_iter()
            .filter(|_| has_defaults)
            .map(|line| (None, line));
        let mut normalized = GitignoreBuilder::new(".");
        let mut literal = GitignoreBuilder::new(".");
        let mut differs = false;
        for (source, line) in defaults.chain(lines.map(|line| (Some(IGNORE_FILE), line))) {
            let normal = normalize(line, folds_case);
            differs |= normal != line;
            // As in git, a malformed pattern matches nothing.
            normalized.add_line(source.map(Into::into), &normal).ok();
            literal.add_line(source.map(Into::into), line).ok();
        }
        Some(Self {
            normalized: normalized.build().ok()?,
            literal: differs.then(|| literal.build()).transpose().ok()?,
            folds_case,
        })
    }

    pub(super) fn matched(&self, path: &str, is_directory: bool) -> Match<&Glob> {
        let normal = normalize(path, self.folds_case);
        match self.normalized.matched(&*normal, is_directory) {
            // A pattern such as `[!a-z]*` can match a name only as it is written.
            Match::None if self.literal.is_some() || normal != path => self
                .literal
                .as_ref()
                .unwrap_or(&self.normalized)
                .matched(path, is_directory),
            matched => matched,
        }
    }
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

/// Returns `path` relative to `directory`, which is empty for the root, or `None` unless the path
/// is below it.
pub(super) fn strip_directory<'a>(
    path: &'a str,
    directory: &str,
    folds_case: bool,
) -> Option<&'a str> {
    directory
        .split_terminator('/')
        .try_fold(path, |rest, expected| {
            let (name, rest) = rest.split_once('/')?;
            (normalize(name, folds_case) == normalize(expected, folds_case)).then_some(rest)
        })
}
