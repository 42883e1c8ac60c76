//! This device's versions that lost to concurrent ones. They stay whole, with their files, until they are
//! dismissed. Peers receive only their stubs.

use minca_record::files::{FileId, file_refs};
use minca_record::version::Version;
use rusqlite::params;

use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::version_column;

/// The lost edits of one space. The store's next commit makes each change durable.
#[derive(Clone, Copy)]
pub(crate) struct LostEdits<'a> {
    database: &'a SpaceDatabase,
}

impl<'a> LostEdits<'a> {
    pub(super) fn new(database: &'a SpaceDatabase) -> LostEdits<'a> {
        LostEdits { database }
    }

    /// Keeps a whole version and its files.
    pub(crate) fn keep(self, version: &Version) {
        let id = version.id().to_string();
        self.database.write(|sql, space| {
            sql.execute(
                "INSERT OR IGNORE INTO lost_edits (space, key, id, json) VALUES (?1, ?2, ?3, ?4)",
                params![space, version.key(), id, version.encode()],
            )?;
            for file in file_refs(version) {
                sql.execute(
                    "INSERT OR IGNORE INTO lost_edit_files (space, file, id) VALUES (?1, ?2, ?3)",
                    params![space, file.id.as_bytes(), id],
                )?;
            }
            Ok(())
        });
    }

    pub(crate) fn is_empty(self) -> bool {
        !self
            .database
            .read(|sql, space| sql.exists("SELECT 1 FROM lost_edits WHERE space = ?1", [space]))
    }

    /// Returns the edits in the order in which they lost.
    pub(crate) fn all(self) -> Vec<Version> {
        let query = "SELECT json FROM lost_edits WHERE space = ?1 ORDER BY rowid";
        self.database
            .read(|sql, space| sql.all(query, [space], |row| version_column(row, 0)))
    }

    /// Returns the edits of one record.
    pub(crate) fn at(self, key: &str) -> Vec<Version> {
        let query = "SELECT json FROM lost_edits WHERE space = ?1 AND key = ?2";
        self.database
            .read(|sql, space| sql.all(query, params![space, key], |row| version_column(row, 0)))
    }

    /// Erases an edit, if it is kept. `version` may be its stub.
    pub(super) fn erase(self, version: &Version) {
        let id = version.id().to_string();
        self.database.write(|sql, space| {
            for file in file_refs(version) {
                sql.execute(
                    "DELETE FROM lost_edit_files WHERE space = ?1 AND file = ?2 AND id = ?3",
                    params![space, file.id.as_bytes(), id],
                )?;
            }
            sql.execute(
                "DELETE FROM lost_edits WHERE space = ?1 AND key = ?2 AND id = ?3",
                params![space, version.key(), id],
            )
        });
        self.database.request_erasure();
    }

    pub(super) fn references_file(self, file: &FileId) -> bool {
        let query = "SELECT 1 FROM lost_edit_files WHERE space = ?1 AND file = ?2";
        self.database
            .read(|sql, space| sql.exists(query, params![space, file.as_bytes()]))
    }
}
