//! Indexes the [twin keys](crate::model::twin_keys) at which both records exist.

use minca_record::version::Version;
use rusqlite::{Result, params};

use super::LocalStore;
use crate::model::twin_keys::{is_derived, twin_keys};
use crate::storage::database::sql::Sql;

impl LocalStore {
    /// Returns the twins of `key` that have a version, if `key` has one too.
    pub(crate) fn twins_of(&self, key: &str) -> Vec<String> {
        if !is_derived(key) {
            return Vec::new();
        }
        let query = "SELECT twin FROM twins WHERE space = ?1 AND key = ?2";
        self.database.all(query, params![key], |row| row.get(0))
    }

    /// Returns the keys for which [`twins_of`](LocalStore::twins_of) is not empty, sorted.
    pub(crate) fn keys_with_twins(&self) -> Vec<String> {
        let query = "SELECT DISTINCT key FROM twins WHERE space = ?1 ORDER BY key";
        self.database.all(query, params![], |row| row.get(0))
    }
}

/// Pairs the key of a new first version with each of its twins that has a version.
pub(super) fn pair(sql: Sql<'_>, space: i64, version: &Version) -> Result<()> {
    if version.seq() > 0 {
        return Ok(());
    }
    let key = version.key();
    let account = version.claimed_root().unwrap_or_default();
    let keys = twin_keys(key, account, version.collection());
    for twin in keys.iter().flatten().filter(|twin| *twin != key) {
        let query = "SELECT 1 FROM versions WHERE space = ?1 AND key = ?2";
        if sql.exists(query, params![space, twin])? {
            sql.execute(
                "INSERT OR IGNORE INTO twins (space, key, twin) VALUES (?1, ?2, ?3), (?1, ?3, ?2)",
                params![space, key, twin],
            )?;
        }
    }
    Ok(())
}
