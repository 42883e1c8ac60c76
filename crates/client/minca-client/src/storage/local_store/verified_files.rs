//! The files that a device has written or has read in full in a mirror.
//!
//! This is only a cache. An entry counts while its copy has the same stamp, so a lost entry only
//! causes the file to be read again.

use std::collections::HashMap;

use minca_record::files::FileId;
use rusqlite::params;

use crate::storage::database::SpaceDatabase;
use crate::storage::directory::Stamp;

/// The verified files of one space in one mirror.
pub(crate) struct VerifiedFiles {
    database: SpaceDatabase,
    mirror: String,
}

impl VerifiedFiles {
    pub(super) fn new(database: SpaceDatabase, mirror: String) -> VerifiedFiles {
        VerifiedFiles { database, mirror }
    }

    /// Returns each file with the stamp of its verified copy.
    pub(crate) fn all(&self) -> HashMap<FileId, Stamp> {
        let query = "SELECT file, stamp FROM mirrored_files WHERE space = ?1 AND mirror = ?2";
        let rows: Vec<([u8; 32], i64)> = self
            .database
            .all(query, params![self.mirror], |row| row.try_into());
        rows.into_iter()
            .map(|(file, stamp)| (FileId::from_bytes(file), stamp.cast_unsigned()))
            .collect()
    }

    pub(crate) fn contains(&self, file: &FileId) -> bool {
        let query = "SELECT 1 FROM mirrored_files WHERE space = ?1 AND mirror = ?2 AND file = ?3";
        self.database
            .exists(query, params![self.mirror, file.as_bytes()])
    }

    pub(crate) fn insert(&self, file: &FileId, stamp: Stamp) {
        let statement =
            "REPLACE INTO mirrored_files (space, mirror, file, stamp) VALUES (?1, ?2, ?3, ?4)";
        let stamp = stamp.cast_signed();
        self.database
            .update_cache(statement, params![self.mirror, file.as_bytes(), stamp]);
    }

    pub(crate) fn remove(&self, file: &FileId) {
        let statement = "DELETE FROM mirrored_files WHERE space = ?1 AND mirror = ?2 AND file = ?3";
        self.database
            .update_cache(statement, params![self.mirror, file.as_bytes()]);
    }

    pub(crate) fn clear(&self) {
        let statement = "DELETE FROM mirrored_files WHERE space = ?1 AND mirror = ?2";
        self.database.update_cache(statement, params![self.mirror]);
    }
}
