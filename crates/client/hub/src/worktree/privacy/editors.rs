//! Recognizes editors' temporary files, which a name alone does not identify.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::worktree::files::read_regular;
use crate::worktree::markers::word_documents;
use crate::worktree::names::{join, split};

/// The names that [`is_editor_file`] examines.
pub(super) const EDITOR_NAMES: [&str; 5] = ["4913", "*~", "#*#", ".#*", "~$*"];
const MAX_EMACS_LOCK: u64 = 256;
/// The maximum age of an editor's temporary copy that counts as a save in progress. An older copy
/// is treated as a leftover.
const MAX_SAVE_SECONDS: u64 = 2;

/// Returns whether `path` is an editor's temporary file. The name alone does not decide this,
/// because a user's own file may have such a name. Depending on the name, this function also
/// checks the file's size or content, or that the original file being edited exists.
pub(super) fn is_editor_file(root: &Path, path: &str) -> bool {
    let (parent, name) = split(path);
    let metadata = |path: &str| fs::symlink_metadata(root.join(path));
    if name == "4913" {
        return metadata(path).is_ok_and(|file| file.is_file() && file.len() == 0);
    }
    // A missing marker is none, so that the deletion of a tracked one syncs.
    if word_documents(root, path).next().is_some() {
        return metadata(path).is_ok_and(|file| file.is_file());
    }
    let original = numbered_backup_of(name)
        .or_else(|| name.strip_suffix('~'))
        .or_else(|| name.strip_prefix('#')?.strip_suffix('#'));
    if original.is_some_and(|name| !name.is_empty() && metadata(&join(parent, name)).is_ok()) {
        return true;
    }
    name.starts_with(".#")
        && metadata(path).is_ok_and(|file| {
            file.is_symlink()
                || read_regular(&root.join(path), MAX_EMACS_LOCK).is_ok_and(|bytes| {
                    bytes.contains(&b'@') && String::from_utf8_lossy(&bytes).lines().count() == 1
                })
        })
}

/// Returns `notes` for `notes.~12~`, as Emacs and `cp --backup` name a copy.
fn numbered_backup_of(name: &str) -> Option<&str> {
    let (original, number) = name.strip_suffix('~')?.rsplit_once(".~")?;
    number.parse::<u32>().is_ok().then_some(original)
}

/// Whether an editor seems to be saving `path`: the file is missing, and a temporary copy of it has
/// just been created or changed.
pub(in crate::worktree) fn is_being_saved(root: &Path, path: &str) -> bool {
    let metadata = |suffix: &str| fs::symlink_metadata(root.join([path, suffix].concat()));
    let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() as i64);
    metadata("").is_err()
        && ["~", "___jb_old___", "___jb_tmp___"]
            .into_iter()
            .flat_map(metadata)
            .any(|copy| copy.ctime().abs_diff(now) <= MAX_SAVE_SECONDS)
}
