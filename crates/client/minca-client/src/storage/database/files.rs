//! The database's directory: its file, its write-ahead log and their change stamp.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use durable_fs::sync_parent;

use crate::storage::change_stamp::ChangeStamp;

const DATABASE: &str = "store.sqlite";
const LOG: &str = "store.sqlite-wal";
const STAMP: &str = "stamp";
/// Records damage that SQLite's integrity check would miss.
const DAMAGE_MARKER: &str = "damaged";

/// The files of one database.
#[derive(Debug)]
pub(crate) struct DatabaseFiles {
    directory: PathBuf,
    /// `None` once another program has changed the open database, so that the next start notices.
    stamp: Option<ChangeStamp>,
    /// Whether the database has passed its checks. Only then may it get a matching stamp.
    is_accepted: bool,
    log: Option<File>,
}

impl DatabaseFiles {
    pub(crate) fn new(directory: &Path) -> DatabaseFiles {
        let files = vec![directory.join(DATABASE), directory.join(LOG)];
        DatabaseFiles {
            directory: directory.to_owned(),
            stamp: Some(ChangeStamp::load(directory.join(STAMP), files)),
            is_accepted: false,
            log: None,
        }
    }

    /// Returns whether the files are the ones that this device last wrote, and are not known to be
    /// damaged.
    pub(crate) fn are_unchanged(&self) -> bool {
        self.stamp.as_ref().is_some_and(ChangeStamp::matches) && !self.is_marked_damaged()
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn database(&self) -> PathBuf {
        self.directory.join(DATABASE)
    }

    pub(super) fn has_log(&self) -> bool {
        fs::metadata(self.directory.join(LOG)).is_ok_and(|log| log.len() > 0)
    }

    pub(super) fn is_marked_damaged(&self) -> bool {
        self.directory.join(DAMAGE_MARKER).exists()
    }

    /// Returns whether a database that this device has written is now empty. SQLite would take it
    /// for a new one.
    pub(super) fn is_truncated(&self) -> bool {
        self.stamp.as_ref().is_some_and(ChangeStamp::exists)
            && fs::metadata(self.database()).is_ok_and(|file| file.len() == 0)
    }

    pub(super) fn mark_damaged(&self) {
        // If this fails, the next read of the damaged row tries again.
        let _ = File::create(self.directory.join(DAMAGE_MARKER));
    }

    pub(super) fn accept(&mut self) {
        self.is_accepted = true;
        self.save_stamp();
    }

    /// Must precede each change of the files.
    pub(super) fn compare_stamp(&mut self) {
        self.stamp.take_if(|stamp| !stamp.matches());
    }

    /// Returns `false` if a comparison has failed.
    pub(super) fn has_stamp(&self) -> bool {
        self.stamp.is_some()
    }

    /// Must follow each change of the files.
    pub(super) fn save_stamp(&mut self) {
        if let Some(stamp) = &mut self.stamp {
            // If this fails, the device takes a new key.
            let _ = stamp.save();
        }
    }

    /// Makes every committed transaction durable.
    pub(super) fn sync_log(&mut self) -> io::Result<()> {
        let log = match &mut self.log {
            Some(log) => log,
            unopened => {
                let path = self.directory.join(LOG);
                sync_parent(&path)?;
                unopened.insert(File::open(path)?)
            }
        };
        durable_fs::sync_contents(log)?;
        // A network file system sets the change time when the data arrives.
        self.save_stamp();
        Ok(())
    }
}

impl Drop for DatabaseFiles {
    /// Closing the connection has moved the log into the database.
    fn drop(&mut self) {
        if self.is_accepted {
            self.save_stamp();
        }
    }
}
