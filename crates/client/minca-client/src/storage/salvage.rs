//! Copies the readable versions and lost edits from a damaged database into a new one.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::Path;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::version::{self, Version};
use rusqlite::params;

use super::database::sql::{Sql, version_column};
use super::database::{Database, DatabaseError};
use super::local_store::{LocalStore, to_stub};

/// The scan ends after this many unreadable rows in a row.
const MAX_FAILURES: usize = 100_000;

const VERSIONS: &str = "versions";
const LOST_EDITS: &str = "lost_edits";
const REPLACED_EDITS: &str = "replaced_edits";
/// Further lost edits, in a database of format 1.
const KEPT_VERSIONS: &str = "kept_versions";

/// Adds each version in `directory` whose hashes and signature are correct. No space may be open.
pub(crate) fn salvage(directory: &Path, database: &Database) -> Result<(), DatabaseError> {
    let mut stores: HashMap<ContentId, LocalStore> = HashMap::new();
    let copied = Database::read_damaged(directory, |sql| {
        for table in [LOST_EDITS, KEPT_VERSIONS, REPLACED_EDITS, VERSIONS] {
            for (row, version, is_own) in readable_versions(sql, table) {
                let is_valid = |space: &ContentId| {
                    version::check(version.object().clone().into(), *space).is_ok()
                };
                let Some(space) = version.space().filter(is_valid) else {
                    continue;
                };
                let store = match stores.entry(space) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(LocalStore::open_space(database, space)?),
                };
                if table == VERSIONS {
                    store.stage(version, is_own);
                } else {
                    // A body outside `versions` is found through its stub, whose own row may be
                    // unreadable.
                    store.stage(to_stub(&version), is_own);
                    let has_flag = |column| table == LOST_EDITS && has_flag(sql, row, column);
                    if table == REPLACED_EDITS {
                        store.keep_replaced_since(&version, kept_at(sql, row));
                    } else if has_flag("is_imported") {
                        store.lost_edits().keep_imported(&version);
                    } else {
                        store.lost_edits().keep(&version);
                    }
                    if has_flag("needs_decision") {
                        store.lost_edits().require_decision(&version);
                    }
                }
            }
        }
        stores.values_mut().try_for_each(LocalStore::commit)
    });
    copied.unwrap_or(Ok(()))
}

/// The query fails in a database of an earlier format, whose lost edits lack the column.
fn has_flag(sql: Sql<'_>, row: i64, column: &str) -> bool {
    let query = format!("SELECT 1 FROM lost_edits WHERE rowid = ?1 AND {column}");
    sql.exists(&query, [row]).unwrap_or(false)
}

fn kept_at(sql: Sql<'_>, row: i64) -> UnixTime {
    let query = "SELECT kept_at FROM replaced_edits WHERE rowid = ?1";
    let time = sql.first(query, [row], |row| row.get(0)).unwrap_or(None);
    time.map_or_else(UnixTime::now, UnixTime::from_milliseconds)
}

/// Returns each row's id and version, and whether this device wrote the version. Each row has its
/// own query, so that a damaged page hides only its own rows.
fn readable_versions(sql: Sql<'_>, table: &str) -> impl Iterator<Item = (i64, Version, bool)> {
    // If in doubt, a lost edit counts as this device's own, because those are kept longer.
    let is_own_by_default = table == LOST_EDITS;
    let is_listed = sql.exists("SELECT 1 FROM sqlite_schema WHERE name = ?1", [table]);
    let attempts = if matches!(is_listed, Ok(false)) {
        0
    } else {
        MAX_FAILURES
    };
    let query = format!("SELECT rowid, space, json FROM {table} WHERE rowid >= ?1 ORDER BY rowid");
    let mut last_row: i64 = 0;
    std::iter::from_fn(move || {
        for _ in 0..attempts {
            last_row = last_row.checked_add(1)?;
            let found = sql.first(&query, [last_row], |row| {
                last_row = last_row.max(row.get(0)?);
                Ok((row.get::<_, i64>(1)?, version_column(row, 2)?))
            });
            if let Ok(found) = found {
                let (space, version) = found?;
                let query = "SELECT 1 FROM confirmations WHERE space = ?1 AND digest = ?2 AND collection > 0";
                let is_own = sql.exists(query, params![space, version.id().digest()]);
                return Some((last_row, version, is_own.unwrap_or(is_own_by_default)));
            }
        }
        None
    })
}
