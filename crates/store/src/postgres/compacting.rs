//! Segments that are rewritten, and those they were before.

use std::time::Duration;

use minca_record::content_id::ContentId;

use super::error::store_error;
use super::lease::{begin_for_space, to_number};
use super::pool::Pool;
use super::read::digests;
use super::segments::insert_segment;
use crate::codec::{count, id, to_integer, to_limit, to_milliseconds, writer_id};
use crate::{Lease, SegmentKey, SegmentReplacement, Shard, StoreError};

/// Off an index of those that wait.
const SPACES_TO_COMPACT: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND carried AND to_restore IS NULL
        AND to_compact_since <= clock_timestamp() - $2 * interval '1 millisecond'
    ORDER BY to_compact_since, space LIMIT $3";

pub(super) async fn spaces_to_compact(
    pool: &Pool,
    shard: Shard,
    waited: Duration,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(SPACES_TO_COMPACT)
        .bind(to_number(shard)?)
        .bind(to_milliseconds(waited))
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(super) async fn dropped_bodies(
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(
        "SELECT v.id FROM spaces s
         JOIN dropped_bodies d ON d.space = s.space
         JOIN versions v ON v.space = d.space AND v.no = d.version
         WHERE s.id = $1 ORDER BY d.version",
    )
    .bind(space.digest().as_slice())
    .fetch_all(&mut *connection)
    .await
    .map_err(store_error)?;
    connection.done();
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(super) async fn removed_versions(
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(
        "SELECT r.id FROM spaces s JOIN removed_versions r ON r.space = s.space
         WHERE s.id = $1 ORDER BY r.id",
    )
    .bind(space.digest().as_slice())
    .fetch_all(&mut *connection)
    .await
    .map_err(store_error)?;
    connection.done();
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(super) async fn replace_segments(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    replacement: &SegmentReplacement,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    for segment in &replacement.new {
        insert_segment(&mut transaction, space, segment).await?;
    }
    let old = &replacement.old;
    sqlx::query(
        "WITH old AS (
             SELECT * FROM unnest($1::bigint[], $2::bytea[], $3::bigint[], $4::text[])
                 AS old (space, writer, counter, name)
         ),
         gone AS (
             DELETE FROM segments g USING old
             WHERE g.space = old.space AND g.writer = old.writer AND g.counter = old.counter
                 AND g.name = old.name
         )
         INSERT INTO replaced_segments (space, counter, writer, name)
         SELECT space, counter, writer, name FROM old
         ON CONFLICT DO NOTHING",
    )
    .bind(vec![space; old.len()])
    .bind(
        old.iter()
            .map(|key| key.writer.to_vec())
            .collect::<Vec<_>>(),
    )
    .bind(
        old.iter()
            .map(|key| to_integer(key.counter))
            .collect::<Vec<_>>(),
    )
    .bind(old.iter().map(|key| key.name.clone()).collect::<Vec<_>>())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "WITH done AS MATERIALIZED (
             SELECT v.space, v.no FROM unnest($1::bigint[], $2::bytea[]) AS asked (space, id)
             JOIN versions v ON v.space = asked.space AND v.id = asked.id
         ), removed AS (
             DELETE FROM removed_versions r
             USING unnest($1::bigint[], $2::bytea[]) AS asked (space, id)
             WHERE r.space = asked.space AND r.id = asked.id
         )
         DELETE FROM dropped_bodies d USING done
         WHERE d.space = done.space AND d.version = done.no",
    )
    .bind(vec![space; replacement.dropped.len()])
    .bind(digests(&replacement.dropped))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}

pub(super) async fn replaced_segments(
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<SegmentKey>, StoreError> {
    let statement = "SELECT g.writer, g.counter, g.name
         FROM spaces s JOIN replaced_segments g ON g.space = s.space
         WHERE s.id = $1 ORDER BY g.writer, g.counter, g.name";
    keys(pool, space, statement).await
}

/// Where segments of a space are, by a statement that takes its id.
pub(super) async fn keys(
    pool: &Pool,
    space: &ContentId,
    statement: &'static str,
) -> Result<Vec<SegmentKey>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<(Vec<u8>, i64, String)> = sqlx::query_as(statement)
        .bind(space.digest().as_slice())
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    let key = |(writer, counter, name): (Vec<u8>, i64, String)| {
        Ok(SegmentKey {
            writer: writer_id(&writer)?,
            counter: count(counter)?,
            name,
        })
    };
    rows.into_iter().map(key).collect()
}

pub(super) async fn mark_compacted(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    sqlx::query("DELETE FROM replaced_segments WHERE space = $1")
        .bind(space)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    sqlx::query(
        "UPDATE spaces SET to_compact_since = least(
             (SELECT min(since) FROM dropped_bodies WHERE space = $1),
             (SELECT min(since) FROM removed_versions WHERE space = $1)
         ) WHERE space = $1",
    )
    .bind(space)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}
