//! Segments that are rewritten, and those they were before.

use std::time::Duration;

use minca_record::content_id::ContentId;
use sqlx::SqlitePool;

use super::arrays::ids_json;
use super::error::store_error;
use super::lease::begin_for_space;
use super::segments::insert_segment;
use crate::codec::{count, id, to_integer, to_limit, to_milliseconds, writer_id};
use crate::{Lease, SegmentKey, SegmentReplacement, Shard, StoreError};

/// Off an index of those that wait.
pub(super) const SPACES_TO_COMPACT: &str = "SELECT id FROM spaces
    WHERE shard = ?1 AND carried = 1 AND to_restore IS NULL
        AND to_compact_since <= CAST(unixepoch('subsec') * 1000 AS INTEGER) - ?2
    ORDER BY to_compact_since, space LIMIT ?3";

pub(super) async fn spaces_to_compact(
    readers: &SqlitePool,
    shard: Shard,
    waited: Duration,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(SPACES_TO_COMPACT)
        .bind(shard.0)
        .bind(to_milliseconds(waited))
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(super) const DROPPED_BODIES: &str = "SELECT v.id FROM spaces s
    CROSS JOIN dropped_bodies d ON d.space = s.space
    CROSS JOIN versions v ON v.no = d.version
    WHERE s.id = ?1 ORDER BY d.version";

pub(super) async fn dropped_bodies(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<ContentId>, StoreError> {
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(DROPPED_BODIES)
        .bind(space.digest().as_slice())
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(super) const REMOVED_VERSIONS: &str = "SELECT gone.id FROM spaces s
    CROSS JOIN removed_versions gone ON gone.space = s.space
    WHERE s.id = ?1 ORDER BY gone.id";

pub(super) async fn removed_versions(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<ContentId>, StoreError> {
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(REMOVED_VERSIONS)
        .bind(space.digest().as_slice())
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(super) async fn replace_segments(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    replacement: &SegmentReplacement,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    for segment in &replacement.new {
        insert_segment(&mut transaction, space, segment).await?;
    }
    for old in &replacement.old {
        for statement in [
            "INSERT INTO replaced_segments (space, writer, counter, name)
             VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO NOTHING",
            "DELETE FROM segments
             WHERE space = ?1 AND writer = ?2 AND counter = ?3 AND name = ?4",
        ] {
            sqlx::query(statement)
                .bind(space)
                .bind(old.writer.as_slice())
                .bind(to_integer(old.counter))
                .bind(old.name.as_str())
                .execute(&mut *transaction)
                .await
                .map_err(store_error)?;
        }
    }
    let dropped = ids_json(&replacement.dropped);
    for statement in [
        "DELETE FROM dropped_bodies WHERE space = ?1 AND version IN (
             SELECT v.no FROM json_each(?2) AS done
             CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(done.value)
         )",
        "DELETE FROM removed_versions
         WHERE space = ?1 AND id IN (SELECT unhex(value) FROM json_each(?2))",
    ] {
        sqlx::query(statement)
            .bind(space)
            .bind(dropped.as_str())
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
    }
    transaction.commit().await.map_err(store_error)
}

pub(super) async fn replaced_segments(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<SegmentKey>, StoreError> {
    let statement = "SELECT g.writer, g.counter, g.name
         FROM spaces s CROSS JOIN replaced_segments g ON g.space = s.space
         WHERE s.id = ?1 ORDER BY g.writer, g.counter, g.name";
    keys(readers, space, statement).await
}

/// Where segments of a space are, by a statement that takes its id.
pub(super) async fn keys(
    readers: &SqlitePool,
    space: &ContentId,
    statement: &'static str,
) -> Result<Vec<SegmentKey>, StoreError> {
    let rows: Vec<(Vec<u8>, i64, String)> = sqlx::query_as(statement)
        .bind(space.digest().as_slice())
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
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
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    for statement in [
        "DELETE FROM replaced_segments WHERE space = ?1",
        "UPDATE spaces SET to_compact_since = (
             SELECT min(since) FROM (
                 SELECT since FROM dropped_bodies WHERE space = ?1
                 UNION ALL
                 SELECT since FROM removed_versions WHERE space = ?1
             )
         ) WHERE space = ?1",
    ] {
        sqlx::query(statement)
            .bind(space)
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
    }
    transaction.commit().await.map_err(store_error)
}
