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
        self.database.read(|sql, space| {
            sql.all(query, params![space, file.as_bytes()], |row| {
                Ok((
                    id_column(row, 0)?,
                    FileRef {
                        id: *file,
                        size: row.get(1)?,
                    },
                ))
            })
        })
    }

    /// Returns the referenced files, sorted.
    pub(crate) fn all(self) -> Vec<FileId> {
        let query =
            "SELECT DISTINCT file FROM file_refs WHERE space = ?1 AND is_whole = 1 ORDER BY file";
        self.database
            .read(|sql, space| sql.all(query, [space], |row| row.get(0).map(FileId::from_bytes)))
    }

    /// Returns whether a stub lists the file, and a later version of its record is whole.
    pub(crate) fn is_listed_by_superseded(self, file: &FileId) -> bool {
        let query = "SELECT 1 FROM file_refs f CROSS JOIN versions v USING (version)
                     CROSS JOIN versions later INDEXED BY whole_versions_by_key
                     WHERE f.space = ?1 AND f.is_whole = 0 AND f.file = ?2
                     AND later.space = ?1 AND later.key = v.key AND NOT later.is_stub
                     AND (later.rank, later.id) < (v.rank, v.id)";
        self.database
            .read(|sql, space| sql.exists(query, params![space, file.as_bytes()]))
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
            confirmations::add_file(sql, space, &file.id)?;
        } else if !is_referenced(sql, space, &file.id)? {
            // Peers delete an unreferenced file, so they must confirm it again if a later version references it.
            confirmations::remove_file(sql, space, &file.id)?;
        }
    }
    Ok(())
}

fn is_referenced(sql: Sql<'_>, space: i64, file: &FileId) -> Result<bool> {
    let query = "SELECT 1 FROM file_refs WHERE space = ?1 AND is_whole = 1 AND file = ?2";
    sql.exists(query, params![space, file.as_bytes()])
}
