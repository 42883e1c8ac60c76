//! The persistent state of the [rescue](crate::replica::MaintenanceEvent::Rescued) in one space.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, file_refs};
use minca_record::version::Version;
use rusqlite::params;

use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::version_column;

/// The displaced bodies that await a rescue, and the failures that were reported. Peers receive neither.
/// The store's next commit makes each change durable.
#[derive(Debug)]
pub(crate) struct RescueLog {
    database: SpaceDatabase,
    kept: HashMap<ContentId, Arc<Version>>,
    /// The files that `kept` references.
    files: HashSet<FileId>,
}

impl RescueLog {
    pub(super) fn load(database: SpaceDatabase) -> RescueLog {
        let query = "SELECT json FROM kept_versions WHERE space = ?1";
        let kept =
            database.read(|sql, space| sql.all(query, [space], |row| version_column(row, 0)));
        RescueLog {
            database,
            files: kept
                .iter()
                .flat_map(file_refs)
                .map(|file| file.id)
                .collect(),
            kept: kept
                .into_iter()
                .map(|version| (version.id(), Arc::new(version)))
                .collect(),
        }
    }

    /// Keeps a whole version and its files.
    pub(crate) fn keep(&mut self, version: Arc<Version>) {
        let files = file_refs(&version).into_iter().map(|file| file.id);
        self.files.extend(files);
        self.database.write(|sql, space| {
            sql.execute(
                "INSERT OR IGNORE INTO kept_versions (space, id, json) VALUES (?1, ?2, ?3)",
                params![space, version.id().to_string(), version.encode()],
            )
        });
        self.kept.insert(version.id(), version);
    }

    pub(crate) fn get(&self, id: &ContentId) -> Option<&Arc<Version>> {
        self.kept.get(id)
    }

    pub(crate) fn kept(&self) -> impl Iterator<Item = &Arc<Version>> {
        self.kept.values()
    }

    /// Returns `false` if the version was already marked.
    pub(crate) fn mark_reported(&mut self, id: ContentId) -> bool {
        let id = id.to_string();
        let query = "SELECT 1 FROM reported_versions WHERE space = ?1 AND id = ?2";
        if self
            .database
            .read(|sql, space| sql.exists(query, params![space, id]))
        {
            return false;
        }
        let statement = "INSERT INTO reported_versions (space, id) VALUES (?1, ?2)";
        self.database
            .write(|sql, space| sql.execute(statement, params![space, id]));
        true
    }

    pub(super) fn references_file(&self, file: &FileId) -> bool {
        self.files.contains(file)
    }

    /// Erases these kept versions. Returns the files that no other kept version references.
    pub(super) fn erase(&mut self, ids: &[ContentId]) -> Vec<FileId> {
        let statement = "DELETE FROM kept_versions WHERE space = ?1 AND id = ?2";
        for id in ids {
            self.kept.remove(id);
            self.database
                .write(|sql, space| sql.execute(statement, params![space, id.to_string()]));
        }
        self.database.request_erasure();
        let files = self.kept().flat_map(|version| file_refs(version));
        let files: HashSet<FileId> = files.map(|file| file.id).collect();
        let freed = self.files.difference(&files).copied().collect();
        self.files = files;
        freed
    }
}
