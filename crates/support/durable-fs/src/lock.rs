//! [`FileLock`], which keeps other processes out of a directory.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

/// An exclusive advisory lock (`flock`) on a file, until dropped.
///
/// Closing a locked file is not enough. A child process that another thread is starting shares the
/// file until it executes its program, and would keep the lock meanwhile.
#[derive(Debug)]
pub struct FileLock {
    file: File,
}

impl FileLock {
    /// Locks the file at `path`, which is created if necessary. Returns `None` if the file is
    /// already locked.
    ///
    /// # Errors
    /// The file cannot be opened, or its file system has no locks.
    pub fn try_acquire(path: &Path) -> io::Result<Option<FileLock>> {
        let file = File::options().append(true).create(true).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(FileLock { file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the locked file, which is open for appending.
    pub fn file(&self) -> &File {
        &self.file
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // After a failure, the lock ends when the last copy of the descriptor is closed.
        let _ = self.file.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_although_a_copy_of_its_descriptor_stays_open() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let lock = FileLock::try_acquire(&path).unwrap().unwrap();
        assert!(FileLock::try_acquire(&path).unwrap().is_none());
        let _inherited = lock.file().try_clone().unwrap();
        drop(lock);
        assert!(FileLock::try_acquire(&path).unwrap().is_some());
    }
}
