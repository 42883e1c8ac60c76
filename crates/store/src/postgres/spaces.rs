//! Which spaces the hosts hold.

use minca_record::content_id::ContentId;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};

use super::control::enqueue;
use super::error::store_error;
use super::holding::settle;
use super::lease::{begin_fenced, begin_fenced_for_reasons, to_number};
use super::pool::Pool;
use super::shard_of;
use crate::codec::{count, did, door_of, id, to_limit};
use crate::{ChangeKind, HostedSpace, Lease, NewSpace, ReadPolicy, Shard, StoreError};

/// Writes a space's row where it is new or changes. The constitution is what the id is
/// the id of, so one that is there is the same one. A revision begins with the time: a
/// database that was lost may have had a row of the space, whose record in the bucket is to be
/// an older one. Where the space was held for subscriptions, and has versions, its history says the
/// read key, or will.
const CARRY: &str = "WITH written AS (
        INSERT INTO spaces AS s (id, shard, carried, by_operator, read_key, revision)
        VALUES ($1, $2, true, true, $3, extract(epoch FROM now())::bigint)
        ON CONFLICT (id) DO UPDATE SET
            carried = true, by_operator = true, revision = s.revision + 1,
            read_key = CASE WHEN s.carried AND NOT s.by_operator AND s.versions > 0
                THEN s.read_key ELSE excluded.read_key END
        WHERE s.deleting_since IS NULL
            AND (NOT s.by_operator OR s.read_key IS DISTINCT FROM excluded.read_key)
        RETURNING s.space
    )
    INSERT INTO constitutions (space, bytes) SELECT space, $4 FROM written
    ON CONFLICT (space) DO NOTHING";

/// One space.
const HELD: &str = "SELECT s.id, c.bytes, s.read_key, s.revision, s.bytes, s.versions,
        s.file_bytes, s.by_operator
    FROM spaces s JOIN constitutions c USING (space) WHERE s.id = $1";

pub(super) async fn carry(
    pool: &Pool,
    shards: u32,
    lease: &Lease,
    space: &NewSpace,
) -> Result<HostedSpace, StoreError> {
    if lease.shard != shard_of(&space.space, shards) {
        return Err(StoreError::Fenced);
    }
    let spaces = std::slice::from_ref(&space.space);
    let (mut transaction, _) = begin_fenced_for_reasons(pool, lease, spaces).await?;
    let carried = add(&mut transaction, shards, space).await?;
    transaction.commit().await?;
    Ok(carried)
}

/// Adds the operator's reference to a space, or changes its read key.
pub(super) async fn add(
    connection: &mut PgConnection,
    shards: u32,
    space: &NewSpace,
) -> Result<HostedSpace, StoreError> {
    let spaces = std::slice::from_ref(&space.space);
    sqlx::query(CARRY)
        .bind(space.space.digest().as_slice())
        .bind(to_number(shard_of(&space.space, shards))?)
        .bind(space.read_key.map(|key| key.to_string()))
        .bind(space.constitution.as_slice())
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let deleting = sqlx::query("SELECT FROM spaces WHERE id = $1 AND deleting_since IS NOT NULL")
        .bind(space.space.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    if deleting.is_some() {
        return Err(StoreError::Deleting);
    }
    // Its row is there by now, and locked.
    settle(
        connection,
        shards,
        spaces,
        &spaces.iter().copied().collect(),
    )
    .await?;
    let row = sqlx::query(HELD)
        .bind(space.space.digest().as_slice())
        .fetch_one(&mut *connection)
        .await
        .map_err(store_error)?;
    enqueue(connection, &[space.space], ChangeKind::ReadKey).await?;
    carried_space(&row)
}

/// What is stored stays, until others who ask for the space do so no more and say for how long.
const STOP_CARRYING: &str = "UPDATE spaces s SET
        carried = false, by_operator = false, revision = revision + 1,
        keep_until = NULL
    WHERE id = $1 AND by_operator";

pub(super) async fn stop_carrying(
    pool: &Pool,
    shards: u32,
    lease: &Lease,
    space: &ContentId,
) -> Result<bool, StoreError> {
    if lease.shard != shard_of(space, shards) {
        return Err(StoreError::Fenced);
    }
    let spaces = std::slice::from_ref(space);
    let (mut transaction, _) = begin_fenced(pool, lease, spaces).await?;
    let is_removed = remove(&mut transaction, shards, space).await?;
    transaction.commit().await?;
    Ok(is_removed)
}

/// Removes the operator's reference to a space. Returns whether there was one.
pub(super) async fn remove(
    connection: &mut PgConnection,
    shards: u32,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let query = sqlx::query(STOP_CARRYING).bind(space.digest().as_slice());
    let removed = query.execute(&mut *connection).await.map_err(store_error)?;
    if removed.rows_affected() == 0 {
        return Ok(false);
    }
    settle(connection, shards, &[*space], &[*space].into()).await?;
    enqueue(connection, &[*space], ChangeKind::Hosting).await?;
    Ok(true)
}

/// Spaces of a shard, by a statement that takes its number and how many are wanted.
pub(super) async fn of_shard(
    pool: &Pool,
    statement: &'static str,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(statement)
        .bind(to_number(shard)?)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    ids.iter().map(|bytes| id(bytes)).collect()
}

/// A page of spaces.
const CARRIED: &str = "SELECT s.id, c.bytes, s.read_key, s.revision, s.bytes, s.versions,
        s.file_bytes, s.by_operator
    FROM spaces s JOIN constitutions c USING (space)
    WHERE s.id > $1 AND s.carried ORDER BY s.id LIMIT $2";

pub(super) async fn carried(
    pool: &Pool,
    after: Option<ContentId>,
    limit: usize,
) -> Result<Vec<HostedSpace>, StoreError> {
    // No id is empty, and all sort after it.
    let after = after.map_or_else(Vec::new, |id| id.digest().to_vec());
    let mut connection = pool.get().await?;
    let rows = sqlx::query(CARRIED)
        .bind(after)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    rows.iter().map(carried_space).collect()
}

pub(super) async fn door(pool: &Pool, space: &ContentId) -> Result<Option<ReadPolicy>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Option<Option<String>> =
        sqlx::query_scalar("SELECT read_key FROM spaces WHERE id = $1 AND carried")
            .bind(space.digest().as_slice())
            .fetch_optional(&mut *connection)
            .await
            .map_err(store_error)?;
    connection.done();
    door_of(found)
}

/// Reads a space's row from the first eight columns.
pub(super) fn carried_space(row: &PgRow) -> Result<HostedSpace, StoreError> {
    let read_key: Option<&str> = row.try_get(2).map_err(store_error)?;
    Ok(HostedSpace {
        space: id(row.try_get(0).map_err(store_error)?)?,
        constitution: row.try_get(1).map_err(store_error)?,
        read_key: read_key.map(did).transpose()?,
        revision: count(row.try_get(3).map_err(store_error)?)?,
        bytes: count(row.try_get(4).map_err(store_error)?)?,
        versions: count(row.try_get(5).map_err(store_error)?)?,
        file_bytes: count(row.try_get(6).map_err(store_error)?)?,
        by_operator: row.try_get(7).map_err(store_error)?,
    })
}
