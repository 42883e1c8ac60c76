//! Finds out what is on disk at a path, before a checkout changes it.

use std::io;
use std::time::SystemTime;

use hub_core::BlobId;
use rustix::fs::FileType;

use super::directory::Cursor;
use super::index::Entry;
use super::stat::{self, Stat};

/// What is on disk at a path.
pub(super) enum Occupant {
    Missing,
    Directory(Stat),
    /// A regular file or a symlink.
    File {
        stat: Stat,
        blob: BlobId,
    },
    /// A special file.
    Other,
}

impl Occupant {
    /// Returns what is on disk at `path`. A file is hashed to identify its content, unless its stat
    /// equals the one cached in the index entry `entry`.
    pub(super) fn of(cursor: &mut Cursor, path: &str, entry: Option<&Entry>) -> io::Result<Self> {
        match cursor.file_type(path)? {
            None => return Ok(Self::Missing),
            Some(FileType::RegularFile | FileType::Directory) => {}
            Some(FileType::Symlink) => {
                let (target, stat) = cursor.read_link(path)?;
                let blob = BlobId::of(&target);
                return Ok(Self::File { stat, blob });
            }
            Some(_) => return Ok(Self::Other),
        }

        let time = SystemTime::now();
        let file = cursor.open(path)?;
        let metadata = file.metadata()?;
        let stat = Stat::of(&metadata);
        if !metadata.is_file() {
            return Ok(if metadata.is_dir() {
                Self::Directory(stat)
            } else {
                Self::Other
            });
        }

        let blob = match entry
            .filter(|entry| entry.stat == stat)
            .and_then(|entry| entry.blob)
        {
            Some(blob) => blob,
            None => stat::hash(&file)?,
        };
        Ok(Self::File {
            stat: stat.cached_at(time),
            blob,
        })
    }
}
