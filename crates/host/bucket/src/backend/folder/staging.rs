//! Atomic writes: a file is staged, synced and then renamed into place (05 §14.3).

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use object_store::PutPayload;

use super::location::Location;
use super::names::TEMP_SUFFIX;
use super::write::write_all_at;
use durable_fs::Directory;

/// Limits retries when a concurrent delete removes the emptied destination directory.
const MAX_PUBLISH_ATTEMPTS: usize = 16;

/// The root directory and this writer's staging directory. The staging directory and its files end
/// in `.tmp`, so readers ignore them, and the writer finds its leftovers without a scan.
#[derive(Debug)]
pub(super) struct Folder {
    pub(super) root: Directory,
    staging: Directory,
    staging_name: String,
    next_file_number: AtomicU64,
}

impl Folder {
    /// Opens the folder and removes this writer's leftover temporary files.
    pub(super) fn open(path: &std::path::Path, writer: &str) -> io::Result<Self> {
        let root = Directory::open_root(path)?;
        let staging_name = format!("{writer}{TEMP_SUFFIX}");
        let staging = root.ensure_child(staging_name.as_bytes())?;
        for entry in staging.entries()? {
            if !entry.is_directory && entry.name.ends_with(TEMP_SUFFIX.as_bytes()) {
                staging.remove_file(&entry.name)?;
            }
        }
        Ok(Self {
            root,
            staging,
            staging_name,
            next_file_number: AtomicU64::new(0),
        })
    }

    /// Removes the staging directory if it is empty.
    pub(super) fn retire(&self) {
        self.root.remove_directory(self.staging_name.as_bytes());
    }
}

/// Whether publishing may replace an existing object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PublishMode {
    Replace,
    CreateNew,
}

/// A temporary file that is removed on drop unless it was renamed into place.
#[derive(Debug)]
pub(super) struct StagedFile {
    folder: Arc<Folder>,
    name: String,
    file: File,
    published: AtomicBool,
}

impl StagedFile {
    pub(super) fn create(folder: Arc<Folder>) -> io::Result<Self> {
        let number = folder.next_file_number.fetch_add(1, Ordering::Relaxed);
        let name = format!("{number}{TEMP_SUFFIX}");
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

    /// Syncs the file, moves it into place and syncs the destination directory.
    pub(super) fn publish(&self, location: &Location, publish: PublishMode) -> io::Result<()> {
        durable_fs::sync_file(&self.file)?;
        let from = self.name.as_bytes();
        let to = location.file_name();
        let staging = &self.folder.staging;
        move_into_place(&self.folder.root, location, |directory| {
            match publish {
                PublishMode::Replace => {
                    staging.rename(from, directory, to)?;
                    self.published.store(true, Ordering::Release);
                }
                // `Drop` removes the staged name.
                PublishMode::CreateNew => staging.link(from, directory, to)?,
            }
            Ok(())
        })
    }
}

/// Creates the directories of `location`, calls `move_file` with the innermost one, and syncs it.
pub(super) fn move_into_place(
    root: &Directory,
    location: &Location,
    move_file: impl Fn(&Directory) -> io::Result<()>,
) -> io::Result<()> {
    let try_move = || {
        let directories = location.create_directories(root)?;
        let directory = directories.last().unwrap_or(root);
        move_file(directory)?;
        directory.sync()
    };
    let mut attempt = 1;
    loop {
        match try_move() {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && attempt < MAX_PUBLISH_ATTEMPTS =>
            {
                attempt += 1
            }
            result => return result,
        }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if self.published.load(Ordering::Acquire) {
            return;
        }
        // On failure, the file is removed when the folder is next opened.
        let _ = self.folder.staging.remove_file(self.name.as_bytes());
    }
}
