//! What of a space is in the bucket, and what isn't yet.

use engine::rows::StoredVersion;
use minca_record::content_id::ContentId;
use sqlx::{PgConnection, Row};

use super::compacting::keys;
use super::error::store_error;
use super::lease::{begin_fenced, begin_for_space};
use super::pool::Pool;
use super::read::{digests, stored_version};
use super::spaces::of_shard;
use crate::codec::{count, id, to_integer, to_limit, writer_id};
use crate::failure::corrupt;
use crate::{
    FlushBacklog, Lease, SEGMENTS_TO_COMPACT, SegmentKey, SegmentRow, Shard, StoreError,
    StoreWriter,
};

/// A segment's writer, counter, name, length and ids.
type SegmentColumns = (Vec<u8>, i64, String, i64, Vec<u8>);

/// Versions that are measured at once to find those that fit.
const PAGE: i64 = 1_000;

/// Spaces by how long they have waited, off an index of those that wait.
const SPACES_TO_SEGMENT: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND carried AND to_segment_since IS NOT NULL
    ORDER BY to_segment_since, space LIMIT $2";

pub(super) async fn spaces_to_segment(
    pool: &Pool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    of_shard(pool, SPACES_TO_SEGMENT, shard, limit).await
}

/// A page of the versions that wait, in the order they were written: those that fit, and
/// the first of all; measured before any of their pieces is read. With each its number,
/// and the bytes up to it. While a space is read back, what came from the bucket doesn't wait.
const UNSEGMENTED: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.no,
        fits.bytes::bigint
    FROM (
        SELECT space, no, row_number() OVER list AS nth, sum(length) OVER list AS bytes
        FROM (
            SELECT v.space, v.no,
                   octet_length(v.envelope) + coalesce(octet_length(n.bytes), 0)
                   + coalesce(octet_length(v.body), 0) AS length
            FROM spaces s
            CROSS JOIN LATERAL (
                SELECT space, version FROM to_segment
                WHERE space = s.space AND version > $2 AND (s.to_restore IS NULL OR NOT in_bucket)
                ORDER BY version LIMIT $4
            ) t
            JOIN versions v ON v.space = t.space AND v.no = t.version
            LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
            WHERE s.id = $1
        ) page
        WINDOW list AS (ORDER BY no ROWS UNBOUNDED PRECEDING)
    ) fits
    JOIN versions v ON v.space = fits.space AND v.no = fits.no
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE fits.bytes <= $3 OR (fits.nth = 1 AND $2 = 0)
    ORDER BY fits.no";

pub(super) async fn unsegmented(
    pool: &Pool,
    space: &ContentId,
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreError> {
    let mut found = Vec::new();
    let mut last = 0_i64;
    let mut left = to_limit(max_bytes);
    loop {
        // Each has a byte at least: whoever only asks whether any waits has one measured.
        let page = PAGE.min(left.max(1));
        let mut connection = pool.get().await?;
        let rows = sqlx::query(UNSEGMENTED)
            .bind(space.digest().as_slice())
            .bind(last)
            .bind(left)
            .bind(page)
            .fetch_all(&mut *connection)
            .await
            .map_err(store_error)?;
        connection.done();
        for row in &rows {
            found.push(stored_version(row, 0)?);
        }
        let Some(end) = rows.last() else {
            return Ok(found);
        };
        last = end.try_get(6).map_err(store_error)?;
        left -= end.try_get::<i64, _>(7).map_err(store_error)?;
        // Short of a page: no more fitted, or no more waited.
        if rows.len() < page as usize || left <= 0 {
            return Ok(found);
        }
    }
}

const BACKLOG: &str = "SELECT v.no,
        (SELECT version FROM to_segment WHERE space = s.space
            AND (s.to_restore IS NULL OR NOT in_bucket) ORDER BY version DESC LIMIT 1),
        (octet_length(v.envelope) + coalesce(octet_length(v.body), 0))::bigint
    FROM spaces s CROSS JOIN LATERAL
        (SELECT version FROM to_segment WHERE space = s.space
            AND (s.to_restore IS NULL OR NOT in_bucket) ORDER BY version LIMIT 1) t
    JOIN versions v ON v.space = s.space AND v.no = t.version
    WHERE s.id = $1";

pub(super) async fn backlog(
    pool: &Pool,
    space: &ContentId,
) -> Result<Option<FlushBacklog>, StoreError> {
    let mut connection = pool.get().await?;
    let row = sqlx::query_as(BACKLOG)
        .bind(space.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    row.map(FlushBacklog::from_row).transpose()
}

pub(super) async fn store_writer(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    fresh: [u8; 16],
) -> Result<StoreWriter, StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    // Setting the term to itself makes RETURNING give the row that was there.
    let (id, last_counter, announced): (Vec<u8>, i64, bool) = sqlx::query_as(
        "INSERT INTO store_writers AS s (space, term, writer) VALUES ($1, $2, $3)
         ON CONFLICT (space, term) DO UPDATE SET term = s.term
         RETURNING writer, last_counter, announced",
    )
    .bind(space)
    .bind(to_integer(lease.term))
    .bind(fresh.as_slice())
    .fetch_one(&mut *transaction)
    .await
    .map_err(store_error)?;
    if !announced {
        // What one before it wrote and could not note any more is to be looked for.
        sqlx::query(
            "UPDATE spaces SET to_compact_since = coalesce(to_compact_since, clock_timestamp())
             WHERE space = $1
                 AND EXISTS (SELECT FROM store_writers WHERE space = $1 AND term < $2)",
        )
        .bind(space)
        .bind(to_integer(lease.term))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    }
    transaction.commit().await?;
    Ok(StoreWriter {
        id: writer_id(&id)?,
        last_counter: count(last_counter)?,
        announced,
    })
}

pub(super) async fn mark_writer_announced(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    announced: [u8; 16],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let marked =
        sqlx::query("UPDATE store_writers SET announced = true WHERE space = $1 AND writer = $2")
            .bind(space)
            .bind(announced.as_slice())
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
    if marked.rows_affected() == 0 {
        return Err(corrupt("the space has no such store writer"));
    }
    transaction.commit().await
}

pub(super) async fn store_writers(
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<[u8; 16]>, StoreError> {
    let mut connection = pool.get().await?;
    let writers: Vec<Vec<u8>> = sqlx::query_scalar(
        "SELECT w.writer FROM spaces s JOIN store_writers w ON w.space = s.space
         WHERE s.id = $1 ORDER BY w.term",
    )
    .bind(space.digest().as_slice())
    .fetch_all(&mut *connection)
    .await
    .map_err(store_error)?;
    connection.done();
    writers.iter().map(|writer| writer_id(writer)).collect()
}

/// In three transactions, so that commits wait for none that is long: the space's row is not
/// locked while versions are taken off the list. One that fails after the first leaves some of
/// them in a further segment, and nothing out; or leaves a space waiting that has nothing to write,
/// which [`note_what_waits`] mends.
pub(super) async fn record_segment(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    segment: &SegmentRow,
) -> Result<(), StoreError> {
    let (mut transaction, number) = begin_for_space(pool, lease, space).await?;
    let recorded: Option<String> = sqlx::query_scalar(
        "SELECT name FROM segments WHERE space = $1 AND writer = $2 AND counter = $3",
    )
    .bind(number)
    .bind(segment.writer.as_slice())
    .bind(to_integer(segment.counter))
    .fetch_optional(&mut *transaction)
    .await
    .map_err(store_error)?;
    match recorded {
        // Told twice. Its versions may have changed since the first time.
        Some(name) if name == segment.name => return transaction.roll_back().await,
        Some(_) => {
            return Err(corrupt(
                "a different segment is already recorded with the same counter",
            ));
        }
        None => {}
    }
    insert_segment(&mut transaction, number, segment).await?;
    if segment.counter.is_multiple_of(SEGMENTS_TO_COMPACT) {
        sqlx::query(
            "UPDATE spaces SET to_compact_since = coalesce(to_compact_since, clock_timestamp())
             WHERE space = $1",
        )
        .bind(number)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    }
    transaction.commit().await?;

    let (mut transaction, _) = begin_fenced(pool, lease, &[]).await?;
    take_off_list(&mut transaction, number, &segment.versions).await?;
    transaction.commit().await?;

    note_what_waits(pool, lease, space).await
}

/// Writes a segment's row, and how far its store writer's counter got. One that was to be
/// deleted under that very name is not any more.
pub(super) async fn insert_segment(
    connection: &mut PgConnection,
    space: i64,
    segment: &SegmentRow,
) -> Result<(), StoreError> {
    let versions: Vec<u8> = segment
        .versions
        .iter()
        .flat_map(|id| *id.digest())
        .collect();
    sqlx::query(
        "WITH writer AS (
             UPDATE store_writers SET last_counter = greatest(last_counter, $3)
             WHERE space = $1 AND writer = $2
         ), kept AS (
             DELETE FROM replaced_segments
             WHERE space = $1 AND writer = $2 AND counter = $3 AND name = $4
         )
         INSERT INTO segments (space, writer, counter, name, bytes, versions)
         VALUES ($1, $2, $3, $4, $5, $6)",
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
    Ok(())
}

/// Takes versions off the list of those to segment, but for those that changed while they
/// waited: these wait for one more segment (see the schema), as do those that a commit changes
/// right now, for which it doesn't wait. All of the statement sees the rows as they were before
/// it, so it deletes none whose mark it takes off.
async fn take_off_list(
    connection: &mut PgConnection,
    space: i64,
    versions: &[ContentId],
) -> Result<(), StoreError> {
    sqlx::query(
        "WITH known AS MATERIALIZED (
             SELECT t.space, t.version FROM unnest($1::bigint[], $2::bytea[]) AS asked (space, id)
             JOIN versions v ON v.space = asked.space AND v.id = asked.id
             JOIN to_segment t ON t.space = v.space AND t.version = v.no
             FOR UPDATE OF t SKIP LOCKED
         ),
         gone AS (
             DELETE FROM to_segment t USING known
             WHERE t.space = known.space AND t.version = known.version AND NOT t.again
         )
         UPDATE to_segment t SET again = false FROM known
         WHERE t.space = known.space AND t.version = known.version AND t.again",
    )
    // The space with each id: where it were a constant, a plan made for an empty table would
    // look for the ids among all versions of the space.
    .bind(vec![space; versions.len()])
    .bind(digests(versions))
    .execute(&mut *connection)
    .await
    .map_err(store_error)?;
    Ok(())
}

/// Notes since when the space waits for its next segment, if it does.
pub(super) async fn note_what_waits(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    sqlx::query(
        "UPDATE spaces SET to_segment_since = (
             SELECT since FROM to_segment
             WHERE space = $1 AND (spaces.to_restore IS NULL OR NOT in_bucket)
             ORDER BY version LIMIT 1
         ) WHERE space = $1",
    )
    .bind(space)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}

pub(super) async fn segments(
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<SegmentRow>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<SegmentColumns> = sqlx::query_as(
        "SELECT g.writer, g.counter, g.name, g.bytes, g.versions
         FROM spaces s JOIN segments g ON g.space = s.space
         WHERE s.id = $1
         ORDER BY g.writer, g.counter",
    )
    .bind(space.digest().as_slice())
    .fetch_all(&mut *connection)
    .await
    .map_err(store_error)?;
    connection.done();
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
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<SegmentKey>, StoreError> {
    let statement = "SELECT g.writer, g.counter, g.name
         FROM spaces s JOIN segments g ON g.space = s.space
         WHERE s.id = $1 ORDER BY g.writer, g.counter";
    keys(pool, space, statement).await
}
