//! Keeps the files that a checkout has replaced or removed, in case a program still writes to one.
//! A file that changes returns to the tree, beside its successor.
//!
//! A checkout moves such files into its staging directory, which then becomes a subdirectory of
//! `.hub/replaced`. A file that a program is seen to have open stays until it is closed. The others
//! stay for a day if there is room, because hub cannot see every program.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clock::UnixTime;
use hub_core::BlobId;
use serde::{Deserialize, Serialize};

use crate::fs::{read_state, write_state};
use crate::worktree::directory::Cursor;
use crate::worktree::files::rename_new;
use crate::worktree::names::unrecorded_name;
use crate::worktree::privacy::Privacy;
use crate::worktree::stat::{self, Stat};
use crate::worktree::writers::OpenFiles;
use crate::worktree::{Error, Index, Worktree, ancestors, join, open_regular, split};

const DIRECTORY: &str = "replaced";
const LIST: &str = "list";
const LIST_FORMAT: &str = "hub/replaced/1";
/// The time, in seconds, for which an unchanged file is kept.
const RETENTION: u64 = 24 * 3600;
/// The most bytes that are kept for the programs that hub cannot see. A file counts as at least
/// [`MIN_BYTES`].
const MAX_BYTES: u64 = 64 << 20;
const MIN_BYTES: u64 = 16 << 10;

/// A file of the tree, as it was before the checkout.
#[derive(Serialize, Deserialize)]
pub(super) struct OldFile {
    pub(super) path: String,
    pub(super) stat: Stat,
    pub(super) blob: BlobId,
    /// Whether a later write must stay on this device.
    pub(super) is_private: bool,
    /// Whether the user wants the file's room, so that it is kept only while it is in use.
    pub(super) is_excluded: bool,
}

/// The old files of one checkout, by their names in its staging directory.
pub(super) type OldFiles = BTreeMap<String, OldFile>;

/// Notes which files a checkout is about to move into `staging`.
pub(super) fn list_old_files(staging: &Path, files: &OldFiles) -> Result<(), Error> {
    if files.is_empty() {
        return Ok(());
    }
    let list = (UnixTime::now().seconds(), files);
    Ok(write_state(&staging.join(LIST), LIST_FORMAT, &list)?)
}

/// Returns the time of a checkout, and its old files.
fn read_list(directory: &Path) -> Option<(u64, OldFiles)> {
    read_state(&directory.join(LIST), LIST_FORMAT).ok()?
}

/// A file in `.hub/replaced`.
struct KeptFile {
    location: PathBuf,
    metadata: Metadata,
    old: OldFile,
    is_expired: bool,
}

impl KeptFile {
    /// A write through a memory map may leave the time as it is, so only `is_final` is certain.
    fn has_changed(&self, is_final: bool) -> bool {
        if !is_final && Stat::of(&self.metadata).resembles(&self.old.stat) {
            return false;
        }
        let blob = open_regular(&self.location).and_then(|file| stat::hash(&file));
        blob.is_ok_and(|blob| blob != self.old.blob)
    }
}

impl Worktree {
    /// Removes the directory `staging`, but keeps the old files in it.
    pub(super) fn retire_staging(&self, staging: &Path) -> std::io::Result<()> {
        let Some((_, files)) = read_list(staging) else {
            return durable_fs::ignore_not_found(fs::remove_dir_all(staging)).map(drop);
        };
        for child in fs::read_dir(staging)?.flatten() {
            let name = child.file_name();
            let old = name.to_str().and_then(|name| files.get(name));
            // A file with a further name loses no write.
            let is_old = old.zip(child.metadata().ok()).is_some_and(|(old, found)| {
                Stat::of(&found).identity == old.stat.identity && found.nlink() == 1
            });
            if !is_old && name != LIST {
                fs::remove_file(child.path())?;
            }
        }

        let directory = self.state_path(DIRECTORY);
        fs::create_dir_all(&directory)?;
        let newest = self.kept_checkouts().pop().map_or(0, |(number, _)| number);
        fs::rename(staging, directory.join((newest + 1).to_string()))
    }

    /// Returns the subdirectories of `.hub/replaced` with their numbers, oldest first.
    fn kept_checkouts(&self) -> Vec<(u64, PathBuf)> {
        let children = fs::read_dir(self.state_path(DIRECTORY))
            .into_iter()
            .flatten();
        let numbered = children
            .flatten()
            .filter_map(|child| Some((child.file_name().to_str()?.parse().ok()?, child.path())));
        let mut checkouts: Vec<(u64, PathBuf)> = numbered.collect();
        checkouts.sort();
        checkouts
    }

    /// Returns the files in `.hub/replaced`, newest first, and removes its emptied directories.
    fn kept_files(&self) -> Vec<KeptFile> {
        let now = UnixTime::now().seconds();
        let mut kept = Vec::new();
        for (_, directory) in self.kept_checkouts().into_iter().rev() {
            let count = kept.len();
            let (time, files) = read_list(&directory).unwrap_or_default();
            for (name, old) in files {
                let location = directory.join(name);
                if let Ok(metadata) = location.symlink_metadata() {
                    kept.push(KeptFile {
                        location,
                        metadata,
                        old,
                        is_expired: now.abs_diff(time) > RETENTION,
                    });
                }
            }
            if kept.len() == count {
                fs::remove_dir_all(directory).ok();
            }
        }
        kept
    }

    /// Whether the replaced files would take room that the user's files may need.
    pub(super) fn is_disk_tight(&self) -> bool {
        File::open(self.root()).is_ok_and(|root| durable_fs::room_for_data(root) < MAX_BYTES)
    }

    /// Deletes the replaced files that are unchanged, and that no program is seen to have open.
    pub fn discard_replaced_files(&self) {
        let writers = LazyCell::new(OpenFiles::writers);
        for file in self.kept_files() {
            if !writers.may_contain(&file.metadata) && !file.has_changed(true) {
                fs::remove_file(&file.location).ok();
            }
        }
    }

    /// Moves the replaced files that a program has written to back into the tree, and deletes those
    /// that need no longer be kept. Returns the new paths.
    pub fn recover_late_writes(&self, index: &Index) -> Result<Vec<String>, Error> {
        let writers = LazyCell::new(OpenFiles::writers);
        let is_full = index.lacks_disk_space() || self.is_disk_tight();
        let mut room = if is_full { 0 } else { MAX_BYTES };
        let mut recovered = Vec::new();
        for file in self.kept_files() {
            let left = room.checked_sub(file.metadata.len().max(MIN_BYTES));
            let left = left.filter(|_| !file.is_expired && !file.old.is_excluded);
            let is_due = left.is_none() && !writers.may_contain(&file.metadata);
            if file.has_changed(is_due) {
                recovered.push(self.bring_back(&file, index)?);
            } else if is_due {
                fs::remove_file(&file.location).ok();
            } else {
                room = left.unwrap_or(room);
            }
        }
        Ok(recovered)
    }

    /// Moves `file` to a free name, in the innermost directory of its old path that still exists.
    fn bring_back(&self, file: &KeptFile, index: &Index) -> Result<String, Error> {
        let mut cursor = Cursor::guarded(self).map_err(Error::io("."))?;
        let (parent, name) = split(&file.old.path);
        let mut directories = ancestors(parent);
        let parent = directories.find(|at| cursor.directory_stat(at).is_some());

        let mut attempt = 1;
        let mut path = join(parent.unwrap_or(""), &unrecorded_name(name, attempt));
        while index.node_at(&path).is_some() || matches!(cursor.file_type(&path), Ok(Some(_))) {
            attempt += 1;
            path = join(parent.unwrap_or(""), &unrecorded_name(name, attempt));
        }
        if file.old.is_private || file.old.is_excluded {
            Privacy::load(self, index)?.hold(&[path.clone()].into())?;
        }

        let mut rename = || -> std::io::Result<()> {
            let source = File::open(file.location.parent().unwrap_or(self.root()))?;
            let old_name = file
                .location
                .file_name()
                .unwrap_or_default()
                .to_string_lossy();
            let (directory, name) = cursor.parent(&path)?;
            rename_new(source.as_fd(), &old_name, directory, name)?;
            cursor.flush(&[&path])
        };
        rename().map_err(Error::io(&path))?;
        Ok(path)
    }
}
