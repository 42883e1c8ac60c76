//! Finds out which of a working directory's two disks is full, and tells the user what to do about
//! it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A disk with less free space can have caused a failed write. A disk need not be completely full
/// afterwards, because hub removes a partly written file.
const NEARLY_FULL_BYTES: u64 = 64 << 20;

/// The disks of a working directory and of its data folder, which has a second copy of the
/// contents.
#[derive(Clone, Debug)]
pub(crate) struct Disks {
    state_directory: PathBuf,
    data_folder: PathBuf,
}

impl Disks {
    /// `state_directory` is the working directory's `.hub`.
    pub(crate) fn new(state_directory: PathBuf, data_folder: PathBuf) -> Disks {
        Disks {
            state_directory,
            data_folder,
        }
    }

    /// Returns whether both directories are on one file system.
    pub(crate) fn are_same(&self) -> bool {
        let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
        device(&self.state_directory) == device(&self.data_folder)
    }

    /// Returns the free space on the fuller disk.
    pub(crate) fn free_bytes(&self) -> u64 {
        free_bytes(&self.state_directory).min(free_bytes(&self.data_folder))
    }

    pub(crate) fn is_one_nearly_full(&self) -> bool {
        self.free_bytes() < NEARLY_FULL_BYTES
    }

    /// Names the directory on the fuller disk, and the remedy. The text has no amounts, because
    /// `watch` repeats a problem whose text has changed.
    pub(crate) fn advice(&self) -> String {
        const MOVE: &str = "free some space there, or move the data folder to another disk, and then run \
            `hub sync --folder NEW_PATH` in each working directory";
        let root = self.state_directory.parent().unwrap_or(Path::new("/"));
        let folder = &self.data_folder;
        if self.are_same() {
            format!("the disk of {root:?} and of the data folder {folder:?} is too full: {MOVE}")
        } else if free_bytes(folder) < free_bytes(&self.state_directory) {
            format!(
                "the disk of the data folder {folder:?}, which has an encrypted copy of the files, is too full: {MOVE}"
            )
        } else {
            format!(
                "the disk of {root:?} is too full: free some space there, or move that directory to another disk"
            )
        }
    }
}

/// Returns the free space on the file system of `path`, or `u64::MAX` if that is unknown.
pub(crate) fn free_bytes(path: &Path) -> u64 {
    // Some network file systems report a total size of zero blocks.
    let status = rustix::fs::statvfs(path)
        .ok()
        .filter(|status| status.f_blocks > 0);
    status.map_or(u64::MAX, |status| {
        status.f_bavail.saturating_mul(status.f_frsize)
    })
}
