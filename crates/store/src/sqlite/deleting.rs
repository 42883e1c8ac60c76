//! Deleting everything of a space that is held no more.

use minca_record::content_id::ContentId;
use sqlx::{AssertSqlSafe, SqlitePool};

use super::error::store_error;
use super::holding::settle;
use super::lease::{begin_for_space, begin_removing};
use super::spaces::of_shard;
use crate::{Lease, Shard, StoreError};

/// Rows deleted in one transaction, about.
const AT_ONCE: i64 = 5_000;

/// Tables of what a space has, and a column by which some of its rows are taken at a time.
/// Those that name others come first.
const TABLES: [(&str, &str); 17] = [
    ("to_segment", "version"),
    ("dropped_bodies", "version"),
    ("file_names", "version"),
    ("withheld", "version"),
    ("waiting", "id"),
    ("file_parts", "part"),
    ("files", "id"),
    ("records", "key"),
    ("versions", "no"),
    ("removed_versions", "id"),
    ("runs", "first"),
    ("notes", "note"),
    ("accounts", "account"),
    ("collections", "collection"),
    ("segments", "counter"),
    ("replaced_segments", "counter"),
    ("store_writers", "term"),
];

pub(super) async fn begin_deleting(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let (mut transaction, _) = begin_for_space(writer, lease, space).await?;
    let is_marked = mark(&mut transaction, space).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(is_marked)
}

/// Marks a space for deletion. False if it is unknown or hosted.
pub(super) async fn mark(
    connection: &mut sqlx::SqliteConnection,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let begun = sqlx::query(
        "UPDATE spaces SET delete_at = NULL,
             deleting_since = coalesce(deleting_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
         WHERE id = ?1 AND carried = 0 AND by_operator = 0",
    )
    .bind(space.digest().as_slice())
    .execute(connection)
    .await
    .map_err(store_error)?;
    Ok(begun.rows_affected() == 1)
}

/// Off an index of those there are.
pub(super) const SPACES_TO_DELETE: &str = "SELECT id FROM spaces
    WHERE shard = ?1 AND deleting_since IS NOT NULL
    ORDER BY deleting_since, space LIMIT ?2";

pub(super) async fn spaces_to_delete(
    readers: &SqlitePool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    of_shard(readers, SPACES_TO_DELETE, shard, limit).await
}

pub(super) async fn delete_some(
    writer: &SqlitePool,
    remover: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let (mut removing, space) = begin_removing(writer, remover, lease, space).await?;
    let mut left = AT_ONCE;
    for (table, column) in TABLES {
        // Names of ours only.
        let statement = format!(
            "DELETE FROM {table} WHERE space = ?1 AND {column} IN (
                 SELECT {column} FROM {table} WHERE space = ?1 LIMIT ?2
             ) AND EXISTS (SELECT 1 FROM spaces WHERE space = ?1 AND deleting_since IS NOT NULL)"
        );
        let deleted = sqlx::query(AssertSqlSafe(statement))
            .bind(space)
            .bind(left)
            .execute(&mut *removing.transaction)
            .await
            .map_err(store_error)?;
        left -= i64::try_from(deleted.rows_affected()).unwrap_or(AT_ONCE);
        if left <= 0 {
            break;
        }
    }
    removing.transaction.commit().await.map_err(store_error)?;
    Ok(left == AT_ONCE)
}

pub(super) async fn end_deleting(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, number) = begin_for_space(writer, lease, space).await?;
    sqlx::query("DELETE FROM spaces WHERE space = ?1 AND deleting_since IS NOT NULL")
        .bind(number)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    sqlx::query("DELETE FROM changed_passes WHERE carry = ?1")
        .bind(space.digest().as_slice())
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    // Whoever asked for it meanwhile has it held now, with nothing in it.
    settle(&mut transaction, &[*space]).await?;
    transaction.commit().await.map_err(store_error)
}
