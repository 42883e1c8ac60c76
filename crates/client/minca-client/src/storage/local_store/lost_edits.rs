//! The versions whose bodies readers do not see, and that this device keeps for the user. They stay
//! whole, with their files, until they are erased here.
//!
//! Only the user restores or erases an imported edit. The queries that syncs and writes use,
//! [`LostEdits::keys`] and [`LostEdits::at`], therefore omit imported edits.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, file_refs};
use minca_record::version::Version;
use rusqlite::params;

use super::file_references;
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

    /// Keeps a superseded version from an earlier copy of the space, and its files.
    pub(crate) fn keep_imported(self, version: &Version) {
        self.keep(version);
        self.database.write(|sql, space| {
            // The data folder must drop these files again once the edit is erased.
            for file in file_refs(version) {
                file_references::add_pending_deletion(sql, space, &file.id)?;
            }
            sql.execute(
                "UPDATE lost_edits SET is_imported = 1 WHERE space = ?1 AND key = ?2 AND id = ?3",
                params![space, version.key(), version.id().to_string()],
            )
        });
    }

    /// Keeps the rescue from restoring a kept edit.
    pub(crate) fn require_decision(self, edit: &Version) {
        self.database.write(|sql, space| {
            sql.execute(
                "UPDATE lost_edits SET needs_decision = 1 WHERE space = ?1 AND key = ?2 AND id = ?3",
                params![space, edit.key(), edit.id().to_string()],
            )
        });
    }

    pub(crate) fn needs_decision(self, edit: &Version) -> bool {
        let query =
            "SELECT 1 FROM lost_edits WHERE space = ?1 AND key = ?2 AND id = ?3 AND needs_decision";
        self.database
            .exists(query, params![edit.key(), edit.id().to_string()])
    }

    pub(crate) fn is_imported(self, edit: &Version) -> bool {
        let query =
            "SELECT 1 FROM lost_edits WHERE space = ?1 AND key = ?2 AND id = ?3 AND is_imported";
        self.database
            .exists(query, params![edit.key(), edit.id().to_string()])
    }

    /// Returns the edits in the order in which they lost.
    pub(crate) fn all(self) -> Vec<Version> {
        let query = "SELECT json FROM lost_edits WHERE space = ?1 ORDER BY rowid";
        self.database
            .all(query, params![], |row| version_column(row, 0))
    }

    /// Returns the keys of the records that have an edit which is not imported.
    pub(crate) fn keys(self) -> BTreeSet<String> {
        let query = "SELECT key FROM lost_edits WHERE space = ?1 AND NOT is_imported";
        let keys = self.database.all(query, params![], |row| row.get(0));
        keys.into_iter().collect()
    }

    /// Returns the edits of one record that are not imported, latest first (02 §4.3).
    pub(crate) fn at(self, key: &str) -> Vec<Version> {
        let query = "SELECT json FROM lost_edits WHERE space = ?1 AND key = ?2 AND NOT is_imported";
        self.latest_first(query, key)
    }

    /// Like [`at`](LostEdits::at), including the imported edits.
    pub(crate) fn all_at(self, key: &str) -> Vec<Version> {
        let query = "SELECT json FROM lost_edits WHERE space = ?1 AND key = ?2";
        self.latest_first(query, key)
    }

    fn latest_first(self, query: &'static str, key: &str) -> Vec<Version> {
        let mut edits = self
            .database
            .all(query, params![key], |row| version_column(row, 0));
        edits.sort_by_key(|edit| (Reverse(edit.seq()), edit.id()));
        edits
    }

    pub(crate) fn was_reported(self, id: ContentId) -> bool {
        let query = "SELECT 1 FROM reported_versions WHERE space = ?1 AND id = ?2";
        self.database.exists(query, params![id.to_string()])
    }

    /// Records that the user knows about a version. Returns `false` if that was already recorded.
    pub(crate) fn mark_reported(self, id: ContentId) -> bool {
        if self.was_reported(id) {
            return false;
        }
        let statement = "INSERT INTO reported_versions (space, id) VALUES (?1, ?2)";
        self.database
            .write(|sql, space| sql.execute(statement, params![space, id.to_string()]));
        true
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
        self.database.exists(query, params![file.as_bytes()])
    }
}
