//! The index from files to the versions that list them.

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef, file_refs};
use minca_record::version::Version;
use rusqlite::{Result, params};

use super::confirmations;
use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::{Sql, id_column};

/// The files that one space's versions list. A file is *referenced* if a whole version lists it.
#[derive(Clone, Copy, Debug)]
pub struct FileReferences<'a> {
    database: &'a SpaceDatabase,
}

impl<'a> FileReferences<'a> {
    pub(super) fn new(database: &'a SpaceDatabase) -> FileReferences<'a> {
        FileReferences { database }
    }

    /// Returns the whole versions that list a file, each with the size that it states.
    pub fn referrers(self, file: &FileId) -> Vec<(ContentId, FileRef)> {
        let query = "SELECT v.id, f.size FROM file_refs f CROSS JOIN versions v USING (version)
                     WHERE f.space = ?1 AND f.is_whole = 1 AND f.file = ?2";
        self.database.all(query, params![file.as_bytes()], |row| {
            let size = row.get(1)?;
            Ok((id_column(row, 0)?, FileRef { id: *file, size }))
        })
    }

    /// Returns the files that the versions after a store's `revision` reference.
    pub(crate) fn added_after(self, revision: u64) -> Vec<FileId> {
        let query = "SELECT f.file FROM versions v INDEXED BY versions_by_revision
                     CROSS JOIN file_refs f INDEXED BY file_refs_by_version USING (version)
                     WHERE v.space = ?1 AND v.revision > ?2 AND f.is_whole";
        self.database.all(query, params![revision], |row| {
            row.get(0).map(FileId::from_bytes)
        })
    }

    /// Returns the first version to list a file in this store.
    pub(crate) fn origin(self, file: &FileId) -> Option<ContentId> {
        let query = "SELECT id FROM versions WHERE version =
                     (SELECT min(+version) FROM file_refs WHERE space = ?1 AND is_whole IN (0, 1) AND file = ?2)";
        self.database
            .first(query, params![file.as_bytes()], |row| id_column(row, 0))
    }

    /// Returns the referenced files, sorted.
    pub(crate) fn all(self) -> Vec<FileId> {
        let query =
            "SELECT DISTINCT file FROM file_refs WHERE space = ?1 AND is_whole = 1 ORDER BY file";
        self.database
            .all(query, params![], |row| row.get(0).map(FileId::from_bytes))
    }

    /// Returns whether a stub lists the file, and a later version of its record is whole.
    pub(crate) fn is_listed_by_superseded(self, file: &FileId) -> bool {
        let query = "SELECT 1 FROM file_refs f CROSS JOIN versions v USING (version)
                     CROSS JOIN versions later INDEXED BY whole_versions_by_key
                     WHERE f.space = ?1 AND f.is_whole = 0 AND f.file = ?2
                     AND later.space = ?1 AND later.key = v.key AND NOT later.is_stub
                     AND (later.rank, later.id) < (v.rank, v.id)";
        self.database.exists(query, params![file.as_bytes()])
    }

    /// Returns the files that only stubs list, and that the data folder may still have.
    pub(crate) fn pending_deletions(self) -> Vec<FileId> {
        let query = "SELECT file FROM pending_file_deletions WHERE space = ?1";
        self.database
            .all(query, params![], |row| row.get(0).map(FileId::from_bytes))
    }

    /// Records that this device has no copy of the file in the data folder.
    pub(crate) fn mark_deleted(self, file: &FileId) {
        self.database
            .write_cache(|sql, space| remove_pending_deletion(sql, space, file));
    }

    pub(super) fn contains(self, file: &FileId) -> bool {
        self.database
            .read(|sql, space| is_referenced(sql, space, file))
    }
}

/// Indexes the version in `row`, which is new or has changed its form.
pub(super) fn update(sql: Sql<'_>, space: i64, row: i64, version: &Version) -> Result<()> {
    let is_whole = !version.is_stub();
    for file in file_refs(version) {
        sql.execute(
            "DELETE FROM file_refs WHERE space = ?1 AND is_whole IN (0, 1) AND file = ?2 AND version = ?3",
            params![space, file.id.as_bytes(), row],
        )?;
        sql.execute(
            "INSERT INTO file_refs (space, is_whole, file, version, size) VALUES (?1, ?2, ?3, ?4, ?5)",
            params![space, is_whole, file.id.as_bytes(), row, file.size],
        )?;
        if is_whole {
            confirmations::add(sql, space, file.id.as_bytes(), confirmations::FILES)?;
            remove_pending_deletion(sql, space, &file.id)?;
        } else if !is_referenced(sql, space, &file.id)? {
            // Peers delete an unreferenced file, so they must confirm it again if a later version
            // references it.
            confirmations::remove_file(sql, space, &file.id)?;
            add_pending_deletion(sql, space, &file.id)?;
        }
    }
    Ok(())
}

pub(super) fn is_referenced(sql: Sql<'_>, space: i64, file: &FileId) -> Result<bool> {
    let query = "SELECT 1 FROM file_refs WHERE space = ?1 AND is_whole = 1 AND file = ?2";
    sql.exists(query, params![space, file.as_bytes()])
}

/// A pending deletion waits while anything references the file.
pub(super) fn add_pending_deletion(sql: Sql<'_>, space: i64, file: &FileId) -> Result<()> {
    let statement = "INSERT OR IGNORE INTO pending_file_deletions (space, file) VALUES (?1, ?2)";
    sql.execute(statement, params![space, file.as_bytes()])
        .map(drop)
}

fn remove_pending_deletion(sql: Sql<'_>, space: i64, file: &FileId) -> Result<()> {
    let statement = "DELETE FROM pending_file_deletions WHERE space = ?1 AND file = ?2";
    sql.execute(statement, params![space, file.as_bytes()])
        .map(drop)
}
