//! Replacing segments (05 §16.4).

use std::time::Duration;

use minca_record::content_id::ContentId;

use super::backup::insert_segment;
use crate::codec;
use crate::error::StoreFuture;
use crate::middleware::Operation;
use crate::middleware::OperationKind::{Backup, Read};
use crate::model::{Lease, SegmentKey, SegmentReplacement, Shard};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, Repeated, column};

/// `$2` is the minimum age in milliseconds.
pub(crate) const TO_COMPACT: Sql = Sql::PerDatabase {
    postgres: "SELECT id FROM spaces
        WHERE shard = $1 AND is_hosted AND restore_priority IS NULL
            AND needs_compaction_since <= clock_timestamp() - $2 * interval '1 millisecond'
        ORDER BY needs_compaction_since, space LIMIT $3",
    sqlite: "SELECT id FROM spaces
        WHERE shard = $1 AND is_hosted AND restore_priority IS NULL
            AND needs_compaction_since <= CAST(unixepoch('subsec') * 1000 AS INTEGER) - $2
        ORDER BY needs_compaction_since, space LIMIT $3",
};

pub(crate) const DROPPED_BODIES: &str = "SELECT v.id FROM spaces s
    INNER JOIN dropped_bodies d ON d.space = s.space
    INNER JOIN versions v ON v.space = d.space AND v.no = d.version
    WHERE s.id = $1 ORDER BY d.version";

pub(crate) const REMOVED_VERSIONS: &str = "SELECT removed.id FROM spaces s
    INNER JOIN removed_versions removed ON removed.space = s.space
    WHERE s.id = $1 ORDER BY removed.id";

/// Moves segments from `segments` to `replaced_segments`.
const RETIRE_SEGMENTS: Sql = Sql::PerDatabase {
    postgres: "WITH old AS (
            SELECT * FROM unnest($1::bigint[], $2::bytea[], $3::bigint[], $4::text[])
                AS old (space, writer, counter, name)
        ), deleted AS (
            DELETE FROM segments g USING old
            WHERE g.space = old.space AND g.writer = old.writer AND g.counter = old.counter
                AND g.name = old.name
        )
        INSERT INTO replaced_segments (space, writer, counter, name)
        SELECT space, writer, counter, name FROM old
        ON CONFLICT DO NOTHING",
    sqlite: "DELETE FROM segments WHERE space = $1 AND writer = $2 AND counter = $3 AND name = $4;
        INSERT INTO replaced_segments (space, writer, counter, name) VALUES ($1, $2, $3, $4)
        ON CONFLICT DO NOTHING",
};

/// Deletes the records of dropped bodies and removed versions that no segment contains any more.
const CLEAR_DROPPED: Sql = Sql::PerDatabase {
    postgres: "WITH compacted AS MATERIALIZED (
            SELECT v.space, v.no FROM unnest($1::bigint[], $2::bytea[]) AS requested (space, id)
            JOIN versions v ON v.space = requested.space AND v.id = requested.id
        ), removed AS (
            DELETE FROM removed_versions r
            USING unnest($1::bigint[], $2::bytea[]) AS requested (space, id)
            WHERE r.space = requested.space AND r.id = requested.id
        )
        DELETE FROM dropped_bodies d USING compacted
        WHERE d.space = compacted.space AND d.version = compacted.no",
    sqlite: "DELETE FROM removed_versions
        WHERE space = $1 AND id IN (SELECT unhex(value) FROM json_each($2));
        DELETE FROM dropped_bodies WHERE space = $1 AND version IN (
            SELECT v.no FROM json_each($2) AS requested
            CROSS JOIN versions v ON v.space = $1 AND v.id = unhex(requested.value)
        )",
};

const REPLACED_SEGMENTS: &str = "SELECT g.writer, g.counter, g.name
    FROM spaces s INNER JOIN replaced_segments g ON g.space = s.space
    WHERE s.id = $1 ORDER BY g.writer, g.counter, g.name";

const REFRESH_NEEDS_COMPACTION: &str = "UPDATE spaces SET needs_compaction_since = (
        SELECT min(since) FROM (
            SELECT min(since) AS since FROM dropped_bodies WHERE space = $1
            UNION ALL
            SELECT min(since) FROM removed_versions WHERE space = $1
        ) AS oldest
    ) WHERE space = $1";

/// Rewriting segments (05 §16.4).
impl Store {
    /// At most `limit` spaces that have needed compaction for at least `min_age`, oldest first. The
    /// causes are a dropped body, many small segments, or writes by an earlier owner.
    pub fn spaces_to_compact(
        &self,
        shard: Shard,
        min_age: Duration,
        limit: usize,
    ) -> StoreFuture<'_, Vec<ContentId>> {
        let op = Operation::new("spaces_to_compact", "maintenance").with_kind(Read);
        self.run(op, async move {
            let params: Params = &[&shard, &codec::to_milliseconds(min_age), &limit];
            self.read_all(TO_COMPACT, params).await
        })
    }

    /// Versions whose dropped bodies a segment may still contain.
    pub fn dropped_bodies<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, Vec<ContentId>> {
        let op = Operation::new("dropped_bodies", "maintenance").with_kind(Read);
        self.run(
            op,
            async move { self.read_all(DROPPED_BODIES, &[space]).await },
        )
    }

    /// Pruned versions ([`Store::prune`](crate::Store::prune)) that a segment may
    /// still contain.
    pub fn removed_versions<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, Vec<ContentId>> {
        let op = Operation::new("removed_versions", "maintenance").with_kind(Read);
        self.run(op, async move {
            self.read_all(REMOVED_VERSIONS, &[space]).await
        })
    }

    /// Atomically records uploaded segments in place of others, which become
    /// [`Self::replaced_segments`].
    pub fn replace_segments<'a>(
        &'a self,
        lease: &'a Lease,
        space: &'a ContentId,
        replacement: &'a SegmentReplacement,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("replace_segments", "maintenance").with_kind(Backup);
        self.run(op, async move {
            let SegmentReplacement { new, old, dropped } = replacement;
            let (mut tx, number) = self.begin_for_space(lease, space).await?;
            for segment in new {
                insert_segment(&mut tx, number, segment).await?;
            }
            let columns: Params = &[
                &Repeated::new(number, old),
                &column(old, |key| key.writer),
                &column(old, |key| key.counter),
                &column(old, |key| &key.name),
            ];
            tx.execute_batch(RETIRE_SEGMENTS, columns).await?;
            tx.execute(CLEAR_DROPPED, &[&Repeated::new(number, dropped), dropped])
                .await?;
            tx.commit().await
        })
    }

    /// Segments that compaction has superseded and that must be deleted from the bucket.
    pub fn replaced_segments<'a>(
        &'a self,
        space: &'a ContentId,
    ) -> StoreFuture<'a, Vec<SegmentKey>> {
        let op = Operation::new("replaced_segments", "maintenance").with_kind(Read);
        self.run(op, async move {
            self.read_all(REPLACED_SEGMENTS, &[space]).await
        })
    }

    /// Records that the replaced segments were deleted. The space stays queued if it has needed
    /// compaction again since.
    pub fn mark_compacted<'a>(
        &'a self,
        lease: &'a Lease,
        space: &'a ContentId,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("mark_compacted", "maintenance").with_kind(Backup);
        self.run(op, async move {
            let (mut tx, number) = self.begin_for_space(lease, space).await?;
            let sql = "DELETE FROM replaced_segments WHERE space = $1";
            tx.execute(sql, &[&number]).await?;
            tx.execute(REFRESH_NEEDS_COMPACTION, &[&number]).await?;
            tx.commit().await
        })
    }
}
