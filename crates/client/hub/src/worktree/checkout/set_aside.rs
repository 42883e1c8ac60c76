//! `.hub/set-aside`, which keeps files that leave the working tree although the history may not
//! have them. Only the user deletes anything there.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use hub_core::BlobId;
use rustix::fs::{AtFlags, CWD, linkat};

use crate::worktree::directory::Cursor;
use crate::worktree::files::open_regular;
use crate::worktree::names::{ancestors, split};
use crate::worktree::occupant::Occupant;
use crate::worktree::{Error, Index, Worktree, probes, stat};

const DIRECTORY: &str = "set-aside";

impl Worktree {
    /// Returns the directory of the files that are set aside, which may not exist.
    pub fn set_aside_directory(&self) -> PathBuf {
        self.state_path(DIRECTORY)
    }

    /// Returns whether [`keep_copies`](Self::keep_copies) needs room for the files on this disk.
    pub fn copies_need_room(&self) -> bool {
        !probes::has_hard_links(self)
    }

    /// Durably keeps a content under `path` in the subdirectory `label`, unless it is already kept
    /// there. `write` writes that content, which has the hash `blob`.
    pub fn keep_content(
        &self,
        label: &str,
        path: &str,
        blob: BlobId,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<(), Error> {
        let kept = self
            .free_place(label, path, blob)
            .and_then(|place| match place {
                Some(copy) => self.write_copy(&copy, write),
                None => Ok(()),
            });
        kept.map_err(|source| Error::SetAside {
            path: path.to_owned(),
            source,
        })
    }

    /// Durably keeps a copy of each of `files` in the subdirectory `label`, under its path. Skips a
    /// file that no longer has the given content, or that is already kept. Returns the paths of the
    /// newly kept files.
    pub fn keep_copies<'a>(
        &self,
        index: &Index,
        label: &str,
        files: &[(&'a str, BlobId)],
    ) -> Result<Vec<&'a str>, Error> {
        let mut cursor = Cursor::guarded(self).map_err(Error::io("."))?;
        let mut kept = Vec::new();
        for &(path, blob) in files {
            let keep_error = |source| Error::SetAside {
                path: path.to_owned(),
                source,
            };
            if has_content(&mut cursor, index, path, blob).map_err(keep_error)?
                && let Some(copy) = self.free_place(label, path, blob).map_err(keep_error)?
            {
                self.link_or_copy(&mut cursor, path, &copy)
                    .map_err(keep_error)?;
                kept.push(path);
            }
        }
        if !kept.is_empty() {
            let directory = File::open(self.set_aside_directory());
            let flushed = directory.and_then(durable_fs::sync_file_system);
            flushed.map_err(Error::io(".hub/set-aside"))?;
        }
        Ok(kept)
    }

    /// Like [`keep_copies`](Self::keep_copies), but then removes the files.
    pub fn move_aside(
        &self,
        index: &Index,
        label: &str,
        files: &[(&str, BlobId)],
    ) -> Result<(), Error> {
        if self.keep_copies(index, label, files)?.is_empty() && !files.is_empty() {
            // An interrupted call may have made the copies without flushing them.
            self.flush()?;
        }
        let mut cursor = Cursor::guarded(self).map_err(Error::io("."))?;
        for &(path, blob) in files {
            if !has_content(&mut cursor, index, path, blob).map_err(Error::io(path))? {
                continue;
            }
            let unlinked = cursor.unlink(path, AtFlags::empty());
            unlinked.map_err(Error::io(path))?;
        }
        Ok(())
    }

    /// Removes the empty, untracked directories above `path`, including those above a missing
    /// directory.
    pub fn remove_empty_parents(&self, index: &Index, path: &str) {
        let Ok(mut cursor) = Cursor::guarded(self) else {
            return;
        };
        let parents = ancestors(split(path).0);
        for directory in parents.take_while(|directory| index.node_at(directory).is_none()) {
            cursor.unlink(directory, AtFlags::REMOVEDIR).ok();
        }
    }

    /// Returns the paths of those `files` that have a copy in the subdirectory `label`.
    pub fn paths_with_copies<'a>(&self, label: &str, files: &[(&'a str, BlobId)]) -> Vec<&'a str> {
        let kept = files.iter().filter(|(path, blob)| {
            self.directories_of(label)
                .take_while(|directory| directory.exists())
                .any(|directory| hash_of(&directory.join(path)) == Some(*blob))
        });
        kept.map(|(path, _)| *path).collect()
    }

    /// Returns the subdirectory `label`, followed by those that take further contents of the same
    /// path.
    fn directories_of(&self, label: &str) -> impl Iterator<Item = PathBuf> {
        (1u64..).map(move |attempt| match attempt {
            1 => self.set_aside_directory().join(label),
            _ => self
                .set_aside_directory()
                .join(format!("{label}.{attempt}")),
        })
    }

    /// Returns a free path for a copy of `path`, and creates its directory. Returns `None` if a
    /// copy exists.
    fn free_place(&self, label: &str, path: &str, blob: BlobId) -> io::Result<Option<PathBuf>> {
        // If a file has this name, the loop would find no free path and never end.
        fs::create_dir_all(self.set_aside_directory())?;
        for directory in self.directories_of(label) {
            let copy = directory.join(path);
            match copy.symlink_metadata() {
                Ok(_) if hash_of(&copy) == Some(blob) => break,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => {}
                Err(_) => {
                    fs::create_dir_all(directory.join(split(path).0))?;
                    return Ok(Some(copy));
                }
            }
        }
        Ok(None)
    }

    /// A hard link needs no room, and a checkout never writes into an existing file.
    fn link_or_copy(&self, cursor: &mut Cursor, path: &str, copy: &Path) -> io::Result<()> {
        let (parent, name) = cursor.parent(path)?;
        if linkat(parent, name, CWD, copy, AtFlags::empty()).is_ok() {
            return Ok(());
        }
        let mut original = cursor.open(path)?;
        self.write_copy(copy, |file| io::copy(&mut original, file).map(drop))
    }

    fn write_copy(
        &self,
        copy: &Path,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<()> {
        let unfinished = self.state_path("set-aside.tmp");
        let mut file = File::create(&unfinished)?;
        write(&mut file)
            .and_then(|()| durable_fs::sync_file(&file))
            .and_then(|()| fs::rename(&unfinished, copy))
            .and_then(|()| durable_fs::sync_parent(copy))
            .inspect_err(|_| _ = fs::remove_file(&unfinished))
    }
}

fn has_content(cursor: &mut Cursor, index: &Index, path: &str, blob: BlobId) -> io::Result<bool> {
    let entry = index.entry_at(path);
    let occupant = Occupant::of(cursor, path, entry)?;
    // A symlink is never set aside, because the path of a later copy could lead through it.
    Ok(matches!(occupant, Occupant::File { blob: found, stat } if found == blob && !stat.is_link()))
}

fn hash_of(path: &Path) -> Option<BlobId> {
    stat::hash(&open_regular(path).ok()?).ok()
}
