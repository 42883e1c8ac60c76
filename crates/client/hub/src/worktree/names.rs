//! Path helpers, and the names that a working tree cannot hold.

use std::path::Path;

use super::{Reason, STATE_DIRECTORY};

/// The temporary name of a file being copied to another file system.
pub(super) const COPY_NAME: &str = ".hub.copy";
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

/// Returns `path` relative to `directory`, which is empty for the root, or `None` unless the path is below it.
pub(super) fn strip_directory<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    if directory.is_empty() {
        return Some(path);
    }
    path.strip_prefix(directory)?.strip_prefix('/')
}

/// The path and its ancestors, innermost first, without the root.
pub(crate) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(split(path).0))
        .take_while(|path| !path.is_empty())
}

/// Returns the reason why `path` can be neither scanned nor written below `root`, or `None` if the path is
/// usable. The names of the parent directories are not checked, only the last component and the path's
/// total length and depth.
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

fn is_reserved(name: &str) -> bool {
    // HFS+ ignores these code points when it compares names (CVE-2014-9390).
    let significant = |c: &char| !matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    let folded = || {
        name.chars()
            .filter(significant)
            .map(|c| c.to_ascii_lowercase())
    };
    // `.git` is reserved so that it is never synced. Otherwise another member could sync a git hook or
    // configuration file into it, and git would run that member's code on this device.
    [STATE_DIRECTORY, COPY_NAME, ".git"]
        .iter()
        .any(|reserved| folded().eq(reserved.chars()))
}

/// Folds case as a case-insensitive file system does (hub §1.5).
pub(crate) fn fold_case(path: &str) -> String {
    path.chars().flat_map(char::to_lowercase).collect()
}
