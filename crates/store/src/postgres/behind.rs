//! For how long the bucket has lacked what it lacks.

use std::time::Duration;

use super::error::store_error;
use super::lease::to_number;
use super::pool::Pool;
use crate::codec::{count, to_limit};
use crate::{BackupLag, Shard, StoreError};

/// The first of each of three indexes in each shard, by how long it has waited, and how many files
/// wait. The limits within have each space's files found by an index.
const BEHIND: &str = "WITH asked AS MATERIALIZED (SELECT unnest($1::integer[]) AS shard)
    SELECT
        greatest(extract(epoch FROM clock_timestamp() - min(written.since)) * 1000, 0)::bigint,
        greatest(extract(epoch FROM clock_timestamp() - min(rewritten.since)) * 1000, 0)::bigint,
        greatest(extract(epoch FROM clock_timestamp())::bigint - min(fetched.since), 0),
        (SELECT count(*) FROM (
            SELECT FROM asked
            CROSS JOIN LATERAL (
                SELECT space FROM spaces
                WHERE shard = asked.shard AND carried AND files_to_fetch_since IS NOT NULL
                ORDER BY files_to_fetch_since, space LIMIT $2
            ) lacking
            CROSS JOIN LATERAL (
                SELECT FROM files WHERE space = lacking.space AND stage = 0
                ORDER BY since, id, size LIMIT $2
            ) file
            LIMIT $2
        ) counted)
    FROM asked
    LEFT JOIN LATERAL (
        SELECT to_segment_since AS since FROM spaces
        WHERE shard = asked.shard AND carried AND to_segment_since IS NOT NULL
        ORDER BY to_segment_since, space LIMIT 1
    ) written ON true
    LEFT JOIN LATERAL (
        SELECT to_compact_since AS since FROM spaces
        WHERE shard = asked.shard AND carried AND to_compact_since IS NOT NULL
            AND to_restore IS NULL
        ORDER BY to_compact_since, space LIMIT 1
    ) rewritten ON true
    LEFT JOIN LATERAL (
        SELECT files_to_fetch_since AS since FROM spaces
        WHERE shard = asked.shard AND carried AND files_to_fetch_since IS NOT NULL
        ORDER BY files_to_fetch_since, space LIMIT 1
    ) fetched ON true";

pub(super) async fn behind(
    pool: &Pool,
    shards: &[Shard],
    most_files: usize,
) -> Result<BackupLag, StoreError> {
    let shards: Result<Vec<i32>, StoreError> = shards.iter().copied().map(to_number).collect();
    let mut connection = pool.get().await?;
    // `greatest` passes over what is null: where nothing waits, it is 0.
    let (to_write, to_rewrite, to_fetch, files): (i64, i64, i64, i64) = sqlx::query_as(BEHIND)
        .bind(shards?)
        .bind(to_limit(most_files))
        .fetch_one(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    Ok(BackupLag {
        flush: Duration::from_millis(count(to_write)?),
        compaction: Duration::from_millis(count(to_rewrite)?),
        file_fetch: Duration::from_secs(count(to_fetch)?),
        files_to_fetch: count(files)?,
    })
}
