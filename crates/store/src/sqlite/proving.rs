//! What a space is held against, and what mends it.

use std::time::Duration;

use minca_record::content_id::ContentId;
use sqlx::{Row, SqlitePool};

use super::arrays::ids_json;
use super::error::store_error;
use super::holding::settle;
use super::lease::begin_for_space;
use crate::codec::{count, id, to_limit};
use crate::proving::id_set_aside;
use crate::{Lease, Shard, SpaceCounters, StoreError};

/// The space's own row first, then the versions that wait.
pub(super) const TALLY: &str =
    "SELECT bytes, versions, NULL FROM spaces WHERE id = ?1 AND carried = 1
    UNION ALL
    SELECT NULL, NULL, v.id FROM spaces s
    CROSS JOIN to_segment t ON t.space = s.space
    CROSS JOIN versions v ON v.no = t.version
    WHERE s.id = ?1 AND s.carried = 1";

pub(super) async fn tally(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Option<SpaceCounters>, StoreError> {
    let rows = sqlx::query(TALLY)
        .bind(space.digest().as_slice())
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    if rows.is_empty() {
        return Ok(None);
    }
    let mut tally = SpaceCounters::default();
    for row in &rows {
        match row.try_get::<Option<&[u8]>, _>(2).map_err(store_error)? {
            Some(waits) => tally.unflushed.push(id(waits)?),
            None => {
                tally.bytes = count(row.try_get(0).map_err(store_error)?)?;
                tally.versions = count(row.try_get(1).map_err(store_error)?)?;
            }
        }
    }
    Ok(Some(tally))
}

pub(super) async fn segment_again(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    versions: &[ContentId],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    sqlx::query(
        "INSERT INTO to_segment (space, version, since)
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
    sqlx::query(
        "UPDATE spaces SET to_segment_since = (
             SELECT since FROM to_segment WHERE space = ?1 ORDER BY version LIMIT 1
         ) WHERE space = ?1",
    )
    .bind(space)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await.map_err(store_error)
}

/// What is there belongs to the space's number, so that only its row changes. Deleting
/// versions by the thousand would have each looked for in every table that may name it.
pub(super) async fn set_aside(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, number) = begin_for_space(writer, lease, space).await?;
    sqlx::query(
        "UPDATE spaces SET id = ?2, aside_of = id, carried = 0, listed = revision WHERE space = ?1",
    )
    .bind(number)
    .bind(id_set_aside(space, number).digest().as_slice())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "INSERT INTO spaces
             (id, shard, carried, by_operator, is_unexplained, is_carry_space, takes, keep_until,
              constitution, read_key, pass_key, revision, to_restore, proven)
         SELECT ?2, shard, 1, by_operator, is_unexplained, is_carry_space, takes, keep_until,
             constitution, read_key, pass_key, revision, unixepoch(), unixepoch()
         FROM spaces WHERE space = ?1",
    )
    .bind(number)
    .bind(space.digest().as_slice())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    // Nobody asks for what is set aside.
    sqlx::query(
        "UPDATE spaces SET by_operator = 0, is_unexplained = 0, is_carry_space = 0, delete_at = NULL
         WHERE space = ?1",
    )
    .bind(number)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    // It may be that nobody does for the space either, since a moment ago.
    settle(&mut transaction, &[*space]).await?;
    transaction.commit().await.map_err(store_error)
}

/// Off an index, by when they were proven.
pub(super) const SPACES_TO_PROVE: &str = "SELECT id, max(unixepoch() - proven, 0) FROM spaces
    WHERE shard = ?1 AND carried = 1 AND to_restore IS NULL
    ORDER BY proven, space LIMIT ?2";

pub(super) async fn spaces_to_prove(
    readers: &SqlitePool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<(ContentId, Duration)>, StoreError> {
    let rows: Vec<(Vec<u8>, i64)> = sqlx::query_as(SPACES_TO_PROVE)
        .bind(shard.0)
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let rows = rows.iter();
    rows.map(|(space, ago)| Ok((id(space)?, Duration::from_secs(count(*ago)?))))
        .collect()
}

/// What was set aside of a space that is whole, unless it has more than that.
pub(super) const DELETE_SET_ASIDE: &str = "UPDATE spaces
    SET deleting_since = CAST(unixepoch('subsec') * 1000 AS INTEGER)
    WHERE aside_of = ?1 AND deleting_since IS NULL AND versions <= (
        SELECT versions FROM spaces WHERE id = ?1 AND carried = 1 AND to_restore IS NULL
    )";

pub(super) async fn mark_proven(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    is_whole: bool,
) -> Result<(), StoreError> {
    let (mut transaction, number) = begin_for_space(writer, lease, space).await?;
    sqlx::query("UPDATE spaces SET proven = unixepoch() WHERE space = ?1")
        .bind(number)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    if is_whole {
        sqlx::query(DELETE_SET_ASIDE)
            .bind(space.digest().as_slice())
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
    }
    transaction.commit().await.map_err(store_error)
}
