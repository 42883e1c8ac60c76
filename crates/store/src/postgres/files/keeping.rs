//! Files that are whole in the bucket.

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};

use super::super::error::store_error;
use super::super::lease::begin_for_space;
use super::super::pool::Pool;
use super::{move_counters, putting};
use crate::codec::{KeptColumns, kept_file, to_integer, to_limit};
use crate::files::{Stage, counted_bytes};
use crate::{Lease, StoreError, StoredFile};

/// Writes a file that is whole in the bucket at its new stage. Where there is a row, that has
/// the number of names. An id has one size: once it is kept ($6), there is no file to fetch of
/// another. These are found by the id alone first, so that no index of all there is to fetch is
/// gone through. What comes back are these.
const KEEP: &str = "WITH parts AS (
        DELETE FROM file_parts WHERE space = $1 AND id = $2 AND size = $3
    ), others AS MATERIALIZED (
        SELECT space, id, size, stage FROM files WHERE space = $1 AND id = $2
    ), unwanted AS (
        UPDATE files f SET stage = 2, since = extract(epoch FROM now())::bigint
        FROM others o
        WHERE f.space = o.space AND f.id = o.id AND f.size = o.size
            AND o.size <> $3 AND o.stage = 0 AND $6
        RETURNING f.part_bytes
    ), kept AS (
    INSERT INTO files (space, id, size, names, stage, since, whole, writer)
    VALUES ($1, $2, $3, 0, $4, extract(epoch FROM now())::bigint, true, $5)
    ON CONFLICT (space, id, size) DO UPDATE SET
        stage = excluded.stage,
        since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END,
        whole = true, writer = excluded.writer, upload = NULL, part_bytes = 0
    )
    SELECT part_bytes FROM unwanted";

pub(in crate::postgres) async fn keep(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    file: &FileRef,
    writer: [u8; 16],
) -> Result<bool, StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let before = putting(&mut transaction, space, file).await?;
    let stage = match &before {
        Some(before) if before.stage == Stage::Stored => {
            transaction.roll_back().await?;
            return Ok(true);
        }
        Some(before) => before.stage.after_upload(),
        None => Stage::Dropped,
    };
    let is_kept = stage == Stage::Stored;
    let others: Vec<i64> = sqlx::query_scalar(KEEP)
        .bind(space)
        .bind(file.id.as_bytes().as_slice())
        .bind(to_integer(file.size))
        .bind(stage.number())
        .bind(writer.as_slice())
        .bind(is_kept)
        .fetch_all(&mut *transaction)
        .await
        .map_err(store_error)?;
    let counted = before.map_or(0, |it| counted_bytes(file, it.stage, it.part_bytes));
    let bytes = counted_bytes(file, stage, 0) - counted - others.iter().sum::<i64>();
    move_counters(&mut transaction, space, bytes).await?;
    transaction.commit().await?;
    Ok(is_kept)
}

const KEPT: &str = "SELECT f.id, f.size, f.writer
    FROM spaces s JOIN files f ON f.space = s.space AND f.id = $2 AND f.stage = 1
    WHERE s.id = $1 AND s.carried";

pub(in crate::postgres) async fn kept(
    pool: &Pool,
    space: &ContentId,
    id: &FileId,
) -> Result<Option<StoredFile>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Option<KeptColumns> = sqlx::query_as(KEPT)
        .bind(space.digest().as_slice())
        .bind(id.as_bytes().as_slice())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.as_ref().map(kept_file).transpose()
}

const KEPT_FILES: &str = "SELECT f.id, f.size, f.writer
    FROM spaces s CROSS JOIN LATERAL (
        SELECT id, size, writer FROM files
        WHERE space = s.space AND id > $2 AND stage = 1 ORDER BY id LIMIT $3
    ) f
    WHERE s.id = $1 AND s.carried ORDER BY f.id";

pub(in crate::postgres) async fn kept_files(
    pool: &Pool,
    space: &ContentId,
    after: Option<FileId>,
    limit: usize,
) -> Result<Vec<StoredFile>, StoreError> {
    // No id is empty, and all sort after it.
    let after = after.map_or_else(Vec::new, |id| id.as_bytes().to_vec());
    let mut connection = pool.get().await?;
    let rows: Vec<KeptColumns> = sqlx::query_as(KEPT_FILES)
        .bind(space.digest().as_slice())
        .bind(after)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    rows.iter().map(kept_file).collect()
}

pub(in crate::postgres) async fn lose(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    id: &FileId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let lost: Vec<KeptColumns> = sqlx::query_as(
        "UPDATE files SET stage = 4, since = 0, whole = false
         WHERE space = $1 AND id = $2 AND stage = 1 RETURNING id, size, writer",
    )
    .bind(space)
    .bind(id.as_bytes().as_slice())
    .fetch_all(&mut *transaction)
    .await
    .map_err(store_error)?;
    let mut bytes = 0;
    for row in &lost {
        bytes -= counted_bytes(&kept_file(row)?.named, Stage::Stored, 0);
    }
    move_counters(&mut transaction, space, bytes).await?;
    transaction.commit().await
}
