//! Notices that the database or its WAL was moved, replaced or deleted while open.
//!
//! SQLite checks that only with a rollback journal. It would keep committing to a file that the
//! next start does not find.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use super::DATABASE_FILE;
use crate::error::{StoreResult, unavailable};

const MOVED: &str = "holdfast.sqlite or its WAL was moved, replaced or deleted while open; put it \
    back and restart the host";

/// A device and an inode.
type FileId = (u64, u64);

/// The files that a store writes to.
pub(super) struct DatabaseFiles {
    pub(super) database: PathBuf,
    /// The database and its WAL, as the first connection found them.
    opened: OnceLock<[(PathBuf, Option<FileId>); 2]>,
    were_moved: AtomicBool,
}

impl DatabaseFiles {
    pub(super) fn new(folder: &Path) -> DatabaseFiles {
        DatabaseFiles {
            database: folder.join(DATABASE_FILE),
            opened: OnceLock::new(),
            were_moved: AtomicBool::new(false),
        }
    }

    /// Remembers the files that the paths lead to now.
    pub(super) fn record_opened(&self) {
        let paths = [self.database.clone(), companion(&self.database, "-wal")];
        self.opened.get_or_init(|| {
            paths.map(|path| {
                let id = identify(&path).ok();
                (path, id)
            })
        });
    }

    pub(super) fn are_opened(&self) -> bool {
        self.opened.get().is_some()
    }

    /// Fails unless the paths still lead to the files that were opened.
    pub(super) fn check(&self) -> StoreResult<()> {
        use std::io::ErrorKind::{NotADirectory, NotFound};
        let is_moved = |(path, opened): &(PathBuf, Option<FileId>)| {
            opened.is_some_and(|opened| match identify(path) {
                Ok(found) => found != opened,
                // SQLite reports a failing disk itself.
                Err(error) => matches!(error.kind(), NotFound | NotADirectory),
            })
        };
        let were_moved = self.opened.get().into_iter().flatten().any(is_moved);
        self.were_moved.store(were_moved, Ordering::Relaxed);
        if were_moved {
            return Err(unavailable(MOVED));
        }
        Ok(())
    }

    /// Like [`DatabaseFiles::check`], but looks only if the last check failed.
    pub(super) fn check_again(&self) -> StoreResult<()> {
        if self.were_moved.load(Ordering::Relaxed) {
            self.check()?;
        }
        Ok(())
    }
}

/// The path of the WAL or its index. SQLite keeps them beside the target of a symbolic link.
pub(super) fn companion(database: &Path, suffix: &str) -> PathBuf {
    let target = database.canonicalize();
    let mut path = target.unwrap_or_else(|_| database.into()).into_os_string();
    path.push(suffix);
    path.into()
}

fn identify(path: &Path) -> std::io::Result<FileId> {
    let metadata = path.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}
