//! What a space is held against, and what mends it.

use std::time::Duration;

use minca_record::content_id::ContentId;
use sqlx::Row;

use super::error::store_error;
use super::holding::settle;
use super::lease::{begin_for_space, to_number};
use super::pool::Pool;
use super::read::digests;
use crate::codec::{count, id, to_limit};
use crate::proving::id_set_aside;
use crate::{Lease, Shard, SpaceCounters, StoreError};

/// The space's own row, and the versions that wait.
const TALLY: &str = "SELECT bytes, versions, NULL::bytea FROM spaces WHERE id = $1 AND carried
    UNION ALL
    SELECT NULL, NULL, v.id FROM spaces s
    JOIN to_segment t ON t.space = s.space
    JOIN versions v ON v.space = t.space AND v.no = t.version
    WHERE s.id = $1 AND s.carried";

pub(super) async fn tally(
    pool: &Pool,
    space: &ContentId,
) -> Result<Option<SpaceCounters>, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query(TALLY)
        .bind(space.digest().as_slice())
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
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
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    versions: &[ContentId],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    sqlx::query(
        "WITH lost AS MATERIALIZED (
             SELECT v.space, v.no FROM unnest($1::bigint[], $2::bytea[]) AS asked (space, id)
             JOIN versions v ON v.space = asked.space AND v.id = asked.id
         )
         INSERT INTO to_segment (space, version, since)
         SELECT space, no, clock_timestamp() FROM lost
         ON CONFLICT (space, version) DO NOTHING",
    )
    .bind(vec![space; versions.len()])
    .bind(digests(versions))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "UPDATE spaces SET to_segment_since = (
             SELECT since FROM to_segment WHERE space = $1 ORDER BY version LIMIT 1
         ) WHERE space = $1",
    )
    .bind(space)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}

/// What is there belongs to the space's number, so that only its row changes.
pub(super) async fn set_aside(
    pool: &Pool,
    shards: u32,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, number) = begin_for_space(pool, lease, space).await?;
    sqlx::query(
        "UPDATE spaces SET id = $2, aside_of = id, carried = false, listed = revision
         WHERE space = $1",
    )
    .bind(number)
    .bind(id_set_aside(space, number).digest().as_slice())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "WITH anew AS (
             INSERT INTO spaces (id, shard, carried, by_operator, is_unexplained, is_carry_space, takes,
                 keep_until, read_key, pass_key, revision, to_restore)
             SELECT $2, shard, true, by_operator, is_unexplained, is_carry_space, takes,
                 keep_until, read_key, pass_key, revision, extract(epoch FROM now())::bigint
             FROM spaces WHERE space = $1
             RETURNING space
         )
         INSERT INTO constitutions (space, bytes)
         SELECT anew.space, c.bytes FROM anew CROSS JOIN constitutions c WHERE c.space = $1",
    )
    .bind(number)
    .bind(space.digest().as_slice())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    // Nobody asks for what is set aside.
    sqlx::query(
        "UPDATE spaces SET by_operator = false, is_unexplained = false, is_carry_space = false,
             delete_at = NULL
         WHERE space = $1",
    )
    .bind(number)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    // It may be that nobody does for the space either, since a moment ago.
    settle(&mut transaction, shards, &[*space], &[*space].into()).await?;
    transaction.commit().await
}

/// Off an index, by when they were proven.
const SPACES_TO_PROVE: &str = "SELECT id,
        greatest(extract(epoch FROM clock_timestamp() - proven), 0)::bigint
    FROM spaces
    WHERE shard = $1 AND carried AND to_restore IS NULL
    ORDER BY proven, space LIMIT $2";

pub(super) async fn spaces_to_prove(
    pool: &Pool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<(ContentId, Duration)>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<(Vec<u8>, i64)> = sqlx::query_as(SPACES_TO_PROVE)
        .bind(to_number(shard)?)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    let rows = rows.iter();
    rows.map(|(space, ago)| Ok((id(space)?, Duration::from_secs(count(*ago)?))))
        .collect()
}

/// What was set aside of a space that is whole, unless it has more than that.
const DELETE_SET_ASIDE: &str = "UPDATE spaces SET deleting_since = clock_timestamp()
    WHERE aside_of = $1 AND deleting_since IS NULL AND versions <= (
        SELECT versions FROM spaces WHERE id = $1 AND carried AND to_restore IS NULL
    )";

pub(super) async fn mark_proven(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    is_whole: bool,
) -> Result<(), StoreError> {
    let (mut transaction, number) = begin_for_space(pool, lease, space).await?;
    sqlx::query("UPDATE spaces SET proven = clock_timestamp() WHERE space = $1")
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
    transaction.commit().await
}
