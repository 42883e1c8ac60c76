//! Which spaces the host holds.

use minca_record::content_id::ContentId;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row, SqliteConnection, SqlitePool};

use super::SHARD;
use super::control::enqueue;
use super::error::store_error;
use super::holding::settle;
use super::lease::begin_fenced;
use crate::codec::{count, did, door_of, id, to_limit};
use crate::{ChangeKind, HostedSpace, Lease, NewSpace, ReadPolicy, Shard, StoreError};

/// The constitution is what the id is the id of, so one that is there is the same one. A revision
/// begins with the time: a database that was lost may have had a row of the space, whose record in
/// the bucket is to be an older one. Where the space was held for subscriptions, and has versions, its
/// history says the read key, or will.
const CARRY: &str = "INSERT INTO spaces
        (id, shard, carried, by_operator, constitution, read_key, revision, proven)
    VALUES (?1, ?2, 1, 1, ?3, ?4, unixepoch(), unixepoch())
    ON CONFLICT (id) DO UPDATE SET
        carried = 1, by_operator = 1, revision = revision + 1,
        read_key = CASE WHEN carried = 1 AND by_operator = 0 AND versions > 0
            THEN read_key ELSE excluded.read_key END
    WHERE deleting_since IS NULL
        AND (by_operator = 0 OR read_key IS NOT excluded.read_key)";

pub(super) async fn carry(
    writer: &SqlitePool,
    lease: &Lease,
    space: &NewSpace,
) -> Result<HostedSpace, StoreError> {
    if lease.shard != SHARD {
        return Err(StoreError::Fenced);
    }
    let mut transaction = begin_fenced(writer, lease).await?;
    let carried = add(&mut transaction, space).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(carried)
}

/// Adds the operator's reference to a space, or changes its read key.
pub(super) async fn add(
    connection: &mut SqliteConnection,
    space: &NewSpace,
) -> Result<HostedSpace, StoreError> {
    sqlx::query(CARRY)
        .bind(space.space.digest().as_slice())
        .bind(SHARD.0)
        .bind(space.constitution.as_slice())
        .bind(space.read_key.map(|key| key.to_string()))
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let deleting = sqlx::query("SELECT 1 FROM spaces WHERE id = ?1 AND deleting_since IS NOT NULL")
        .bind(space.space.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    if deleting.is_some() {
        return Err(StoreError::Deleting);
    }
    settle(connection, &[space.space]).await?;
    let row = sqlx::query(
        "SELECT id, constitution, read_key, revision, bytes, versions, file_bytes, by_operator
         FROM spaces WHERE id = ?1",
    )
    .bind(space.space.digest().as_slice())
    .fetch_one(&mut *connection)
    .await
    .map_err(store_error)?;
    enqueue(connection, &[space.space], ChangeKind::ReadKey).await?;
    carried_space(&row)
}

/// What is stored stays, until others who ask for the space do so no more and say for how long.
const STOP_CARRYING: &str = "UPDATE spaces SET
        carried = 0, by_operator = 0, revision = revision + 1,
        keep_until = NULL
    WHERE id = ?1 AND by_operator = 1";

pub(super) async fn stop_carrying(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<bool, StoreError> {
    if lease.shard != SHARD {
        return Err(StoreError::Fenced);
    }
    let mut transaction = begin_fenced(writer, lease).await?;
    let is_removed = remove(&mut transaction, space).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(is_removed)
}

/// Removes the operator's reference to a space. Returns whether there was one.
pub(super) async fn remove(
    connection: &mut SqliteConnection,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let query = sqlx::query(STOP_CARRYING).bind(space.digest().as_slice());
    let removed = query.execute(&mut *connection).await.map_err(store_error)?;
    if removed.rows_affected() == 0 {
        return Ok(false);
    }
    settle(connection, &[*space]).await?;
    enqueue(connection, &[*space], ChangeKind::Hosting).await?;
    Ok(true)
}

/// Spaces of a shard, by a statement that takes its number and how many are wanted.
pub(super) async fn of_shard(
    readers: &SqlitePool,
    statement: &'static str,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(statement)
        .bind(shard.0)
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    ids.iter().map(|bytes| id(bytes)).collect()
}

/// A page of spaces.
pub(super) const CARRIED: &str =
    "SELECT id, constitution, read_key, revision, bytes, versions, file_bytes, by_operator
    FROM spaces WHERE id > ?1 AND carried = 1 ORDER BY id LIMIT ?2";

pub(super) async fn carried(
    readers: &SqlitePool,
    after: Option<ContentId>,
    limit: usize,
) -> Result<Vec<HostedSpace>, StoreError> {
    // No id is empty, and all sort after it.
    let after = after.map_or_else(Vec::new, |id| id.digest().to_vec());
    let rows = sqlx::query(CARRIED)
        .bind(after)
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    rows.iter().map(carried_space).collect()
}

pub(super) async fn door(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Option<ReadPolicy>, StoreError> {
    let found: Option<Option<String>> =
        sqlx::query_scalar("SELECT read_key FROM spaces WHERE id = ?1 AND carried = 1")
            .bind(space.digest().as_slice())
            .fetch_optional(readers)
            .await
            .map_err(store_error)?;
    door_of(found)
}

/// Reads a space's row from the first eight columns.
pub(super) fn carried_space(row: &SqliteRow) -> Result<HostedSpace, StoreError> {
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
