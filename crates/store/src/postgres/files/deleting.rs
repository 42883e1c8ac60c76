//! Files that are to be deleted from the bucket.

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;

use super::super::error::store_error;
use super::super::lease::{begin_for_space, to_number};
use super::super::pool::Pool;
use super::move_counters;
use crate::codec::{DroppedColumns, dropped_file, id, to_integer, to_limit};
use crate::{DroppedFile, Lease, Shard, StoreError};

/// Off an index of those there are.
const SPACES_WITH_DROPPED_FILES: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND carried AND files_to_delete_since <= $3
    ORDER BY files_to_delete_since, space LIMIT $2";

pub(in crate::postgres) async fn spaces_with_dropped_files(
    pool: &Pool,
    shard: Shard,
    cutoff: u64,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(SPACES_WITH_DROPPED_FILES)
        .bind(to_number(shard)?)
        .bind(to_limit(limit))
        .bind(to_integer(cutoff))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.iter().map(|space| id(space)).collect()
}

const BEGIN_DELETING: &str = "WITH first AS MATERIALIZED (
        SELECT space, id, size FROM files WHERE space = $1 AND stage >= 3 AND since <= $3
        ORDER BY since, id, size LIMIT $2
    )
    UPDATE files f SET stage = 4, whole = false FROM first
    WHERE f.space = first.space AND f.id = first.id AND f.size = first.size
    RETURNING f.id, f.size, f.writer, f.upload";

/// Of a space that is being deleted itself: whatever is in the bucket, named or not.
const BEGIN_DELETING_ALL: &str = "WITH first AS MATERIALIZED (
        SELECT f.space, f.id, f.size FROM spaces s
        JOIN files f ON f.space = s.space AND f.stage < 3 AND f.writer IS NOT NULL
        WHERE s.space = $1 AND s.deleting_since IS NOT NULL AND f.since <= $3 LIMIT $2
    )
    UPDATE files f SET stage = 4, whole = false FROM first
    WHERE f.space = first.space AND f.id = first.id AND f.size = first.size
    RETURNING f.id, f.size, f.writer, f.upload";

pub(in crate::postgres) async fn begin_deleting(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    cutoff: u64,
    limit: usize,
) -> Result<Vec<DroppedFile>, StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let mut rows: Vec<DroppedColumns> = Vec::new();
    for statement in [BEGIN_DELETING, BEGIN_DELETING_ALL] {
        if rows.is_empty() {
            rows = sqlx::query_as(statement)
                .bind(space)
                .bind(to_limit(limit))
                .bind(to_integer(cutoff))
                .fetch_all(&mut *transaction)
                .await
                .map_err(store_error)?;
        }
    }
    transaction.commit().await?;
    rows.into_iter().map(dropped_file).collect()
}

/// Ends the deletion of those only that are being deleted, and weren't put again since that
/// began. They are found by their whole keys first, and only then looked at.
const END_DELETING: &str = "WITH gone AS MATERIALIZED (
        SELECT f.space, f.id, f.size, f.names, f.stage, f.whole
        FROM unnest($1::bigint[], $2::bytea[], $3::bigint[]) AS asked (space, id, size)
        JOIN files f ON f.space = asked.space AND f.id = asked.id AND f.size = asked.size
    ), parts AS (
        DELETE FROM file_parts p USING gone
        WHERE p.space = gone.space AND p.id = gone.id AND p.size = gone.size
            AND gone.stage = 4
    ), forgotten AS (
        DELETE FROM files f USING gone
        WHERE f.space = gone.space AND f.id = gone.id AND f.size = gone.size
            AND gone.stage = 4 AND NOT gone.whole AND gone.names = 0
    )
    UPDATE files f SET
        stage = 0, since = extract(epoch FROM now())::bigint, writer = NULL, upload = NULL,
        part_bytes = 0
    FROM gone
    WHERE f.space = gone.space AND f.id = gone.id AND f.size = gone.size
        AND gone.stage = 4 AND NOT gone.whole AND gone.names > 0";

pub(in crate::postgres) async fn end_deleting(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    files: &[FileRef],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let ids: Vec<_> = files
        .iter()
        .map(|file| file.id.as_bytes().to_vec())
        .collect();
    let sizes: Vec<_> = files.iter().map(|file| to_integer(file.size)).collect();
    sqlx::query(END_DELETING)
        .bind(vec![space; files.len()])
        .bind(ids)
        .bind(sizes)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    move_counters(&mut transaction, space, 0).await?;
    transaction.commit().await
}
