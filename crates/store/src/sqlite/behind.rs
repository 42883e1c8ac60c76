//! For how long the bucket has lacked what it lacks.

use std::time::Duration;

use sqlx::SqlitePool;

use super::error::store_error;
use crate::codec::{count, to_limit};
use crate::{BackupLag, Shard, StoreError};

/// The first of each of three indexes, by how long it has waited, and how many files wait.
pub(super) const BEHIND: &str = "SELECT
    coalesce(max(CAST(unixepoch('subsec') * 1000 AS INTEGER) - (
        SELECT to_segment_since FROM spaces
        WHERE shard = ?1 AND carried = 1 AND to_segment_since IS NOT NULL
        ORDER BY to_segment_since, space LIMIT 1
    ), 0), 0),
    coalesce(max(CAST(unixepoch('subsec') * 1000 AS INTEGER) - (
        SELECT to_compact_since FROM spaces
        WHERE shard = ?1 AND carried = 1 AND to_compact_since IS NOT NULL AND to_restore IS NULL
        ORDER BY to_compact_since, space LIMIT 1
    ), 0), 0),
    coalesce(max(unixepoch() - (
        SELECT files_to_fetch_since FROM spaces
        WHERE shard = ?1 AND carried = 1 AND files_to_fetch_since IS NOT NULL
        ORDER BY files_to_fetch_since, space LIMIT 1
    ), 0), 0),
    (SELECT count(*) FROM (
        SELECT 1 FROM spaces s INDEXED BY spaces_lacking_files
        CROSS JOIN files f INDEXED BY files_to_fetch ON f.space = s.space AND f.stage = 0
        WHERE s.shard = ?1 AND s.carried = 1 AND s.files_to_fetch_since IS NOT NULL
        LIMIT ?2
    ) AS counted)";

pub(super) async fn behind(
    readers: &SqlitePool,
    shards: &[Shard],
    most_files: usize,
) -> Result<BackupLag, StoreError> {
    let mut behind = BackupLag::default();
    for shard in shards {
        let (to_write, to_rewrite, to_fetch, files): (i64, i64, i64, i64) = sqlx::query_as(BEHIND)
            .bind(shard.0)
            .bind(to_limit(most_files))
            .fetch_one(readers)
            .await
            .map_err(store_error)?;
        let milliseconds = |since| Ok(Duration::from_millis(count(since)?));
        behind.flush = behind.flush.max(milliseconds(to_write)?);
        behind.compaction = behind.compaction.max(milliseconds(to_rewrite)?);
        behind.file_fetch = behind.file_fetch.max(Duration::from_secs(count(to_fetch)?));
        behind.files_to_fetch += count(files)?;
    }
    Ok(behind)
}
