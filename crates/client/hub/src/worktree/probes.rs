//! Finds out what the working tree's file system can store, by trying it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::files::is_mount_point;
use super::names::{Folding, split};
use super::root::INDEX;
use super::{Index, STATE_DIRECTORY, Worktree};

/// Returns the differences between names that the disk disregards. The caller must hold the
/// repository's lock.
pub(super) fn folding(worktree: &Worktree) -> Folding {
    Folding {
        case: folds_case(worktree),
        unicode_form: folds_unicode_form(worktree),
    }
}

/// Returns `false` if no file can be created. A checkout then treats a second form as an alias,
/// which is safe.
fn folds_unicode_form(worktree: &Worktree) -> bool {
    if let Some(&known) = worktree.folds_unicode_form.get() {
        return known;
    }
    let composed = worktree.state_path("probe-\u{e9}");
    if File::create(&composed).is_err() {
        return false;
    }
    let is_folded = worktree.state_path("probe-e\u{301}").exists();
    fs::remove_file(composed).ok();
    *worktree.folds_unicode_form.get_or_init(|| is_folded)
}

/// Returns whether names that differ only in case refer to the same file.
pub(super) fn folds_case(worktree: &Worktree) -> bool {
    is_alias(worktree.root(), &STATE_DIRECTORY.to_uppercase())
}

/// Like [`folds_case`], for the file systems that are mounted below the root. Judges each by a
/// tracked name.
pub(super) fn any_mount_folds_case(worktree: &Worktree, index: &Index) -> bool {
    let root = worktree.root();
    let folds_name = |path: &str| {
        let (parent, name) = split(path);
        let spellings = [name.to_ascii_uppercase(), name.to_ascii_lowercase()];
        let other = spellings.into_iter().find(|other| other != name)?;
        root.join(path).symlink_metadata().ok()?;
        Some(is_alias(&root.join(parent), &other))
    };
    index.mounts.iter().any(|mount| {
        let mut entries = index.entries[index.range_below(mount)].iter();
        is_mount_point(&root.join(mount))
            && entries.find_map(|entry| folds_name(&entry.path)) == Some(true)
    })
}

/// Returns whether `name` leads to an entry although `directory` does not list it.
fn is_alias(directory: &Path, name: &str) -> bool {
    let is_listed = || {
        let mut children = fs::read_dir(directory).into_iter().flatten().flatten();
        children.any(|child| child.file_name() == *name)
    };
    directory.join(name).symlink_metadata().is_ok() && !is_listed()
}

/// Returns whether a file keeps the permissions that it is given. Assumes so if no file can be
/// created.
pub(super) fn stores_modes(worktree: &Worktree) -> bool {
    // `status` runs without the lock, so each process needs its own file.
    let path = worktree.state_path(&format!("probe-{}", std::process::id()));
    if File::create(&path).is_err() {
        return true;
    }
    let keeps = |mode| matches!(set_mode(&path, mode), Ok(kept) if kept & 0o144 == mode & 0o144);
    let is_stored = keeps(0o744) && keeps(0o600);
    fs::remove_file(&path).ok();
    is_stored
}

/// Returns whether a file can have a second name.
pub(super) fn has_hard_links(worktree: &Worktree) -> bool {
    let link = worktree.state_path(&format!("probe-{}", std::process::id()));
    let is_linked = fs::hard_link(worktree.state_path(INDEX), &link).is_ok();
    fs::remove_file(link).ok();
    is_linked
}

/// Returns the mode that the file has afterwards.
fn set_mode(path: &Path, mode: u32) -> io::Result<u32> {
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(path.metadata()?.permissions().mode())
}
