//! [`CompactionStore`]: replacing segments (05 §16.4).

use std::time::Duration;

use async_trait::async_trait;
use minca_record::content_id::ContentId;

use super::backup::insert_segment;
use crate::codec;
use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::middleware::OperationKind::{Backup, Read};
use crate::model::{Lease, SegmentKey, SegmentReplacement, Shard};
use crate::sql::SqlStore;
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, Repeated, column};
use crate::traits::CompactionStore;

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

#[async_trait]
impl CompactionStore for SqlStore {
    async fn spaces_to_compact(
        &self,
        shard: Shard,
        min_age: Duration,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        let op = Operation::new("spaces_to_compact", "maintenance").with_kind(Read);
        let params: Params = &[&shard, &codec::to_milliseconds(min_age), &limit];
        self.run(op, self.read_all(TO_COMPACT, params)).await
    }

    async fn dropped_bodies(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        let op = Operation::new("dropped_bodies", "maintenance").with_kind(Read);
        self.run(op, self.read_all(DROPPED_BODIES, &[space])).await
    }

    async fn removed_versions(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        let op = Operation::new("removed_versions", "maintenance").with_kind(Read);
        self.run(op, self.read_all(REMOVED_VERSIONS, &[space]))
            .await
    }

    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &SegmentReplacement,
    ) -> StoreResult<()> {
        let op = Operation::new("replace_segments", "maintenance").with_kind(Backup);
        self.run(op, async {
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
        .await
    }

    async fn replaced_segments(&self, space: &ContentId) -> StoreResult<Vec<SegmentKey>> {
        let op = Operation::new("replaced_segments", "maintenance").with_kind(Read);
        self.run(op, self.read_all(REPLACED_SEGMENTS, &[space]))
            .await
    }

    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let op = Operation::new("mark_compacted", "maintenance").with_kind(Backup);
        self.run(op, async {
            let (mut tx, number) = self.begin_for_space(lease, space).await?;
            let sql = "DELETE FROM replaced_segments WHERE space = $1";
            tx.execute(sql, &[&number]).await?;
            tx.execute(REFRESH_NEEDS_COMPACTION, &[&number]).await?;
            tx.commit().await
        })
        .await
    }
}
