//! Copies the versions that can still be read from a damaged database into a new one.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::Path;

use minca_record::content_id::ContentId;
use minca_record::version::{self, Version};
use rusqlite::params;

use super::database::sql::{Sql, version_column};
use super::database::{Database, DatabaseError};
use super::local_store::LocalStore;

/// The scan ends after this many unreadable rows in a row.
const MAX_FAILURES: usize = 100_000;

/// Adds each version in `directory` whose hashes and signature are correct. No space may be open.
pub(crate) fn salvage(directory: &Path, database: &Database) -> Result<(), DatabaseError> {
    let mut stores: HashMap<ContentId, LocalStore> = HashMap::new();
    let copied = Database::read_damaged(directory, |sql| {
        for (version, is_own) in readable_versions(sql) {
            let is_valid =
                |space: &ContentId| version::check(version.object().clone().into(), *space).is_ok();
            let Some(space) = version.space().filter(is_valid) else {
                continue;
            };
            let store = match stores.entry(space) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(LocalStore::open_space(database, space)?),
            };
            store.stage_as(version, is_own);
        }
        stores.values_mut().try_for_each(LocalStore::commit)
    });
    copied.unwrap_or(Ok(()))
}

/// Returns each version, and whether this device wrote it. Each row has its own query, so that a damaged page
/// hides only its own rows.
fn readable_versions(sql: Sql<'_>) -> impl Iterator<Item = (Version, bool)> {
    let mut last_row: i64 = 0;
    std::iter::from_fn(move || {
        for _ in 0..MAX_FAILURES {
            last_row = last_row.checked_add(1)?;
            let query =
                "SELECT version, space, json FROM versions WHERE version >= ?1 ORDER BY version";
            let found = sql.first(query, [last_row], |row| {
                last_row = last_row.max(row.get(0)?);
                Ok((row.get::<_, i64>(1)?, version_column(row, 2)?))
            });
            if let Ok(found) = found {
                let (space, version) = found?;
                let query = "SELECT 1 FROM confirmations WHERE space = ?1 AND digest = ?2 AND collection > 0";
                let is_own = sql.exists(query, params![space, version.id().digest()]);
                return Some((version, is_own.unwrap_or(false)));
            }
        }
        None
    })
}
