//! Which spaces' records the bucket is to have anew (08 §14.1).

use minca_record::content_id::ContentId;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row, SqlitePool};

use super::error::store_error;
use super::lease::begin_for_space;
use super::spaces::carried_space;
use crate::codec::{to_integer, to_limit};
use crate::{Lease, PendingMetadata, Shard, StoreError};

macro_rules! select_rows {
    ($filter:literal) => {
        concat!("SELECT id, constitution, read_key, revision, bytes, versions, file_bytes, by_operator,
                carried OR deleting_since IS NULL AND (by_operator OR is_carry_space
                    OR EXISTS (SELECT 1 FROM passes p WHERE p.space = spaces.id AND p.waits = 0))
            FROM spaces ", $filter)
    };
}

/// Off an index of those there are: none, in ordinary times.
pub(super) const SPACES_TO_LIST: &str =
    select_rows!("WHERE shard = ?1 AND listed <> revision ORDER BY space LIMIT ?2");

pub(super) async fn spaces_to_list(
    readers: &SqlitePool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<PendingMetadata>, StoreError> {
    let rows = sqlx::query(SPACES_TO_LIST)
        .bind(shard.0)
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    rows.iter().map(unlisted_space).collect()
}

pub(super) async fn unlisted(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Option<PendingMetadata>, StoreError> {
    let row = sqlx::query(select_rows!("WHERE id = ?1 AND listed <> revision"))
        .bind(space.digest().as_slice())
        .fetch_optional(readers)
        .await
        .map_err(store_error)?;
    row.as_ref().map(unlisted_space).transpose()
}

fn unlisted_space(row: &SqliteRow) -> Result<PendingMetadata, StoreError> {
    Ok(PendingMetadata {
        row: carried_space(row)?,
        is_referenced: row.try_get(8).map_err(store_error)?,
    })
}

pub(super) async fn mark_listed(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    revision: u64,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    sqlx::query("UPDATE spaces SET listed = ?2 WHERE space = ?1")
        .bind(space)
        .bind(to_integer(revision))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    transaction.commit().await.map_err(store_error)
}
