//! Files that are to be deleted from the bucket.

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use sqlx::SqlitePool;

use super::super::arrays::files_json;
use super::super::error::store_error;
use super::super::lease::begin_for_space;
use super::move_counters;
use crate::codec::{DroppedColumns, dropped_file, id, to_integer, to_limit};
use crate::{DroppedFile, Lease, Shard, StoreError};

/// Off an index of those there are.
pub(in crate::sqlite) const SPACES_WITH_DROPPED_FILES: &str = "SELECT id FROM spaces
    WHERE shard = ?1 AND carried = 1 AND files_to_delete_since <= ?3
    ORDER BY files_to_delete_since, space LIMIT ?2";

pub(in crate::sqlite) async fn spaces_with_dropped_files(
    readers: &SqlitePool,
    shard: Shard,
    cutoff: u64,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let found: Vec<Vec<u8>> = sqlx::query_scalar(SPACES_WITH_DROPPED_FILES)
        .bind(shard.0)
        .bind(to_limit(limit))
        .bind(to_integer(cutoff))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    found.iter().map(|space| id(space)).collect()
}

pub(in crate::sqlite) const BEGIN_DELETING: &str = "UPDATE files SET stage = 4, whole = 0
    WHERE space = ?1 AND (id, size) IN (
        SELECT id, size FROM files WHERE space = ?1 AND stage >= 3 AND since <= ?3
        ORDER BY since, id, size LIMIT ?2
    )
    RETURNING id, size, writer, upload";

/// Of a space that is being deleted itself: whatever is in the bucket, named or not. Goes through
/// its files.
const BEGIN_DELETING_ALL: &str = "UPDATE files SET stage = 4, whole = 0
    WHERE space = ?1 AND (id, size) IN (
        SELECT f.id, f.size FROM spaces s
        CROSS JOIN files f ON f.space = s.space AND f.stage < 3 AND f.writer IS NOT NULL
        WHERE s.space = ?1 AND s.deleting_since IS NOT NULL AND f.since <= ?3 LIMIT ?2
    )
    RETURNING id, size, writer, upload";

pub(in crate::sqlite) async fn begin_deleting(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    cutoff: u64,
    limit: usize,
) -> Result<Vec<DroppedFile>, StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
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
    transaction.commit().await.map_err(store_error)?;
    rows.into_iter().map(dropped_file).collect()
}

/// What ends a deletion, of files as a JSON array; of those only that are being deleted, and
/// weren't put again since that began.
pub(in crate::sqlite) const END_DELETING: [&str; 3] = [
    "DELETE FROM file_parts WHERE space = ?1 AND (id, size) IN (
         SELECT f.id, f.size FROM json_each(?2) AS asked
         CROSS JOIN files f
             ON f.space = ?1 AND f.id = unhex(asked.value ->> 0) AND f.size = asked.value ->> 1
         WHERE f.stage = 4
     )",
    "DELETE FROM files
     WHERE space = ?1 AND stage = 4 AND whole = 0 AND names = 0 AND (id, size) IN (
         SELECT unhex(asked.value ->> 0), asked.value ->> 1 FROM json_each(?2) AS asked
     )",
    "UPDATE files SET stage = 0, since = unixepoch(), writer = NULL, upload = NULL,
         part_bytes = 0
     WHERE space = ?1 AND stage = 4 AND whole = 0 AND (id, size) IN (
         SELECT unhex(asked.value ->> 0), asked.value ->> 1 FROM json_each(?2) AS asked
     )",
];

pub(in crate::sqlite) async fn end_deleting(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    files: &[FileRef],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    let files = files_json(files);
    for statement in END_DELETING {
        sqlx::query(statement)
            .bind(space)
            .bind(files.as_str())
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
    }
    move_counters(&mut transaction, space, 0, 0).await?;
    transaction.commit().await.map_err(store_error)
}
