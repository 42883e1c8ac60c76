//! Files that are whole in the bucket.

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use sqlx::{SqliteConnection, SqlitePool};

use super::super::error::store_error;
use super::super::lease::begin_for_space;
use super::{forget_parts, move_counters, putting};
use crate::codec::{KeptColumns, kept_file, to_integer, to_limit};
use crate::files::{Stage, counted_bytes};
use crate::{Lease, StoreError, StoredFile};

pub(in crate::sqlite) async fn keep(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    file: &FileRef,
    store_writer: [u8; 16],
) -> Result<bool, StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    let before = putting(&mut transaction, space, file).await?;
    let stage = match &before {
        Some(before) if before.stage == Stage::Stored => return Ok(true),
        Some(before) => before.stage.after_upload(),
        None => Stage::Dropped,
    };
    // Where there is a row, it has the number of names.
    sqlx::query(
        "INSERT INTO files (space, id, size, names, stage, since, whole, writer)
         VALUES (?1, ?2, ?3, 0, ?4, unixepoch(), 1, ?5)
         ON CONFLICT (space, id, size) DO UPDATE SET
             stage = excluded.stage,
             since = CASE WHEN files.stage = excluded.stage THEN files.since
                 ELSE excluded.since END,
             whole = 1, writer = excluded.writer, upload = NULL, part_bytes = 0",
    )
    .bind(space)
    .bind(file.id.as_bytes().as_slice())
    .bind(to_integer(file.size))
    .bind(stage.number())
    .bind(store_writer.as_slice())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    forget_parts(&mut transaction, space, file).await?;
    let is_kept = stage == Stage::Stored;
    let counted = before.map_or(0, |it| counted_bytes(file, it.stage, it.part_bytes));
    let mut bytes = counted_bytes(file, stage, 0) - counted;
    if is_kept {
        bytes -= want_no_other_size(&mut transaction, space, file).await?;
    }
    move_counters(&mut transaction, space, bytes, 0).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(is_kept)
}

/// An id has one size, so that with another there is no file to fetch. What such counted for.
async fn want_no_other_size(
    connection: &mut SqliteConnection,
    space: i64,
    file: &FileRef,
) -> Result<i64, StoreError> {
    let others: Vec<i64> = sqlx::query_scalar(
        "UPDATE files SET stage = 2, since = unixepoch()
         WHERE space = ?1 AND id = ?2 AND size <> ?3 AND stage = 0 RETURNING part_bytes",
    )
    .bind(space)
    .bind(file.id.as_bytes().as_slice())
    .bind(to_integer(file.size))
    .fetch_all(connection)
    .await
    .map_err(store_error)?;
    Ok(others.iter().sum())
}

pub(in crate::sqlite) const KEPT: &str = "SELECT f.id, f.size, f.writer
    FROM spaces s CROSS JOIN files f INDEXED BY files_kept
        ON f.space = s.space AND f.id = ?2 AND f.stage = 1
    WHERE s.id = ?1 AND s.carried = 1";

pub(in crate::sqlite) async fn kept(
    readers: &SqlitePool,
    space: &ContentId,
    id: &FileId,
) -> Result<Option<StoredFile>, StoreError> {
    let found: Option<KeptColumns> = sqlx::query_as(KEPT)
        .bind(space.digest().as_slice())
        .bind(id.as_bytes().as_slice())
        .fetch_optional(readers)
        .await
        .map_err(store_error)?;
    found.as_ref().map(kept_file).transpose()
}

pub(in crate::sqlite) const KEPT_FILES: &str = "SELECT f.id, f.size, f.writer
    FROM spaces s CROSS JOIN files f INDEXED BY files_kept
        ON f.space = s.space AND f.id > ?2 AND f.stage = 1
    WHERE s.id = ?1 AND s.carried = 1 ORDER BY f.id LIMIT ?3";

pub(in crate::sqlite) async fn kept_files(
    readers: &SqlitePool,
    space: &ContentId,
    after: Option<FileId>,
    limit: usize,
) -> Result<Vec<StoredFile>, StoreError> {
    // No id is empty, and all sort after it.
    let after = after.map_or_else(Vec::new, |id| id.as_bytes().to_vec());
    let rows: Vec<KeptColumns> = sqlx::query_as(KEPT_FILES)
        .bind(space.digest().as_slice())
        .bind(after)
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    rows.iter().map(kept_file).collect()
}

pub(in crate::sqlite) async fn lose(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    id: &FileId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    let lost: Vec<KeptColumns> = sqlx::query_as(
        "UPDATE files SET stage = 4, since = 0, whole = 0
         WHERE space = ?1 AND id = ?2 AND stage = 1 RETURNING id, size, writer",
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
    move_counters(&mut transaction, space, bytes, 0).await?;
    transaction.commit().await.map_err(store_error)
}
