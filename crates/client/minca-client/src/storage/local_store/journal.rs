//! The on-disk form of the local store: an append-only file of JSON lines.
//!
//! Each line is synced to disk before anything depends on it. A last line torn by a crash can
//! therefore be truncated safely on the next open.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::version::Version;
use thiserror::Error;

use crate::storage::change_stamp::ChangeStamp;
use durable_fs::{sync_parent, write_atomic};

/// An error reading or appending to the journal.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JournalError {
    /// Reading or writing the file failed.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// A complete line is not a valid entry.
    #[error("{path}, line {line}: expected a version or a list of stored ids as JSON")]
    InvalidLine {
        /// The file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// An earlier append failed. The journal must be reopened to determine its contents.
    #[error("an earlier write failed: reopen the folder")]
    Poisoned,
}

/// One line of the journal.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Entry {
    /// A stored version, whole or as a stub.
    Version {
        version: Arc<Version>,
        /// Whether this device wrote it.
        is_own: bool,
    },
    /// A peer acknowledged these versions.
    Stored { by: Did, ids: Vec<ContentId> },
    /// The user was told that this version was not rescued. Only the rescue log has such entries.
    Reported(ContentId),
}

impl Entry {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Entry::Version { version, is_own } => {
                out.push(b'{');
                if *is_own {
                    out.extend_from_slice(b"\"own\":true,");
                }
                out.extend_from_slice(b"\"version\":");
                out.extend_from_slice(&version.encode());
                out.push(b'}');
            }
            Entry::Stored { by, ids } => {
                let ids = ids
                    .iter()
                    .map(|id| Value::from(id.to_string()))
                    .collect::<Vec<_>>();
                let stored = Object::from([
                    ("by", Value::from(by.to_string())),
                    ("ids", Value::from(ids)),
                ]);
                Object::from([("stored", stored)]).write_canonical(out);
            }
            Entry::Reported(id) => {
                Object::from([("reported", id.to_string())]).write_canonical(out)
            }
        }
        out.push(b'\n');
    }

    fn parse(line: &[u8]) -> Option<Entry> {
        let mut object = from_slice(line, MAX_MESSAGE_DEPTH).ok()?.into_object()?;
        if let Some(version) = object.remove("version") {
            return Some(Entry::Version {
                version: Arc::new(Version::from_json(version).ok()?),
                is_own: object.contains("own"),
            });
        }
        if let Some(id) = object.str_member("reported") {
            return ContentId::parse(id).ok().map(Entry::Reported);
        }
        let stored = object.get("stored")?.as_object()?;
        let by = Did::from_str(stored.get("by")?.as_str()?).ok()?;
        let ids = stored.get("ids")?.as_array()?;
        let ids = ids
            .iter()
            .map(|id| ContentId::parse(id.as_str()?).ok())
            .collect::<Option<_>>()?;
        Some(Entry::Stored { by, ids })
    }
}

/// An open journal.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    file: File,
    poisoned: bool,
    stamp: Option<ChangeStamp>,
    /// The file's length in bytes at the last update of `stamp`.
    stamped_len: u64,
}

impl Journal {
    /// Opens or creates the file and reads all entries. The journal updates `stamp` now and after every change.
    pub(super) fn open(
        path: &Path,
        stamp: Option<ChangeStamp>,
    ) -> Result<(Journal, Vec<Entry>), JournalError> {
        let (file, bytes) = recover(path).map_err(|error| io_error(path, error))?;
        let mut entries = Vec::new();
        for (index, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
            if line.is_empty() {
                continue;
            }
            let bad_line = JournalError::InvalidLine {
                path: path.to_owned(),
                line: index + 1,
            };
            entries.push(Entry::parse(line).ok_or(bad_line)?);
        }
        let mut journal = Journal {
            path: path.to_owned(),
            file,
            poisoned: false,
            stamp,
            stamped_len: 0,
        };
        journal.update_stamp();
        Ok((journal, entries))
    }

    /// Appends entries and syncs them to disk.
    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), JournalError> {
        self.check_not_poisoned()?;
        // A file that was restored while it was open must not get a matching stamp.
        if !self
            .file
            .metadata()
            .is_ok_and(|metadata| metadata.len() == self.stamped_len)
        {
            self.stamp = None;
        }
        let written = self.file.write_all(&encode_entries(entries));
        // A process that is killed during an append is most likely waiting for the sync.
        self.update_stamp();
        let synced = written.and_then(|()| self.file.sync_data());
        // A network file system sets the change time when the data arrives.
        self.update_stamp();
        self.poisoned = synced.is_err();
        synced.map_err(|error| io_error(&self.path, error))
    }

    fn update_stamp(&mut self) {
        if let Some(stamp) = &mut self.stamp
            && let Ok(metadata) = self.file.metadata()
        {
            self.stamped_len = metadata.len();
            // If this fails, the device takes a new key at its next start.
            let _ = stamp.save(&metadata);
        }
    }

    /// Fails if an earlier append failed.
    pub(super) fn check_not_poisoned(&self) -> Result<(), JournalError> {
        if self.poisoned {
            return Err(JournalError::Poisoned);
        }
        Ok(())
    }

    /// Makes all later appends fail.
    pub(super) fn poison(&mut self) {
        self.poisoned = true;
    }

    /// Atomically replaces the file's contents with `entries`.
    pub(super) fn rewrite(&mut self, entries: &[Entry]) -> Result<(), JournalError> {
        let reopened = write_atomic(&self.path, &encode_entries(entries), 0o666)
            .and_then(|()| open_for_append(&self.path));
        // After a failure, `file` may refer to the replaced file.
        self.poisoned |= reopened.is_err();
        self.file = reopened.map_err(|error| io_error(&self.path, error))?;
        self.update_stamp();
        Ok(())
    }
}

/// Opens the file, truncates a torn last line, and returns the complete lines.
fn recover(path: &Path) -> io::Result<(File, Vec<u8>)> {
    let mut file = open_for_append(path)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let last_newline = bytes.iter().rposition(|byte| *byte == b'\n');
    let complete_len = last_newline.map_or(0, |end| end + 1);
    if complete_len < bytes.len() {
        bytes.truncate(complete_len);
        file.set_len(complete_len as u64)?;
    }
    // The lines just read may exist only in the page cache. If a power failure lost them, the
    // device would sign a second version at the same `log.n` and fork its line (02 §4.10).
    file.sync_all()?;
    sync_parent(path)?;
    Ok((file, bytes))
}

fn open_for_append(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true).open(path)
}

fn encode_entries(entries: &[Entry]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for entry in entries {
        entry.encode(&mut bytes);
    }
    bytes
}

fn io_error(path: &Path, error: io::Error) -> JournalError {
    let path = path.to_owned();
    JournalError::Io { path, error }
}
