//! Detects that files are not the ones that this device last wrote.
//!
//! A program that copies or restores a file cannot set its change time. Inode numbers are not
//! compared, because some file systems assign new ones at every mount.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// A small file with the sizes and change times that other files had after this device's last write
/// to them.
///
/// A stamp is not synced to disk. A lost or outdated stamp matches nothing, which is the safe
/// result.
#[derive(Debug)]
pub(crate) struct ChangeStamp {
    path: PathBuf,
    files: Vec<PathBuf>,
    /// The stamp's content. `None` if it is missing or unreadable.
    saved: Option<String>,
}

impl ChangeStamp {
    /// Loads the stamp at `path`, which describes `files`.
    pub(crate) fn load(path: PathBuf, files: Vec<PathBuf>) -> ChangeStamp {
        let saved = fs::read_to_string(&path).ok();
        ChangeStamp { path, files, saved }
    }

    pub(crate) fn exists(&self) -> bool {
        self.saved.is_some()
    }

    pub(crate) fn matches(&self) -> bool {
        self.saved == Some(self.describe_files())
    }

    pub(crate) fn save(&mut self) -> io::Result<()> {
        let text = self.describe_files();
        if self.saved.as_ref() == Some(&text) {
            return Ok(());
        }
        // Overwriting in place needs no free space, and a killed process cannot leave an empty
        // stamp.
        let file = match self.saved.take() {
            Some(saved) if saved.len() == text.len() => {
                OpenOptions::new().write(true).open(&self.path)?
            }
            _ => File::create(&self.path)?,
        };
        file.write_all_at(text.as_bytes(), 0)?;
        self.saved = Some(text);
        Ok(())
    }

    fn describe_files(&self) -> String {
        self.files.iter().map(|path| describe(path)).collect()
    }
}

/// Returns a line of constant length. An empty file equals a missing one, because SQLite creates
/// and deletes its log even if it only reads.
fn describe(path: &Path) -> String {
    let (length, seconds, nanoseconds) = match fs::metadata(path) {
        Ok(file) if file.len() > 0 => (file.len(), file.ctime(), file.ctime_nsec()),
        _ => (0, 0, 0),
    };
    format!("{length:020} {seconds:020}.{nanoseconds:09}\n")
}
