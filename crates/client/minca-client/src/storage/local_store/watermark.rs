//! Saves how far a task has processed a space's versions, so that it examines only the later ones.

use rusqlite::params;

use crate::storage::database::SpaceDatabase;

/// One task's progress under given conditions.
#[derive(Debug)]
pub(crate) struct Watermark {
    database: SpaceDatabase,
    task: String,
    conditions: String,
}

impl Watermark {
    pub(super) fn new(database: SpaceDatabase, task: &str, conditions: String) -> Watermark {
        Watermark {
            database,
            task: task.to_owned(),
            conditions,
        }
    }

    /// Returns the last processed revision, or 0 if the task last ran under other conditions.
    pub(crate) fn get(&self) -> u64 {
        let query =
            "SELECT revision FROM watermarks WHERE space = ?1 AND task = ?2 AND conditions = ?3";
        let saved = self
            .database
            .first(query, params![self.task, self.conditions], |row| row.get(0));
        saved.unwrap_or(0)
    }

    pub(crate) fn set(&self, revision: u64) {
        self.database.update_cache(
                "INSERT INTO watermarks (space, task, conditions, revision) VALUES (?1, ?2, ?3, ?4)
                 ON CONFLICT DO UPDATE SET conditions = ?3, revision = ?4 WHERE (conditions, revision) != (?3, ?4)",
                params![self.task, self.conditions, revision],
            );
    }
}
