//! Files on their way in: written aside, synced, then moved into place (05 §14.3).

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use object_store::PutPayload;

use super::directory::Directory;
use super::location::Location;
use super::names::UNFINISHED;
use super::writing::write_all_at;

/// How often a directory may vanish under a write before that is an error. It
/// does when another task deletes its last file just then.
const ATTEMPTS: usize = 16;

/// The root, and a directory of this writer's own for what isn't finished. Its
/// name ends in `.tmp` like those of the files in it, so no reader looks there,
/// and this writer finds its own leftovers without a search.
#[derive(Debug)]
pub(super) struct Folder {
    pub(super) root: Directory,
    staging: Directory,
    staging_name: String,
    next: AtomicU64,
}

impl Folder {
    /// Opens the folder and removes what this writer left unfinished.
    pub(super) fn open(path: &std::path::Path, writer: &str) -> io::Result<Self> {
        let root = Directory::open_root(path)?;
        let staging_name = format!("{writer}{UNFINISHED}");
        let staging = root.child_or_new(staging_name.as_bytes())?;
        for entry in staging.entries()? {
            if !entry.is_directory && entry.name.ends_with(UNFINISHED.as_bytes()) {
                staging.remove_file(&entry.name)?;
            }
        }
        Ok(Self {
            root,
            staging,
            staging_name,
            next: AtomicU64::new(0),
        })
    }

    /// Removes this writer's directory, unless something unfinished is in it.
    pub(super) fn retire(&self) {
        self.root.remove_directory(self.staging_name.as_bytes());
    }
}

/// Whether an object may be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Publish {
    Replace,
    OnlyNew,
}

/// A file not yet in place. Dropped before it is, it is removed.
#[derive(Debug)]
pub(super) struct Staged {
    folder: Arc<Folder>,
    name: String,
    file: File,
    published: AtomicBool,
}

impl Staged {
    pub(super) fn create(folder: Arc<Folder>) -> io::Result<Self> {
        let number = folder.next.fetch_add(1, Ordering::Relaxed);
        let name = format!("{number}{UNFINISHED}");
        let file = folder.staging.create_file(name.as_bytes())?;
        Ok(Self {
            folder,
            name,
            file,
            published: AtomicBool::new(false),
        })
    }

    pub(super) fn write_at(&self, payload: &PutPayload, offset: u64) -> io::Result<()> {
        let pieces: Vec<&Bytes> = payload.iter().collect();
        write_all_at(&self.file, &pieces, offset)?;
        Ok(())
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Brings the file to the disk and into place, and the place to the disk.
    pub(super) fn publish(&self, location: &Location, publish: Publish) -> io::Result<()> {
        self.file.sync_all()?;
        let (from, to) = (self.name.as_bytes(), location.file_name());
        let staging = &self.folder.staging;
        move_into_place(&self.folder.root, location, |directory| {
            match publish {
                Publish::Replace => {
                    staging.rename(from, directory, to)?;
                    self.published.store(true, Ordering::Release);
                }
                // The staged name is left to be removed when this is dropped.
                Publish::OnlyNew => staging.link(from, directory, to)?,
            }
            Ok(())
        })
    }
}

/// Makes the directories of a place, has a file moved there by `into`, and brings the place to
/// the disk.
pub(super) fn move_into_place(
    root: &Directory,
    location: &Location,
    into: impl Fn(&Directory) -> io::Result<()>,
) -> io::Result<()> {
    let try_to = || {
        let made = location.make_directories(root)?;
        let directory = made.last().unwrap_or(root);
        into(directory)?;
        directory.sync()
    };
    let mut attempt = 1;
    loop {
        match try_to() {
            Err(error) if error.kind() == io::ErrorKind::NotFound && attempt < ATTEMPTS => {
                attempt += 1
            }
            result => return result,
        }
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if self.published.load(Ordering::Acquire) {
            return;
        }
        // What can't be removed now is when the folder is next opened.
        let _ = self.folder.staging.remove_file(self.name.as_bytes());
    }
}
