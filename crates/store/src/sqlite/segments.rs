//! What of a space is in the bucket, and what isn't yet.

use engine::rows::StoredVersion;
use minca_record::content_id::ContentId;
use sqlx::{SqliteConnection, SqlitePool};

use super::arrays::ids_json;
use super::compacting::keys;
use super::error::store_error;
use super::lease::begin_for_space;
use super::read::Taken;
use super::spaces::of_shard;
use crate::codec::{count, id, to_integer, writer_id};
use crate::failure::corrupt;
use crate::{
    FlushBacklog, Lease, SEGMENTS_TO_COMPACT, SegmentKey, SegmentRow, Shard, StoreError,
    StoreWriter,
};

/// A segment's writer, counter, name, length and ids.
type SegmentColumns = (Vec<u8>, i64, String, i64, Vec<u8>);

/// Spaces by how long they have waited, off an index of those that wait.
pub(super) const SPACES_TO_SEGMENT: &str = "SELECT id FROM spaces
    WHERE shard = ?1 AND carried = 1 AND to_segment_since IS NOT NULL
    ORDER BY to_segment_since, space LIMIT ?2";

pub(super) async fn spaces_to_segment(
    readers: &SqlitePool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    of_shard(readers, SPACES_TO_SEGMENT, shard, limit).await
}

/// Versions that wait, in the order they were written. While a space is read back, what came from
/// the bucket doesn't.
pub(super) const UNSEGMENTED: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body
    FROM spaces s
    CROSS JOIN to_segment t ON t.space = s.space
    CROSS JOIN versions v ON v.no = t.version
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE s.id = ?1 AND (s.to_restore IS NULL OR t.in_bucket = 0)
    ORDER BY t.version";

pub(super) async fn unsegmented(
    readers: &SqlitePool,
    space: &ContentId,
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreError> {
    let rows = sqlx::query(UNSEGMENTED)
        .bind(space.digest().as_slice())
        .fetch(readers);
    let mut taken = Taken::of_at_most(max_bytes);
    taken.take(rows).await?;
    Ok(taken.versions)
}

const BACKLOG: &str = "SELECT v.no,
        (SELECT version FROM to_segment WHERE space = s.space
            AND (s.to_restore IS NULL OR in_bucket = 0) ORDER BY version DESC LIMIT 1),
        (octet_length(v.envelope) + coalesce(octet_length(v.body), 0))
    FROM spaces s CROSS JOIN versions v ON v.no =
        (SELECT version FROM to_segment WHERE space = s.space
            AND (s.to_restore IS NULL OR in_bucket = 0) ORDER BY version LIMIT 1)
    WHERE s.id = ?1";

pub(super) async fn backlog(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Option<FlushBacklog>, StoreError> {
    let row = sqlx::query_as(BACKLOG)
        .bind(space.digest().as_slice())
        .fetch_optional(readers)
        .await
        .map_err(store_error)?;
    row.map(FlushBacklog::from_row).transpose()
}

pub(super) async fn store_writer(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    fresh: [u8; 16],
) -> Result<StoreWriter, StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    sqlx::query(
        "INSERT INTO store_writers (space, term, writer) VALUES (?1, ?2, ?3)
         ON CONFLICT (space, term) DO NOTHING",
    )
    .bind(space)
    .bind(to_integer(lease.term))
    .bind(fresh.as_slice())
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    let (id, last_counter, announced): (Vec<u8>, i64, bool) = sqlx::query_as(
        "SELECT writer, last_counter, announced FROM store_writers
         WHERE space = ?1 AND term = ?2",
    )
    .bind(space)
    .bind(to_integer(lease.term))
    .fetch_one(&mut *transaction)
    .await
    .map_err(store_error)?;
    if !announced {
        // What one before it wrote and could not note any more is to be looked for.
        sqlx::query(
            "UPDATE spaces SET to_compact_since =
                 coalesce(to_compact_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
             WHERE space = ?1
                 AND EXISTS (SELECT 1 FROM store_writers WHERE space = ?1 AND term < ?2)",
        )
        .bind(space)
        .bind(to_integer(lease.term))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    }
    transaction.commit().await.map_err(store_error)?;
    Ok(StoreWriter {
        id: writer_id(&id)?,
        last_counter: count(last_counter)?,
        announced,
    })
}

pub(super) async fn mark_writer_announced(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    announced: [u8; 16],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    let marked =
        sqlx::query("UPDATE store_writers SET announced = 1 WHERE space = ?1 AND writer = ?2")
            .bind(space)
            .bind(announced.as_slice())
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
    if marked.rows_affected() == 0 {
        return Err(corrupt("the space has no such store writer"));
    }
    transaction.commit().await.map_err(store_error)
}

pub(super) async fn store_writers(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<[u8; 16]>, StoreError> {
    let writers: Vec<Vec<u8>> = sqlx::query_scalar(
        "SELECT w.writer FROM spaces s CROSS JOIN store_writers w ON w.space = s.space
         WHERE s.id = ?1 ORDER BY w.term",
    )
    .bind(space.digest().as_slice())
    .fetch_all(readers)
    .await
    .map_err(store_error)?;
    writers.iter().map(|writer| writer_id(writer)).collect()
}

pub(super) async fn record_segment(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    segment: &SegmentRow,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    let recorded: Option<String> = sqlx::query_scalar(
        "SELECT name FROM segments WHERE space = ?1 AND writer = ?2 AND counter = ?3",
    )
    .bind(space)
    .bind(segment.writer.as_slice())
    .bind(to_integer(segment.counter))
    .fetch_optional(&mut *transaction)
    .await
    .map_err(store_error)?;
    match recorded {
        // Told twice. Its versions may have changed since the first time.
        Some(name) if name == segment.name => return Ok(()),
        Some(_) => {
            return Err(corrupt(
                "a different segment is already recorded with the same counter",
            ));
        }
        None => {}
    }
    insert_segment(&mut transaction, space, segment).await?;
    mark_known(&mut transaction, space, segment).await?;
    transaction.commit().await.map_err(store_error)
}

/// Writes a segment's row, and how far its store writer's counter got. One that was to be
/// deleted under that very name is not any more.
pub(super) async fn insert_segment(
    connection: &mut SqliteConnection,
    space: i64,
    segment: &SegmentRow,
) -> Result<(), StoreError> {
    let versions: Vec<u8> = segment
        .versions
        .iter()
        .flat_map(|id| *id.digest())
        .collect();
    sqlx::query(
        "INSERT INTO segments (space, writer, counter, name, bytes, versions)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
    )
    .bind(space)
    .bind(segment.writer.as_slice())
    .bind(to_integer(segment.counter))
    .bind(segment.name.as_str())
    .bind(to_integer(segment.bytes))
    .bind(versions)
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "DELETE FROM replaced_segments
         WHERE space = ?1 AND writer = ?2 AND counter = ?3 AND name = ?4",
    )
    .bind(space)
    .bind(segment.writer.as_slice())
    .bind(to_integer(segment.counter))
    .bind(segment.name.as_str())
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "UPDATE store_writers SET last_counter = max(last_counter, ?3)
         WHERE space = ?1 AND writer = ?2",
    )
    .bind(space)
    .bind(segment.writer.as_slice())
    .bind(to_integer(segment.counter))
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    Ok(())
}

/// Takes versions off the list of those to segment, but for those that changed
/// while they waited: these wait for one more segment (see the schema).
async fn mark_known(
    connection: &mut SqliteConnection,
    space: i64,
    segment: &SegmentRow,
) -> Result<(), StoreError> {
    let ids = ids_json(&segment.versions);
    sqlx::query(
        "DELETE FROM to_segment WHERE space = ?1 AND again = 0 AND version IN (
             SELECT v.no FROM json_each(?2) AS known
             CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(known.value)
         )",
    )
    .bind(space)
    .bind(ids.as_str())
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "UPDATE to_segment SET again = 0 WHERE space = ?1 AND again = 1 AND version IN (
             SELECT v.no FROM json_each(?2) AS known
             CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(known.value)
         )",
    )
    .bind(space)
    .bind(ids.as_str())
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    sqlx::query(
        "UPDATE spaces SET to_segment_since = (
             SELECT since FROM to_segment
             WHERE space = ?1 AND (spaces.to_restore IS NULL OR in_bucket = 0)
             ORDER BY version LIMIT 1
         ),
         to_compact_since = CASE WHEN ?2
             THEN coalesce(to_compact_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
             ELSE to_compact_since END
         WHERE space = ?1",
    )
    .bind(space)
    .bind(segment.counter.is_multiple_of(SEGMENTS_TO_COMPACT))
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    Ok(())
}

pub(super) async fn segments(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<SegmentRow>, StoreError> {
    let rows: Vec<SegmentColumns> = sqlx::query_as(
        "SELECT g.writer, g.counter, g.name, g.bytes, g.versions
         FROM spaces s CROSS JOIN segments g ON g.space = s.space
         WHERE s.id = ?1
         ORDER BY g.writer, g.counter",
    )
    .bind(space.digest().as_slice())
    .fetch_all(readers)
    .await
    .map_err(store_error)?;
    rows.into_iter()
        .map(|(writer, counter, name, bytes, versions)| {
            Ok(SegmentRow {
                writer: writer_id(&writer)?,
                counter: count(counter)?,
                name,
                bytes: count(bytes)?,
                versions: versions.chunks(32).map(id).collect::<Result<_, _>>()?,
            })
        })
        .collect()
}

pub(super) async fn segment_keys(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<SegmentKey>, StoreError> {
    let statement = "SELECT g.writer, g.counter, g.name
         FROM spaces s CROSS JOIN segments g ON g.space = s.space
         WHERE s.id = ?1 ORDER BY g.writer, g.counter";
    keys(readers, space, statement).await
}
