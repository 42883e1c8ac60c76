//! Spaces that are known from the bucket and are yet to be read back from it.

use hosting::pass::pass_key;
use minca_record::content_id::ContentId;
use sqlx::SqlitePool;

use super::arrays::ids_json;
use super::error::store_error;
use super::holding::settle;
use super::lease::{begin_fenced, begin_for_space};
use super::spaces::of_shard;
use crate::codec::to_integer;
use crate::{BackedUpSpace, Lease, Shard, StoreError};

pub(super) async fn carry_lost(
    writer: &SqlitePool,
    lease: &Lease,
    spaces: &[BackedUpSpace],
    also_held: bool,
) -> Result<u64, StoreError> {
    let mut transaction = begin_fenced(writer, lease).await?;
    let mut written = 0;
    for lost in spaces {
        let row = sqlx::query(
            "INSERT INTO spaces
                 (id, shard, carried, by_operator, is_unexplained, pass_key, constitution,
                  read_key, revision, listed, to_restore, proven)
             VALUES (?1, ?2, 1, ?8, NOT ?8, ?9, ?3, ?4, ?5, ?5, ?6, unixepoch())
             ON CONFLICT (id) DO UPDATE SET to_restore = excluded.to_restore
             WHERE ?7 AND carried = 1",
        )
        .bind(lost.space.space.digest().as_slice())
        .bind(lease.shard.0)
        .bind(lost.space.constitution.as_slice())
        .bind(lost.space.read_key.map(|key| key.to_string()))
        .bind(to_integer(lost.revision))
        .bind(to_integer(lost.last_written_at))
        .bind(also_held)
        .bind(lost.by_operator)
        .bind(pass_key(&lost.space.space))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
        written += row.rows_affected();
        if also_held {
            // What a segment had the last time may not be there any more.
            sqlx::query(
                "UPDATE to_segment SET in_bucket = 0
                 WHERE in_bucket = 1 AND space = (SELECT space FROM spaces WHERE id = ?1)",
            )
            .bind(lost.space.space.digest().as_slice())
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
        }
    }
    // Others may ask for some of them already, or they are suspended.
    let ids: Vec<ContentId> = spaces.iter().map(|lost| lost.space.space).collect();
    settle(&mut transaction, &ids).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(written)
}

/// Off an index of those there are: none, in ordinary times.
pub(super) const SPACES_TO_RESTORE: &str = "SELECT id FROM spaces
    WHERE shard = ?1 AND carried = 1 AND to_restore IS NOT NULL
    ORDER BY to_restore DESC, space DESC LIMIT ?2";

pub(super) async fn spaces_to_restore(
    readers: &SqlitePool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    of_shard(readers, SPACES_TO_RESTORE, shard, limit).await
}

pub(super) async fn note_dropped_bodies(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    versions: &[ContentId],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    sqlx::query(
        "INSERT INTO dropped_bodies (space, version, since)
         SELECT ?1, v.no, CAST(unixepoch('subsec') * 1000 AS INTEGER)
         FROM json_each(?2) AS lost
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(lost.value)
         WHERE true
         ON CONFLICT (space, version) DO NOTHING",
    )
    .bind(space)
    .bind(ids_json(versions))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await.map_err(store_error)
}

pub(super) async fn mark_restored(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    // What earlier terms left in the bucket is to be looked through, and files whose bytes nobody
    // has checked yet: that is due at once after a week.
    sqlx::query(
        "UPDATE spaces SET to_restore = NULL,
             to_segment_since = (
                 SELECT since FROM to_segment WHERE space = ?1 ORDER BY version LIMIT 1
             ),
             to_compact_since = CAST(unixepoch('subsec') * 1000 AS INTEGER),
             proven = CASE WHEN file_bytes > 0 THEN min(proven, unixepoch() - 604800)
                 ELSE proven END
         WHERE space = ?1",
    )
    .bind(space)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await.map_err(store_error)
}
