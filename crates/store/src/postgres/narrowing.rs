//! Removing all but `sys.*` from spaces that are held for nothing else any more (05 §10.1
//! "Removing").

use std::sync::Arc;

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use sqlx::PgConnection;

use super::commit::{column, write_in_transaction};
use super::error::store_error;
use super::lease::{begin_fenced, to_number};
use super::pool::Pool;
use crate::codec::{id, sum_columns, sums, to_integer, to_limit};
use crate::{Lease, Shard, SpaceBatch, StoreError};

/// Off an index of those that keep something until some time.
const TO_NARROW: &str = "SELECT s.id FROM spaces s
    WHERE s.shard = $1 AND s.delete_at <= $2 AND s.carried AND s.to_restore IS NULL AND (
        SELECT true FROM collections c
        WHERE c.space = s.space AND NOT starts_with(c.name, 'sys.') LIMIT 1
    ) IS NOT NULL
    ORDER BY s.delete_at, s.space LIMIT $3";

pub(super) async fn spaces_to_narrow(
    pool: &Pool,
    shard: Shard,
    now: u64,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(TO_NARROW)
        .bind(to_number(shard)?)
        .bind(to_integer(now))
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.iter().map(|space| id(space)).collect()
}

/// The first run of a collection that isn't to be kept.
#[derive(sqlx::FromRow)]
struct FirstRun {
    collection: i32,
    items: i64,
    sum: Vec<u8>,
    shallow: Vec<u8>,
    first: Vec<u8>,
    run_items: i64,
    run_sum: Vec<u8>,
    run_shallow: Vec<u8>,
}

const FIRST_RUN: &str = "SELECT c.collection, c.items, c.sum, c.shallow,
        r.first, r.items AS run_items, r.sum AS run_sum, r.shallow AS run_shallow
    FROM spaces s
    JOIN collections c ON c.space = s.space AND NOT starts_with(c.name, 'sys.')
    JOIN runs r ON r.space = c.space AND r.collection = c.collection
    WHERE s.space = $1 AND s.carried AND s.takes = 1 AND s.to_restore IS NULL AND s.delete_at <= $2
    ORDER BY c.collection, r.first LIMIT 1";

pub(super) async fn narrow(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, StoreError> {
    let (mut transaction, mut locked) =
        begin_fenced(pool, lease, std::slice::from_ref(space)).await?;
    let number = locked.get(space).map(|found| found.space);
    let run: Option<FirstRun> = sqlx::query_as(FIRST_RUN)
        .bind(number)
        .bind(to_integer(now))
        .fetch_optional(&mut *transaction)
        .await
        .map_err(store_error)?;
    let (Some(run), Some(number)) = (run, number) else {
        transaction.roll_back().await?;
        return Ok(true);
    };
    let versions = versions_of(&mut transaction, number, &run).await?;
    let whole = versions.iter().filter(|version| version.is_whole);
    let batch = Arc::new(Batch {
        drop_bodies: whole
            .map(|version| id(&version.id))
            .collect::<Result<_, _>>()?,
        ..Batch::default()
    });
    let space = *space;
    // As any commit does, with the files that they name.
    let dropping = SpaceBatch { space, batch };
    write_in_transaction(&mut transaction, lease, &mut locked, dropping).await?;
    remove(&mut transaction, number, &versions).await?;
    // Dropping the bodies changed the shallow sums.
    let run = sqlx::query_as(FIRST_RUN).bind(number).bind(to_integer(now));
    let run = run
        .fetch_one(&mut *transaction)
        .await
        .map_err(store_error)?;
    let is_last = take_off(&mut transaction, number, &run).await?;
    if is_last {
        forget_unused(&mut transaction, number).await?;
    }
    transaction.commit().await?;
    Ok(is_last)
}

/// A version that is removed.
#[derive(sqlx::FromRow)]
struct Removed {
    no: i64,
    id: Vec<u8>,
    key: String,
    is_whole: bool,
    /// Of all but its body.
    bytes: i64,
}

/// Runs are in order: the first one's items are the collection's first.
const VERSIONS: &str = "SELECT v.no, v.id, v.key, v.body IS NOT NULL AS is_whole,
        (octet_length(v.envelope) + coalesce(octet_length(n.bytes), 0))::bigint AS bytes
    FROM versions v LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE v.space = $1 AND v.collection = $2 ORDER BY v.timestamp, v.id LIMIT $3";

async fn versions_of(
    connection: &mut PgConnection,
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

/// What names versions, and the versions. Of a record whose current version goes nothing is left.
const REMOVE: &str = "WITH gone AS MATERIALIZED (
        SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bytea[], $4::text[])
            AS gone (space, no, id, key)
    ), noted AS (
        INSERT INTO removed_versions (space, id, since)
        SELECT space, id, clock_timestamp() FROM gone ON CONFLICT DO NOTHING
    ), waiting AS (
        DELETE FROM to_segment t USING gone WHERE t.space = gone.space AND t.version = gone.no
    ), dropped AS (
        DELETE FROM dropped_bodies d USING gone WHERE d.space = gone.space AND d.version = gone.no
    ), heads AS (
        DELETE FROM records r USING gone
        WHERE r.space = gone.space AND r.key = gone.key AND r.current = gone.no
    ), firsts AS (
        UPDATE records r SET first = NULL FROM gone
        WHERE r.space = gone.space AND r.key = gone.key AND r.first = gone.no
            AND r.current <> ALL ($2::bigint[])
    )
    DELETE FROM versions v USING gone WHERE v.space = gone.space AND v.no = gone.no";

async fn remove(
    connection: &mut PgConnection,
    space: i64,
    versions: &[Removed],
) -> Result<(), StoreError> {
    sqlx::query(REMOVE)
        .bind(vec![space; versions.len()])
        .bind(column(versions, |version| version.no))
        .bind(column(versions, |version| version.id.as_slice()))
        .bind(column(versions, |version| version.key.as_str()))
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    sqlx::query(
        "UPDATE spaces SET bytes = bytes - $2, versions = versions - $3,
             to_compact_since = coalesce(to_compact_since, clock_timestamp()),
             to_segment_since =
                 (SELECT since FROM to_segment WHERE space = $1 ORDER BY version LIMIT 1)
         WHERE space = $1",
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
    connection: &mut PgConnection,
    space: i64,
    run: &FirstRun,
) -> Result<bool, StoreError> {
    let mut left = sums(run.items, &run.sum, &run.shallow)?;
    left.subtract(&sums(run.run_items, &run.run_sum, &run.run_shallow)?);
    let (items, sum, shallow) = sum_columns(&left);
    sqlx::query("DELETE FROM runs WHERE space = $1 AND collection = $2 AND first = $3")
        .bind(space)
        .bind(run.collection)
        .bind(run.first.as_slice())
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    sqlx::query(
        "UPDATE collections SET items = $3, sum = $4, shallow = $5
         WHERE space = $1 AND collection = $2",
    )
    .bind(space)
    .bind(run.collection)
    .bind(items)
    .bind(sum)
    .bind(shallow)
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    sqlx::query("DELETE FROM collections WHERE space = $1 AND collection = $2 AND items = 0")
        .bind(space)
        .bind(run.collection)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let is_last = sqlx::query_scalar(
        "SELECT (
             SELECT true FROM collections c
             WHERE c.space = $1 AND NOT starts_with(c.name, 'sys.') LIMIT 1
         ) IS NULL",
    );
    let is_last = is_last.bind(space).fetch_one(connection);
    is_last.await.map_err(store_error)
}

/// Forgets accounts and notes that no version names any more. Takes a look at all that are left.
async fn forget_unused(connection: &mut PgConnection, space: i64) -> Result<(), StoreError> {
    for statement in [
        "DELETE FROM notes n WHERE n.space = $1 AND n.note <> ALL (
             ARRAY(SELECT DISTINCT v.note FROM versions v WHERE v.space = $1 AND v.note IS NOT NULL)
         )",
        "DELETE FROM accounts a WHERE a.space = $1 AND a.account <> ALL (
             ARRAY(SELECT DISTINCT v.account FROM versions v WHERE v.space = $1)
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
