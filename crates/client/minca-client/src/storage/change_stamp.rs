//! Detects that a file is not the one that this device last wrote.
//!
//! A program that copies or restores a file cannot set its change time. Inode numbers are not compared,
//! because some file systems assign new ones at every mount.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

/// A small file with the size and change time that another file had after this device's last write to it.
///
/// A stamp is not synced to disk. A lost or outdated stamp matches nothing, which is the safe result.
#[derive(Debug)]
pub(crate) struct ChangeStamp {
    path: PathBuf,
    /// The stamp's content. `None` if it is missing or unreadable.
    saved: Option<String>,
}

impl ChangeStamp {
    pub(crate) fn load(path: PathBuf) -> ChangeStamp {
        let saved = fs::read_to_string(&path).ok();
        ChangeStamp { path, saved }
    }

    pub(crate) fn exists(&self) -> bool {
        self.saved.is_some()
    }

    pub(crate) fn matches(&self, metadata: &Metadata) -> bool {
        self.saved == Some(encode(metadata))
    }

    pub(crate) fn save(&mut self, metadata: &Metadata) -> io::Result<()> {
        if self.matches(metadata) {
            return Ok(());
        }
        let text = encode(metadata);
        // Overwriting in place needs no free space, and a killed process cannot leave an empty stamp.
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
}

/// Returns a line of constant length.
fn encode(metadata: &Metadata) -> String {
    format!(
        "{:020} {:020}.{:09}\n",
        metadata.len(),
        metadata.ctime(),
        metadata.ctime_nsec()
    )
}
