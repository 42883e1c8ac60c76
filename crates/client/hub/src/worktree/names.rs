//! Path helpers, and the names that a working tree cannot hold.

use std::path::Path;

use unicode_normalization::UnicodeNormalization;

use super::reason::Reason;

/// The name of the directory, in the root, that holds hub's own files.
pub const STATE_DIRECTORY: &str = ".hub";
/// The name of the file, in the root, that has hub's own ignore rules.
pub const IGNORE_FILE: &str = ".hubignore";
/// The temporary name of a file being copied to another file system, and of the directory in which
/// names are tried.
pub(super) const COPY_NAME: &str = ".hub.copy";
/// `.git` is reserved so that it is never synced. Otherwise another member could sync a git hook or
/// configuration file into it, and git would run that member's code on this device.
pub(super) const RESERVED: [&str; 3] = [STATE_DIRECTORY, COPY_NAME, ".git"];
/// The maximum length of a file name in bytes (POSIX `NAME_MAX`).
pub(super) const MAX_NAME: usize = 255;
const PATH_MAX: usize = if cfg!(target_os = "linux") {
    4096
} else {
    1024
};
const MAX_DEPTH: usize = 256;

/// Splits a path into its parent, which is empty for the root, and its name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub(crate) fn join(parent: &str, name: &str) -> String {
    if parent.is_empty() {
        name.to_owned()
    } else {
        [parent, "/", name].concat()
    }
}

/// Whether `path` is `directory`, which is empty for the root, or is below it.
pub(crate) fn is_at_or_below(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

/// Returns what `path` becomes when `from` is renamed to `to`, if it is at or below `from`.
pub(super) fn relocate(path: &str, from: &str, to: &str) -> Option<String> {
    let rest = path.strip_prefix(from)?;
    (rest.is_empty() || rest.starts_with('/')).then(|| [to, rest].concat())
}

/// Returns a name under which a file called `name` can make way, without losing its changes.
pub(super) fn unrecorded_name(name: &str, attempt: u64) -> String {
    let stem = &name[..name.floor_char_boundary(MAX_NAME - 32)];
    format!("{stem}.unrecorded-{attempt}")
}

/// The path and its ancestors, innermost first, without the root.
pub(crate) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(split(path).0))
        .take_while(|path| !path.is_empty())
}

/// Returns the reason why `path` can be neither scanned nor written below `root`, or `None` if the
/// path is usable. The names of the parent directories are not checked, only the last component and
/// the path's total length and depth.
pub(super) fn unusable(root: &Path, path: &str) -> Option<Reason> {
    let name = split(path).1;
    if is_reserved(name) || matches!(name, "" | "." | "..") || name.contains('\0') {
        Some(Reason::ReservedName)
    } else if name.len() > MAX_NAME
        || root.as_os_str().len() + 1 + path.len() >= PATH_MAX
        || path.bytes().filter(|&byte| byte == b'/').count() >= MAX_DEPTH
    {
        Some(Reason::TooLong)
    } else {
        None
    }
}

pub(super) fn is_reserved(name: &str) -> bool {
    let folded = || {
        name.chars()
            .filter(|&character| is_significant(character))
            .map(|c| c.to_ascii_lowercase())
    };
    RESERVED
        .iter()
        .any(|reserved| folded().eq(reserved.chars()))
}

/// A case-insensitive directory on Linux disregards Unicode's default-ignorable code points when it
/// compares names. HFS+ disregards some of them (CVE-2014-9390).
fn is_significant(character: char) -> bool {
    !matches!(
        character,
        '\u{ad}'
            | '\u{34f}'
            | '\u{61c}'
            | '\u{115f}'..='\u{1160}'
            | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}'
            | '\u{ffa0}'
            | '\u{fff0}'..='\u{fff8}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}'
    )
}

/// Folds case and Unicode form as broadly as case-insensitive file systems do (hub §1.5). One disk
/// may still distinguish two paths with equal results, such as `Maße` and `Masse`.
pub(crate) fn fold_case(path: &str) -> String {
    if path.is_ascii() {
        return path.to_ascii_lowercase();
    }
    let significant = path.nfd().filter(|&character| is_significant(character));
    let upper = significant
        .flat_map(char::to_lowercase)
        .flat_map(char::to_uppercase);
    upper.flat_map(char::to_lowercase).nfc().collect()
}

/// The differences between names that a disk is known to disregard. It may have further
/// [aliases](super::aliases).
#[derive(Clone, Copy)]
pub(super) struct Folding {
    pub(super) case: bool,
    pub(super) unicode_form: bool,
}

impl Folding {
    pub(super) fn is_active(self) -> bool {
        self.case || self.unicode_form
    }

    /// Returns a form of `path` that is equal for all its spellings.
    pub(super) fn key(self, path: &str) -> String {
        let key: String = if self.case {
            path.chars().flat_map(char::to_lowercase).collect()
        } else {
            path.to_owned()
        };
        if self.unicode_form {
            key.nfc().collect()
        } else {
            key
        }
    }
}
