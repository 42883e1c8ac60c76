//! Files to be fetched, and where the putting of each got to.

use engine::rows::{PendingFile, PendingFiles, part_bytes};
use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use sqlx::Row;

use super::super::error::store_error;
use super::super::lease::begin_for_space;
use super::super::pool::Pool;
use super::{move_counters, putting};
use crate::codec::{
    UploadColumns, before_file, count, file_upload, named_file, part, to_integer, to_limit,
};
use crate::files::Stage;
use crate::{FileUpload, Lease, StoreError};

/// The space's row, with a file to be fetched for as long as there are any.
const TO_FETCH: &str = "SELECT s.file_bytes, f.id, f.size, f.since, ARRAY(
        SELECT p.part FROM file_parts p
        WHERE p.space = s.space AND p.id = f.id AND p.size = f.size ORDER BY p.part
    )
    FROM spaces s
    LEFT JOIN LATERAL (
        SELECT id, size, since FROM files
        WHERE space = s.space AND stage = 0 AND (since, id, size) < ($2, $3, $4)
        ORDER BY since DESC, id DESC, size DESC LIMIT $5
    ) f ON true
    WHERE s.id = $1 AND s.carried
    ORDER BY f.since DESC, f.id DESC, f.size DESC";

pub(in crate::postgres) async fn to_fetch(
    pool: &Pool,
    space: &ContentId,
    after: Option<&PendingFile>,
    limit: usize,
) -> Result<PendingFiles, StoreError> {
    let (since, id, size) = before_file(after);
    let mut connection = pool.get().await?;
    let rows = sqlx::query(TO_FETCH)
        .bind(space.digest().as_slice())
        .bind(since)
        .bind(id)
        .bind(size)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    let mut found = PendingFiles::default();
    for row in &rows {
        found.stored_bytes = count(row.try_get(0).map_err(store_error)?)?;
        let Some(id) = row.try_get::<Option<&[u8]>, _>(1).map_err(store_error)? else {
            continue;
        };
        let parts: Vec<i32> = row.try_get(4).map_err(store_error)?;
        let parts = parts.into_iter().map(|index| part(index.into()));
        found.files.push(PendingFile {
            named: named_file(id, row.try_get(2).map_err(store_error)?)?,
            wanted_since: count(row.try_get(3).map_err(store_error)?)?,
            stored_parts: parts.collect::<Result<_, _>>()?,
        });
    }
    Ok(found)
}

/// A row for each part, or one without any. The file is found by its whole key first, and only
/// then looked at.
const UPLOAD: &str = "WITH found AS MATERIALIZED (
        SELECT f.space, f.id, f.size, f.stage, f.writer, f.upload
        FROM spaces s JOIN files f ON f.space = s.space AND f.id = $2 AND f.size = $3
        WHERE s.id = $1
    )
    SELECT f.writer, f.upload, p.part::bigint, p.tag
    FROM found f LEFT JOIN file_parts p ON p.space = f.space AND p.id = f.id AND p.size = f.size
    WHERE f.stage = 0 AND f.writer IS NOT NULL";

pub(in crate::postgres) async fn upload(
    pool: &Pool,
    space: &ContentId,
    file: &FileRef,
) -> Result<Option<FileUpload>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<UploadColumns> = sqlx::query_as(UPLOAD)
        .bind(space.digest().as_slice())
        .bind(file.id.as_bytes().as_slice())
        .bind(to_integer(file.size))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    file_upload(rows)
}

pub(in crate::postgres) async fn begin(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    file: &FileRef,
    writer: [u8; 16],
    upload: Option<&str>,
) -> Result<bool, StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let found = putting(&mut transaction, space, file).await?;
    let Some(found) = found.filter(|found| found.stage == Stage::ToFetch) else {
        transaction.roll_back().await?;
        return Ok(false);
    };
    sqlx::query(
        "WITH parts AS (
             DELETE FROM file_parts WHERE space = $1 AND id = $2 AND size = $3
         )
         UPDATE files SET writer = $4, upload = $5, part_bytes = 0
         WHERE space = $1 AND id = $2 AND size = $3",
    )
    .bind(space)
    .bind(file.id.as_bytes().as_slice())
    .bind(to_integer(file.size))
    .bind(writer.as_slice())
    .bind(upload)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    if found.part_bytes > 0 {
        move_counters(&mut transaction, space, -found.part_bytes).await?;
    }
    transaction.commit().await?;
    Ok(true)
}

const INSERT_PART: &str = "INSERT INTO file_parts (space, id, size, part, tag)
    VALUES ($1, $2, $3, $4, $5) ON CONFLICT (space, id, size, part) DO NOTHING";

/// One that was put again.
const CHANGE_PART: &str = "UPDATE file_parts SET tag = $5
    WHERE space = $1 AND id = $2 AND size = $3 AND part = $4";

pub(in crate::postgres) async fn note_part(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    file: &FileRef,
    upload: &str,
    (index, tag): (u32, &str),
) -> Result<bool, StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let found = putting(&mut transaction, space, file).await?;
    let found = found
        .filter(|found| found.stage == Stage::ToFetch && found.upload.as_deref() == Some(upload));
    if found.is_none() {
        transaction.roll_back().await?;
        return Ok(false);
    }
    let note = |statement| {
        sqlx::query(statement)
            .bind(space)
            .bind(file.id.as_bytes().as_slice())
            .bind(to_integer(file.size))
            .bind(i32::try_from(index).unwrap_or(i32::MAX))
            .bind(tag)
    };
    let inserted = note(INSERT_PART).execute(&mut *transaction).await;
    if inserted.map_err(store_error)?.rows_affected() == 0 {
        let changed = note(CHANGE_PART).execute(&mut *transaction).await;
        changed.map_err(store_error)?;
    } else {
        let bytes = to_integer(part_bytes(file, index));
        sqlx::query(
            "UPDATE files SET part_bytes = part_bytes + $4
             WHERE space = $1 AND id = $2 AND size = $3",
        )
        .bind(space)
        .bind(file.id.as_bytes().as_slice())
        .bind(to_integer(file.size))
        .bind(bytes)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
        move_counters(&mut transaction, space, bytes).await?;
    }
    transaction.commit().await?;
    Ok(true)
}
