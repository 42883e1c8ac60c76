//! The statements of a [backup batch](super::backup_batch). Each statement applies to a list of
//! spaces, so the number of statements does not grow with the size of the batch.

use std::collections::BTreeMap;

use minca_record::content_id::ContentId;

use super::backend::WriteError;
use super::dialect::Sql;
use super::list::{List, ListStatement};
use super::row::Row;
use super::transaction::Transaction;
use crate::error::{StoreResult, corrupt};
use crate::model::{Lease, SegmentKey, SegmentReplacement, SegmentRow, StoreWriter};

/// A space is queued for compaction each time a store writer has written this many segments.
const SEGMENTS_PER_COMPACTION: u64 = 64;

/// The result of one change to a space's backup state. A successful [`BackupChange::Writer`]
/// returns the store writer, and every other successful change returns `None`.
pub(super) type Outcome = StoreResult<Option<StoreWriter>>;

pub(super) struct Request {
    pub(super) lease: Lease,
    pub(super) space: ContentId,
    pub(super) change: BackupChange,
}

/// A change to one space's backup state. The `Store` method that requests each change documents its
/// effect.
pub(super) enum BackupChange {
    /// Finds or creates the store writer, for `Store::store_writer`. A new store writer gets this
    /// id.
    Writer([u8; 16]),
    /// Records that the bucket lists the store writer with this id, for
    /// `Store::mark_writer_announced`.
    Announced([u8; 16]),
    /// Records an uploaded segment, for `Store::record_segment`.
    Flushed(SegmentRow),
    /// Records new segments in place of old ones, for `Store::replace_segments`.
    Replaced(SegmentReplacement),
    /// Records that a compaction has deleted the replaced segments, for `Store::mark_compacted`.
    Compacted,
}

impl BackupChange {
    /// Returns the number of version ids that the change writes or looks up.
    pub(super) fn versions(&self) -> usize {
        match self {
            Self::Flushed(segment) => segment.versions.len(),
            Self::Replaced(SegmentReplacement { new, dropped, .. }) => {
                dropped.len()
                    + new
                        .iter()
                        .map(|segment| segment.versions.len())
                        .sum::<usize>()
            }
            _ => 0,
        }
    }

    /// Returns the store writer and the segment counter that [`LOOKUP`] must search for, if the
    /// change has them.
    fn key(&self) -> (Option<[u8; 16]>, Option<u64>) {
        match self {
            Self::Announced(writer) => (Some(*writer), None),
            Self::Flushed(segment) => (Some(segment.writer), Some(segment.counter)),
            _ => (None, None),
        }
    }
}

/// An SQL condition: whether the lease term in `requested` may keep using `w`, a store writer of an
/// earlier term. The term must not use `w` while a bucket request of the earlier term could still
/// take effect. A row in `replaced_segments`, or a file that is being deleted, shows that such a
/// request may be in flight.
macro_rules! may_inherit_writer {
    () => {
        concat!(
            "w.announced AND NOT w.is_closed
            AND w.term >= (SELECT writer_term FROM leases WHERE shard = requested.shard)
            AND (SELECT true FROM replaced_segments pending WHERE pending.space = w.space LIMIT 1) IS NULL
            AND (SELECT true FROM files dropped
                WHERE dropped.space = w.space AND ",
            $crate::sql::states::file_is!(dropped, DeletingByIndex),
            " LIMIT 1) IS NULL"
        )
    };
}
pub(crate) use may_inherit_writer;

/// An SQL join that adds `w`, the space's newest store writer whose term is at most the term in
/// `requested`.
macro_rules! join_last_writer {
    () => {
        " LEFT JOIN store_writers w ON w.space = requested.space AND w.term = (
            SELECT used.term FROM store_writers used
            WHERE used.space = requested.space AND used.term <= requested.term ORDER BY used.term DESC LIMIT 1)"
    };
}
pub(crate) use join_last_writer;

/// Selects what a backup batch must know about each of its requests. `w` is the space's newest
/// store writer, and `may_use_writer` says whether the lease's term may use it. `has_named_writer`
/// and `segment_name` describe the store writer and the segment that the request names.
const LOOKUP: &str = concat!(
    "SELECT requested.position, w.writer, w.last_counter, w.announced,
        CASE WHEN w.term = requested.term THEN true ELSE ",
    may_inherit_writer!(),
    " END AS may_use_writer,
        (SELECT true FROM store_writers named
            WHERE named.space = requested.space AND named.writer = requested.writer
        ) IS NOT NULL AS has_named_writer,
        (SELECT name FROM segments g WHERE g.space = requested.space
            AND g.writer = requested.writer AND g.counter = requested.counter) AS segment_name,
        (SELECT true FROM store_writers earlier
            WHERE earlier.space = requested.space AND earlier.term < requested.term LIMIT 1
        ) IS NOT NULL AS has_earlier_writer,
        w.term
    FROM $rows",
    join_last_writer!()
);

const UPDATE_WRITERS: &str = "UPDATE store_writers AS w
    SET last_counter = greatest(w.last_counter, requested.counter), announced = w.announced OR requested.announced
    FROM $rows WHERE w.space = requested.space AND w.writer = requested.writer";

const INHERIT_WRITERS: &str = "UPDATE store_writers AS w SET term = requested.term
    FROM $rows WHERE w.space = requested.space AND w.writer = requested.writer";

const CLOSE_WRITERS: &str = "UPDATE store_writers AS w SET is_closed = true
    FROM $rows WHERE w.space = requested.space AND w.term < requested.term AND NOT w.is_closed";

/// Returns a statement that closes store writers, so that no later term inherits them. `spaces` has
/// pairs of a space's number and a term, and the statement closes the space's writers from before
/// that term. Run it in any transaction that removes the evidence of an unfinished bucket request,
/// such as a row of `replaced_segments`; see [`may_inherit_writer`].
pub(super) fn close_writers(spaces: &[(i64, u64)]) -> ListStatement<'_> {
    List::of(spaces)
        .with("space", |(space, _)| *space)
        .with("term", |(_, term)| *term)
        .statement(CLOSE_WRITERS)
}

const QUEUE_DELETION: &str = "INSERT INTO replaced_segments (space, writer, counter, name)
    SELECT * FROM $rows WHERE true ON CONFLICT DO NOTHING";

/// Removes flushed versions from the flush queue. A version has `is_requeued` set if it gained a
/// body while it was queued. Such a version only has that flag cleared, and stays queued so that
/// the next segment has its body. In Postgres, the DELETE and the UPDATE both see the rows as they
/// were before the statement, so their order does not matter.
const DEQUEUE: Sql = Sql::PerDatabase {
    postgres: "WITH flushed AS MATERIALIZED (
            SELECT q.space, q.version FROM $rows
            JOIN versions v ON v.space = requested.space AND same_id(v.id, requested.id)
            JOIN flush_queue q ON q.space = v.space AND q.version = v.no
        ), dequeued AS (
            DELETE FROM flush_queue q USING flushed
            WHERE q.space = flushed.space AND q.version = flushed.version AND NOT q.is_requeued
        )
        UPDATE flush_queue q SET is_requeued = false FROM flushed
        WHERE q.space = flushed.space AND q.version = flushed.version AND q.is_requeued",
    sqlite: "DELETE FROM flush_queue WHERE NOT is_requeued AND space = requested.space
            AND version = (SELECT no FROM versions WHERE space = requested.space AND id = requested.id);
        UPDATE flush_queue SET is_requeued = false WHERE is_requeued AND space = requested.space
            AND version = (SELECT no FROM versions WHERE space = requested.space AND id = requested.id)",
};

/// Deletes the `dropped_bodies` rows of the listed versions, once compaction has removed their
/// bodies from all segments.
const CLEAR_DROPPED: Sql = Sql::PerDatabase {
    postgres: "WITH compacted AS MATERIALIZED (
            SELECT v.space, v.no FROM $rows
            JOIN versions v ON v.space = requested.space AND same_id(v.id, requested.id)
        )
        DELETE FROM dropped_bodies d USING compacted
        WHERE d.space = compacted.space AND d.version = compacted.no",
    sqlite: "DELETE FROM dropped_bodies WHERE space = requested.space
            AND version = (SELECT no FROM versions WHERE space = requested.space AND id = requested.id)",
};

/// Updates the times since which each space has needed a flush and a compaction. After a
/// compaction, a space needs another one only for the data that was dropped or removed while the
/// compaction ran.
const UPDATE_SPACES: &str = "UPDATE spaces AS s SET
        unflushed_since = CASE WHEN NOT requested.is_flushed THEN s.unflushed_since ELSE (
            SELECT since FROM flush_queue
            WHERE space = s.space AND (s.restore_priority IS NULL OR NOT in_bucket)
            ORDER BY version LIMIT 1
        ) END,
        needs_compaction_since = CASE WHEN requested.is_compacted THEN (
            SELECT min(since) FROM (
                SELECT min(since) AS since FROM dropped_bodies remaining WHERE space = s.space
                UNION ALL
                SELECT min(since) FROM removed_versions WHERE space = s.space
            ) AS oldest
        ) ELSE coalesce(s.needs_compaction_since,
            CASE WHEN requested.needs_compaction THEN clock_timestamp() END) END,
        needs_listing = requested.needs_listing OR (s.needs_listing AND NOT requested.is_compacted)
    FROM $rows WHERE s.space = requested.space";

/// A space's number and a store writer's id.
type WriterKey = (i64, [u8; 16]);

/// The rows that one backup batch writes. Each tuple starts with the space's number.
#[derive(Default)]
struct Writes<'a> {
    new_writers: Vec<(i64, u64, [u8; 16])>,
    inherited_writers: Vec<(i64, u64, [u8; 16])>,
    /// The highest new segment counter of each store writer, and whether the bucket now lists the
    /// writer.
    writers: Vec<(WriterKey, (u64, bool))>,
    segments: Vec<(i64, &'a SegmentRow)>,
    /// The keys of the newly recorded segments. If a segment with the same key is queued for
    /// deletion in `replaced_segments`, that deletion is cancelled.
    uploaded: Vec<(i64, SegmentKey)>,
    retired: Vec<(i64, SegmentKey)>,
    flushed: Vec<(i64, ContentId)>,
    dropped: Vec<(i64, ContentId)>,
    /// The spaces whose compaction has finished, each with the term of its lease.
    compacted: Vec<(i64, u64)>,
    spaces: Vec<SpaceWrite>,
}

#[derive(Default)]
struct SpaceWrite {
    space: i64,
    is_flushed: bool,
    is_compacted: bool,
    needs_compaction: bool,
    needs_listing: bool,
}

/// Applies the changes of a backup batch in `tx`, and returns the outcome of each. Each request is
/// paired with the number of its space's row, and no two requests may be for the same space.
pub(super) async fn apply(
    tx: &mut Transaction<'_>,
    requests: &[(i64, &Request)],
) -> StoreResult<Vec<Outcome>> {
    let mut writes = Writes::default();
    let mut outcomes = vec![Ok(None); requests.len()];
    for row in tx.fetch_rows(&lookup(requests)).await? {
        let position = row.position(requests.len())?;
        outcomes[position] = writes.add(requests[position], &row);
    }
    let rejection = |error| match error {
        WriteError::Rejected(_) => corrupt("a segment or store writer is already recorded"),
        WriteError::Store(error) => error,
    };
    tx.write_lists(&writes.statements())
        .await
        .map_err(rejection)?;
    for statement in writes.later_statements() {
        tx.fetch_rows(&statement).await?;
    }
    Ok(outcomes)
}

fn lookup<'a>(requests: &'a [(i64, &'a Request)]) -> ListStatement<'a> {
    List::of(requests)
        .with_position()
        .with("space", |(space, _)| *space)
        .with("shard", |(_, request)| request.lease.shard)
        .with("term", |(_, request)| request.lease.term)
        .with("writer", |(_, request)| request.change.key().0)
        .with("counter", |(_, request)| request.change.key().1)
        .statement(LOOKUP)
}

impl<'a> Writes<'a> {
    /// Adds the writes of a request, given the request's row of [`LOOKUP`]. A request that fails
    /// adds nothing.
    fn add(&mut self, (space, request): (i64, &'a Request), found: &Row) -> Outcome {
        let unchanged = SpaceWrite {
            space,
            ..SpaceWrite::default()
        };

        match &request.change {
            BackupChange::Writer(new_id) => {
                let term = request.lease.term;
                let writer = if found.get::<Option<bool>>("may_use_writer")? == Some(true) {
                    let writer = StoreWriter {
                        id: found.get("writer")?,
                        last_counter: found.get("last_counter")?,
                        announced: found.get("announced")?,
                    };
                    if found.get::<u64>("term")? < term {
                        self.inherited_writers.push((space, term, writer.id));
                    }
                    writer
                } else {
                    self.new_writers.push((space, term, *new_id));
                    StoreWriter {
                        id: *new_id,
                        last_counter: 0,
                        announced: false,
                    }
                };

                // The space had a store writer in an earlier term, which may have uploaded segments
                // without recording them. Schedule a compaction that lists the bucket to find such
                // segments.
                if !writer.announced && found.get("has_earlier_writer")? {
                    self.spaces.push(SpaceWrite {
                        needs_compaction: true,
                        needs_listing: true,
                        ..unchanged
                    });
                }
                return Ok(Some(writer));
            }
            BackupChange::Announced(writer) if found.get("has_named_writer")? => {
                self.writers.push(((space, *writer), (0, true)))
            }
            BackupChange::Announced(_) => {
                return Err(corrupt("the space has no such store writer"));
            }
            BackupChange::Flushed(segment) => match found.get::<Option<&str>>("segment_name")? {
                // The segment is already recorded, so this request is a retry. Do not remove the
                // segment's versions from the flush queue again: one of them may have gained a body
                // since the first request, and been queued for another flush.
                Some(name) if name == segment.name => {}
                Some(_) => {
                    return Err(corrupt(
                        "a different segment is already recorded with the same counter",
                    ));
                }
                None => {
                    self.add_segments(space, std::slice::from_ref(segment));
                    self.flushed
                        .extend(segment.versions.iter().map(|id| (space, *id)));
                    self.spaces.push(SpaceWrite {
                        is_flushed: true,
                        needs_compaction: segment.counter.is_multiple_of(SEGMENTS_PER_COMPACTION),
                        ..unchanged
                    });
                }
            },
            BackupChange::Replaced(SegmentReplacement { new, old, dropped }) => {
                self.add_segments(space, new);
                self.retired
                    .extend(old.iter().map(|key| (space, key.clone())));
                self.dropped.extend(dropped.iter().map(|id| (space, *id)));
            }
            BackupChange::Compacted => {
                self.compacted.push((space, request.lease.term));
                self.spaces.push(SpaceWrite {
                    is_compacted: true,
                    ..unchanged
                });
            }
        }

        Ok(None)
    }

    fn add_segments(&mut self, space: i64, segments: &'a [SegmentRow]) {
        let mut writers = BTreeMap::new();
        for segment in segments {
            let (counter, _) = writers.entry((space, segment.writer)).or_insert((0, false));
            *counter = segment.counter.max(*counter);
            self.segments.push((space, segment));
            self.uploaded.push((space, segment.into()));
        }
        self.writers.extend(writers);
    }

    /// Returns the statements that can run together, because none reads a row that another writes.
    fn statements(&self) -> [ListStatement<'_>; 10] {
        [
            writer_list(&self.new_writers).insert_into("store_writers"),
            writer_list(&self.inherited_writers).statement(INHERIT_WRITERS),
            close_writers(&self.compacted),
            List::of(&self.writers)
                .with("space", |((space, _), _)| *space)
                .with("writer", |((_, writer), _)| writer)
                .with("counter", |(_, (counter, _))| *counter)
                .with("announced", |(_, (_, announced))| *announced)
                .statement(UPDATE_WRITERS),
            List::of(&self.segments)
                .with("space", |(space, _)| *space)
                .with("writer", |(_, row)| &row.writer)
                .with("counter", |(_, row)| row.counter)
                .with("name", |(_, row)| &row.name)
                .with("bytes", |(_, row)| row.bytes)
                .with("versions", |(_, row)| {
                    row.versions
                        .iter()
                        .flat_map(|id| *id.digest())
                        .collect::<Vec<_>>()
                })
                .insert_into("segments"),
            key_list(&self.uploaded).delete_from("replaced_segments"),
            key_list(&self.retired).delete_from("segments"),
            key_list(&self.retired).statement(QUEUE_DELETION),
            id_list(&self.dropped).delete_from("removed_versions"),
            List::of(&self.compacted)
                .with("space", |(space, _)| *space)
                .delete_from("replaced_segments"),
        ]
    }

    /// Returns the statements that must run one at a time, after [`Writes::statements`].
    fn later_statements(&self) -> [ListStatement<'_>; 3] {
        [
            id_list(&self.flushed).statement(DEQUEUE),
            id_list(&self.dropped).statement(CLEAR_DROPPED),
            List::of(&self.spaces)
                .with("space", |row| row.space)
                .with("is_flushed", |row| row.is_flushed)
                .with("is_compacted", |row| row.is_compacted)
                .with("needs_compaction", |row| row.needs_compaction)
                .with("needs_listing", |row| row.needs_listing)
                .statement(UPDATE_SPACES),
        ]
    }
}

fn writer_list(rows: &[(i64, u64, [u8; 16])]) -> List<'_, (i64, u64, [u8; 16])> {
    List::of(rows)
        .with("space", |(space, ..)| *space)
        .with("term", |(_, term, _)| *term)
        .with("writer", |(.., writer)| writer)
}

fn key_list(rows: &[(i64, SegmentKey)]) -> List<'_, (i64, SegmentKey)> {
    List::of(rows)
        .with("space", |(space, _)| *space)
        .with("writer", |(_, key)| &key.writer)
        .with("counter", |(_, key)| key.counter)
        .with("name", |(_, key)| &key.name)
}

fn id_list(rows: &[(i64, ContentId)]) -> List<'_, (i64, ContentId)> {
    List::of(rows)
        .with("space", |(space, _)| *space)
        .with("id", |(_, id)| id)
}

/// Applies `map` to every statement that a backup batch can run, and returns the results. The tests
/// of query plans use this function.
#[cfg(test)]
pub(crate) fn map_statements<T>(map: fn(&ListStatement<'_>) -> T) -> Vec<T> {
    let writes = Writes::default();
    let mut statements = vec![lookup(&[])];
    statements.extend(writes.statements());
    statements.extend(writes.later_statements());
    statements.iter().map(map).collect()
}
