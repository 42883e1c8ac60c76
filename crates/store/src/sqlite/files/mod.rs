//! Files that versions kept whole name: being put in the bucket, kept there, deleted from it.

pub(super) mod deleting;
pub(super) mod keeping;
pub(super) mod putting;
pub(super) mod withheld;

use minca_record::files::FileRef;
use sqlx::SqliteConnection;

use super::error::store_error;
use crate::StoreError;
use crate::codec::to_integer;
use crate::files::Stage;

pub(super) use deleting::{begin_deleting, end_deleting, spaces_with_dropped_files};
pub(super) use keeping::{keep, kept, kept_files, lose};
pub(super) use putting::{begin, note_part, to_fetch, upload};
pub(super) use withheld::withheld;

/// How far a file is that there is a row of.
struct Putting {
    stage: Stage,
    /// The upload by which it is being put.
    upload: Option<String>,
    /// Bytes of its parts that are in the bucket.
    part_bytes: i64,
}

async fn putting(
    connection: &mut SqliteConnection,
    space: i64,
    file: &FileRef,
) -> Result<Option<Putting>, StoreError> {
    let found: Option<(i64, Option<String>, i64)> = sqlx::query_as(
        "SELECT stage, upload, part_bytes FROM files WHERE space = ?1 AND id = ?2 AND size = ?3",
    )
    .bind(space)
    .bind(file.id.as_bytes().as_slice())
    .bind(to_integer(file.size))
    .fetch_optional(connection)
    .await
    .map_err(store_error)?;
    let Some((stage, upload, part_bytes)) = found else {
        return Ok(None);
    };
    Ok(Some(Putting {
        stage: Stage::decode(stage)?,
        upload,
        part_bytes,
    }))
}

/// Forgets which parts of a file are in the bucket.
async fn forget_parts(
    connection: &mut SqliteConnection,
    space: i64,
    file: &FileRef,
) -> Result<(), StoreError> {
    sqlx::query("DELETE FROM file_parts WHERE space = ?1 AND id = ?2 AND size = ?3")
        .bind(space)
        .bind(file.id.as_bytes().as_slice())
        .bind(to_integer(file.size))
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// Adds to the bytes of a space's files and to how many names they have, and notes since when
/// one is to be deleted, and one to be fetched.
pub(super) async fn move_counters(
    connection: &mut SqliteConnection,
    space: i64,
    bytes: i64,
    names: i64,
) -> Result<(), StoreError> {
    sqlx::query(
        "UPDATE spaces SET
             file_bytes = file_bytes + ?2,
             file_names = file_names + ?3,
             files_to_delete_since = (
                 SELECT since FROM files WHERE space = ?1 AND stage >= 3 ORDER BY since LIMIT 1
             ),
             files_to_fetch_since = (
                 SELECT since FROM files WHERE space = ?1 AND stage = 0 ORDER BY since LIMIT 1
             )
         WHERE space = ?1",
    )
    .bind(space)
    .bind(bytes)
    .bind(names)
    .execute(connection)
    .await
    .map_err(store_error)?;
    Ok(())
}
