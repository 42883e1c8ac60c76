//! Removing all but `sys.*` from spaces that are held for nothing else any more (05 §10.1
//! "Removing").

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use sqlx::{SqliteConnection, SqlitePool};

use super::arrays::ids_json;
use super::commit::write_in_transaction;
use super::error::store_error;
use super::lease::begin_removing;
use crate::codec::{id, sum_columns, sums, to_integer, to_limit};
use crate::{Lease, Shard, StoreError};

/// Off an index of those that keep something until some time.
pub(super) const TO_NARROW: &str = "SELECT s.id FROM spaces s
    WHERE s.shard = ?1 AND s.delete_at <= ?2 AND s.carried = 1 AND s.to_restore IS NULL AND EXISTS (
        SELECT 1 FROM collections c WHERE c.space = s.space AND c.name NOT GLOB 'sys.*'
    )
    ORDER BY s.delete_at, s.space LIMIT ?3";

pub(super) async fn spaces_to_narrow(
    readers: &SqlitePool,
    shard: Shard,
    now: u64,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let found: Vec<Vec<u8>> = sqlx::query_scalar(TO_NARROW)
        .bind(shard.0)
        .bind(to_integer(now))
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    found.iter().map(|space| id(space)).collect()
}

/// The first run of a collection that isn't to be kept.
#[derive(sqlx::FromRow)]
struct FirstRun {
    collection: i64,
    items: i64,
    sum: Vec<u8>,
    shallow: Vec<u8>,
    first: Vec<u8>,
    run_items: i64,
    run_sum: Vec<u8>,
    run_shallow: Vec<u8>,
}

pub(super) const FIRST_RUN: &str = "SELECT c.collection, c.items, c.sum, c.shallow,
        r.first, r.items AS run_items, r.sum AS run_sum, r.shallow AS run_shallow
    FROM spaces s
    CROSS JOIN collections c ON c.space = s.space AND c.name NOT GLOB 'sys.*'
    CROSS JOIN runs r ON r.space = c.space AND r.collection = c.collection
    WHERE s.space = ?1 AND s.carried = 1 AND s.takes = 1 AND s.to_restore IS NULL
        AND s.delete_at <= ?2
    ORDER BY c.collection, r.first LIMIT 1";

pub(super) async fn narrow(
    writer: &SqlitePool,
    remover: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, StoreError> {
    let (mut removing, number) = begin_removing(writer, remover, lease, space).await?;
    let connection = &mut *removing.transaction;
    let run: Option<FirstRun> = sqlx::query_as(FIRST_RUN)
        .bind(number)
        .bind(to_integer(now))
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    let Some(run) = run else {
        return Ok(true);
    };
    let versions = versions_of(connection, number, &run).await?;
    let whole = versions.iter().filter(|version| version.is_whole);
    let batch = Batch {
        drop_bodies: whole
            .map(|version| id(&version.id))
            .collect::<Result<_, _>>()?,
        ..Batch::default()
    };
    // As any commit does, with the files that they name.
    write_in_transaction(connection, lease, space, &batch).await?;
    remove(connection, number, &versions).await?;
    // Dropping the bodies changed the shallow sums.
    let run = sqlx::query_as(FIRST_RUN).bind(number).bind(to_integer(now));
    let run = run.fetch_one(&mut *connection).await.map_err(store_error)?;
    let is_last = take_off(connection, number, &run).await?;
    if is_last {
        forget_unused(connection, number).await?;
    }
    removing.transaction.commit().await.map_err(store_error)?;
    Ok(is_last)
}

/// A version that is removed.
#[derive(sqlx::FromRow)]
struct Removed {
    id: Vec<u8>,
    is_whole: bool,
    /// Of all but its body.
    bytes: i64,
}

/// Runs are in order: the first one's items are the collection's first.
pub(super) const VERSIONS: &str = "SELECT v.id, v.body IS NOT NULL AS is_whole,
        length(v.envelope) + coalesce(length(n.bytes), 0) AS bytes
    FROM versions v INDEXED BY versions_by_item
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE v.space = ?1 AND v.collection = ?2 ORDER BY v.timestamp, v.id LIMIT ?3";

async fn versions_of(
    connection: &mut SqliteConnection,
    space: i64,
    run: &FirstRun,
) -> Result<Vec<Removed>, StoreError> {
    let found = sqlx::query_as(VERSIONS)
        .bind(space)
        .bind(run.collection)
        .bind(run.run_items)
        .fetch_all(connection);
    found.await.map_err(store_error)
}

/// What names versions first, then these. `?2` are their ids.
pub(super) const REMOVE: [&str; 6] = [
    "INSERT INTO removed_versions (space, id, since)
     SELECT ?1, unhex(value), CAST(unixepoch('subsec') * 1000 AS INTEGER) FROM json_each(?2)
     WHERE true ON CONFLICT DO NOTHING",
    "DELETE FROM to_segment WHERE space = ?1 AND version IN (
         SELECT v.no FROM json_each(?2) AS gone
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(gone.value)
     )",
    "DELETE FROM dropped_bodies WHERE space = ?1 AND version IN (
         SELECT v.no FROM json_each(?2) AS gone
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(gone.value)
     )",
    "DELETE FROM records WHERE space = ?1 AND (key, current) IN (
         SELECT v.key, v.no FROM json_each(?2) AS gone
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(gone.value)
     )",
    "UPDATE records SET first = NULL WHERE space = ?1 AND (key, first) IN (
         SELECT v.key, v.no FROM json_each(?2) AS gone
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(gone.value)
     )",
    "DELETE FROM versions WHERE space = ?1 AND id IN (SELECT unhex(value) FROM json_each(?2))",
];

async fn remove(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &[Removed],
) -> Result<(), StoreError> {
    let ids = versions.iter().map(|version| id(&version.id));
    let ids = ids_json(&ids.collect::<Result<Vec<_>, _>>()?);
    for statement in REMOVE {
        sqlx::query(statement)
            .bind(space)
            .bind(ids.as_str())
            .execute(&mut *connection)
            .await
            .map_err(store_error)?;
    }
    sqlx::query(
        "UPDATE spaces SET bytes = bytes - ?2, versions = versions - ?3,
             to_compact_since =
                 coalesce(to_compact_since, CAST(unixepoch('subsec') * 1000 AS INTEGER)),
             to_segment_since =
                 (SELECT since FROM to_segment WHERE space = ?1 ORDER BY version LIMIT 1)
         WHERE space = ?1",
    )
    .bind(space)
    .bind(versions.iter().map(|version| version.bytes).sum::<i64>())
    .bind(to_limit(versions.len()))
    .execute(connection)
    .await
    .map_err(store_error)?;
    Ok(())
}

/// Takes the run off its collection, and the collection away with its last one. Whether nothing but
/// `sys.*` is left.
async fn take_off(
    connection: &mut SqliteConnection,
    space: i64,
    run: &FirstRun,
) -> Result<bool, StoreError> {
    let mut left = sums(run.items, &run.sum, &run.shallow)?;
    left.subtract(&sums(run.run_items, &run.run_sum, &run.run_shallow)?);
    let (items, sum, shallow) = sum_columns(&left);
    sqlx::query("DELETE FROM runs WHERE space = ?1 AND collection = ?2 AND first = ?3")
        .bind(space)
        .bind(run.collection)
        .bind(run.first.as_slice())
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    sqlx::query(
        "UPDATE collections SET items = ?3, sum = ?4, shallow = ?5
         WHERE space = ?1 AND collection = ?2",
    )
    .bind(space)
    .bind(run.collection)
    .bind(items)
    .bind(sum)
    .bind(shallow)
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    sqlx::query("DELETE FROM collections WHERE space = ?1 AND collection = ?2 AND items = 0")
        .bind(space)
        .bind(run.collection)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let is_last = sqlx::query_scalar(
        "SELECT NOT EXISTS (
             SELECT 1 FROM collections WHERE space = ?1 AND name NOT GLOB 'sys.*'
         )",
    );
    let is_last = is_last.bind(space).fetch_one(connection);
    is_last.await.map_err(store_error)
}

/// Forgets accounts and notes that no version names any more. Takes a look at all that are left.
async fn forget_unused(connection: &mut SqliteConnection, space: i64) -> Result<(), StoreError> {
    for statement in [
        "DELETE FROM notes WHERE space = ?1 AND note NOT IN (
             SELECT note FROM versions WHERE space = ?1 AND note IS NOT NULL
         )",
        "DELETE FROM accounts WHERE space = ?1 AND account NOT IN (
             SELECT account FROM versions WHERE space = ?1
         )",
    ] {
        let forgetting = sqlx::query(statement).bind(space);
        forgetting
            .execute(&mut *connection)
            .await
            .map_err(store_error)?;
    }
    Ok(())
}
