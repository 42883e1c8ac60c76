//! Metadata backups (08 §14.1), the flush queue and segments (05 §16.2–16.4).

use std::time::Duration;

use minca_record::content_id::ContentId;
use rows::StoredVersion;
use store_macros::operation;

use crate::codec;
use crate::error::{StoreError, StoreResult};
use crate::model::{
    BackupLag, FlushBacklog, HostedSpace, Lease, PendingMetadata, SegmentKey, SegmentRow, Shard,
    StoreWriter,
};
use crate::sql::Store;
use crate::sql::backup_writes::BackupChange;
use crate::sql::dialect::Sql;
use crate::sql::operations::spaces::lifecycle::select_spaces;
use crate::sql::row::{FromRow, Row, impl_from_row, required};
use crate::sql::states::file_is;

/// An SQL condition: whether the space `s` must have a metadata backup, because it is hosted or
/// something references it.
macro_rules! is_referenced {
    () => {
        concat!(
            "s.is_hosted OR s.deleting_since IS NULL AND (s.by_operator OR s.is_carry_space
                OR (SELECT true FROM decisions WHERE suspended_space = s.id) IS NOT NULL
                OR EXISTS (SELECT 1 FROM passes p
                    WHERE p.space = s.id AND ",
            $crate::sql::states::pass_retains_space!(p),
            "))"
        )
    };
}
pub(super) use is_referenced;

/// Selects the [`PendingMetadata`] of the spaces that match `$filter`.
macro_rules! select_pending_metadata {
    ($filter:literal) => {
        select_spaces!(where $filter, concat!(is_referenced!(), " AS is_referenced"))
    };
}

pub(crate) const PENDING_METADATA_OF_SHARD: &str = select_pending_metadata!(
    "s.shard = $1 AND s.backup_revision <> s.revision ORDER BY s.space LIMIT $2"
);

const PENDING_METADATA_OF_SPACE: &str =
    select_pending_metadata!("s.id = $1 AND s.backup_revision <> s.revision");

/// Marks the metadata backup of the space `$1` as out of date, if the space's revision is above
/// `$2`. A worker runs this statement when it has written the backup at revision `$2` and then
/// finds its lease lost. That write may have overwritten a newer backup, so the shard's current
/// owner must write the backup again. With SQLite there is only one worker, so no other worker can
/// have written a newer backup, and the statement is empty.
const INVALIDATE_METADATA: Sql = Sql::PerDatabase {
    postgres: "WITH outdated AS (
            UPDATE spaces SET revision = revision + 1 WHERE id = $1 AND revision > $2
            RETURNING shard, id
        )
        INSERT INTO outbox (shard, space, kind) SELECT shard, id, 0 FROM outdated",
    sqlite: "",
};

/// Selects the spaces of the shard `$1` that have unflushed versions. Retained spaces are included,
/// because a restore can recover their versions only if those were flushed to the bucket.
pub(crate) const TO_FLUSH: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND deleting_since IS NULL AND unflushed_since IS NOT NULL
    ORDER BY unflushed_since, space LIMIT $2";

/// Selects the [`BackupLag`] of the shards `$1`. For each shard, the statement reads the oldest
/// pending flush, compaction and file fetch, each as the first entry of an index. It also counts up
/// to `$2` files to fetch. The `LIMIT` clauses in the subqueries make Postgres use an index for
/// each space's files. On SQLite, every space is in shard 0.
pub(crate) const LAG: Sql = Sql::PerDatabase {
    postgres: concat!(
        "WITH requested AS MATERIALIZED (SELECT unnest($1::integer[]) AS shard)
        SELECT
            greatest(extract(epoch FROM clock_timestamp() - min(flush.since)) * 1000, 0)::bigint,
            greatest(extract(epoch FROM clock_timestamp() - min(compaction.since)) * 1000, 0)::bigint,
            greatest(extract(epoch FROM clock_timestamp())::bigint - min(file_fetch.since), 0),
            (SELECT count(*) FROM (
                SELECT FROM requested
                CROSS JOIN LATERAL (
                    SELECT space FROM spaces
                    WHERE shard = requested.shard AND is_hosted AND files_to_fetch_since IS NOT NULL
                    ORDER BY files_to_fetch_since, space LIMIT $2
                ) s
                CROSS JOIN LATERAL (
                    SELECT FROM files WHERE space = s.space AND ",
        file_is!(ToFetch),
        " ORDER BY since, id, size LIMIT $2
                ) file
                LIMIT $2
            ) counted)
        FROM requested
        LEFT JOIN LATERAL (
            SELECT unflushed_since AS since FROM spaces
            WHERE shard = requested.shard AND deleting_since IS NULL AND unflushed_since IS NOT NULL
            ORDER BY unflushed_since, space LIMIT 1
        ) flush ON true
        LEFT JOIN LATERAL (
            SELECT needs_compaction_since AS since FROM spaces
            WHERE shard = requested.shard AND is_hosted AND needs_compaction_since IS NOT NULL
                AND restore_priority IS NULL
            ORDER BY needs_compaction_since, space LIMIT 1
        ) compaction ON true
        LEFT JOIN LATERAL (
            SELECT files_to_fetch_since AS since FROM spaces
            WHERE shard = requested.shard AND is_hosted AND files_to_fetch_since IS NOT NULL
            ORDER BY files_to_fetch_since, space LIMIT 1
        ) file_fetch ON true"
    ),
    sqlite: concat!(
        "SELECT
            coalesce(max(CAST(unixepoch('subsec') * 1000 AS INTEGER) - (
                SELECT unflushed_since FROM spaces
                WHERE shard = 0 AND deleting_since IS NULL AND unflushed_since IS NOT NULL
                ORDER BY unflushed_since, space LIMIT 1
            ), 0), 0),
            coalesce(max(CAST(unixepoch('subsec') * 1000 AS INTEGER) - (
                SELECT needs_compaction_since FROM spaces
                WHERE shard = 0 AND is_hosted AND needs_compaction_since IS NOT NULL
                    AND restore_priority IS NULL
                ORDER BY needs_compaction_since, space LIMIT 1
            ), 0), 0),
            coalesce(max(unixepoch() - (
                SELECT files_to_fetch_since FROM spaces
                WHERE shard = 0 AND is_hosted AND files_to_fetch_since IS NOT NULL
                ORDER BY files_to_fetch_since, space LIMIT 1
            ), 0), 0),
            (SELECT count(*) FROM (
                SELECT 1 FROM spaces s INDEXED BY spaces_with_files_to_fetch
                CROSS JOIN files f INDEXED BY files_to_fetch ON f.space = s.space AND ",
        file_is!(f, ToFetch),
        " WHERE s.shard = 0 AND s.is_hosted AND s.files_to_fetch_since IS NOT NULL
                LIMIT $2
            ) AS counted)
        WHERE 0 IN (SELECT value FROM json_each($1))"
    ),
};

/// Selects the [`FlushBacklog`] of the space `$1`. During a restore, versions that were read from
/// the bucket are not part of the backlog.
const BACKLOG: Sql = Sql::PerDatabase {
    postgres: "SELECT v.no AS first,
            (SELECT version FROM flush_queue WHERE space = s.space
                AND (s.restore_priority IS NULL OR NOT in_bucket) ORDER BY version DESC LIMIT 1) AS last,
            v.stub_bytes + v.body_bytes AS first_bytes,
            s.backup_revision <> s.revision AS is_metadata_pending
        FROM spaces s CROSS JOIN LATERAL
            (SELECT version FROM flush_queue WHERE space = s.space
                AND (s.restore_priority IS NULL OR NOT in_bucket) ORDER BY version LIMIT 1) q
        JOIN versions v ON v.space = s.space AND v.no = q.version
        WHERE s.id = $1",
    sqlite: "SELECT v.no AS first,
            (SELECT version FROM flush_queue WHERE space = s.space
                AND (s.restore_priority IS NULL OR NOT in_bucket) ORDER BY version DESC LIMIT 1) AS last,
            v.stub_bytes + v.body_bytes AS first_bytes,
            s.backup_revision <> s.revision AS is_metadata_pending
        FROM spaces s CROSS JOIN versions v ON v.no =
            (SELECT version FROM flush_queue WHERE space = s.space
                AND (s.restore_priority IS NULL OR NOT in_bucket) ORDER BY version LIMIT 1)
        WHERE s.id = $1",
};

const DEQUEUE: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM flush_queue WHERE space = $1 AND version = ANY ($2)",
    sqlite: "DELETE FROM flush_queue
        WHERE space = $1 AND version IN (SELECT value FROM json_each($2))",
};

pub(super) const REFRESH_UNFLUSHED_SINCE: &str = "UPDATE spaces
    SET unflushed_since = (SELECT since FROM flush_queue WHERE space = $1 ORDER BY version LIMIT 1)
    WHERE space = $1";

const WRITERS: &str =
    "SELECT w.writer FROM spaces s INNER JOIN store_writers w ON w.space = s.space
    WHERE s.id = $1 ORDER BY w.term";

const SEGMENTS: &str = "SELECT g.writer, g.counter, g.name, g.bytes, g.versions
    FROM spaces s INNER JOIN segments g ON g.space = s.space
    WHERE s.id = $1 ORDER BY g.writer, g.counter";

const SEGMENT_KEYS: &str = "SELECT g.writer, g.counter, g.name
    FROM spaces s INNER JOIN segments g ON g.space = s.space
    WHERE s.id = $1 ORDER BY g.writer, g.counter";

/// Metadata backups, and flushing versions to segments.
impl Store {
    /// Returns at most `limit` spaces whose metadata backups must be written or deleted.
    #[operation("backup", Read)]
    pub async fn pending_metadata_backups(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<PendingMetadata>> {
        self.read_all(PENDING_METADATA_OF_SHARD, &[&shard, &limit])
            .await
    }

    /// Returns the space's row, if its metadata backup must be written or deleted.
    #[operation("backup", Read)]
    pub async fn pending_metadata_backup(
        &self,
        space: &ContentId,
    ) -> StoreResult<Option<PendingMetadata>> {
        self.read_optional(PENDING_METADATA_OF_SPACE, &[space])
            .await
    }

    /// Records the revision at which a space's metadata backup was written or deleted.
    #[operation("backup", Space)]
    pub async fn mark_metadata_backed_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> StoreResult<()> {
        let begun = self.begin_for_space(lease, space).await;
        if matches!(begun, Err(StoreError::Fenced)) {
            self.write(INVALIDATE_METADATA, &[space, &revision]).await?;
        }
        let (mut tx, number) = begun?;
        let sql = "UPDATE spaces SET backup_revision = $2 WHERE space = $1";
        tx.execute(sql, &[&number, &revision]).await?;
        tx.commit().await
    }

    /// Returns at most `limit` spaces with unflushed versions or bodies, oldest first.
    #[operation("backup", Read)]
    pub async fn spaces_to_flush(&self, shard: Shard, limit: usize) -> StoreResult<Vec<ContentId>> {
        self.read_all(TO_FLUSH, &[&shard, &limit]).await
    }

    /// Returns the backup lag of `shards`. The number of files to fetch is counted only up to
    /// `max_files`. Apart from that count, the query's cost does not grow with the backlog.
    #[operation("backup", Read)]
    pub async fn backup_lag(&self, shards: &[Shard], max_files: usize) -> StoreResult<BackupLag> {
        let lag = self.read_optional(LAG, &[&shards, &max_files]).await?;
        Ok(lag.unwrap_or_default())
    }

    /// Returns the space's unflushed versions in commit order, up to a total of `max_bytes`. The
    /// first version is returned even if it is larger. Some versions may be
    /// [damaged](StoredVersion::is_damaged), so a flush must call [`Store::versions_to_flush`]
    /// instead, which leaves those out.
    #[operation("backup", Read)]
    pub async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>> {
        let numbered = self
            .backend
            .bulk_reads()
            .unflushed_versions(space, max_bytes)
            .await?;
        Ok(numbered.into_iter().map(|(_, version)| version).collect())
    }

    /// Like [`Store::unflushed_versions`], but takes damaged versions out of the flush queue, so
    /// that they do not block the intact ones. Calls `on_damage` before removing any.
    #[operation("backup", Read, name = "unflushed_versions")]
    pub async fn versions_to_flush(
        &self,
        lease: &Lease,
        space: &ContentId,
        max_bytes: usize,
        on_damage: &(dyn Fn() + Sync),
    ) -> StoreResult<Vec<StoredVersion>> {
        loop {
            let numbered = self
                .backend
                .bulk_reads()
                .unflushed_versions(space, max_bytes)
                .await?;
            // Identify the damaged versions by row number and not by id, because the damage may
            // be in the id.
            let damaged = numbered.iter().filter(|(_, version)| version.is_damaged());
            let damaged: Vec<i64> = damaged.map(|(no, _)| *no).collect();
            if damaged.is_empty() {
                return Ok(numbered.into_iter().map(|(_, version)| version).collect());
            }
            on_damage();
            let (mut tx, number) = self.begin_for_space(lease, space).await?;
            tx.execute(DEQUEUE, &[&number, &damaged]).await?;
            tx.execute(REFRESH_UNFLUSHED_SINCE, &[&number]).await?;
            tx.commit().await?;
        }
    }

    /// Returns the row numbers of a space's first and last unflushed version, and the size of the
    /// first, without reading the versions' contents. Returns `None` if every version is flushed.
    #[operation("backup", Read)]
    pub async fn flush_backlog(&self, space: &ContentId) -> StoreResult<Option<FlushBacklog>> {
        self.read_optional(BACKLOG, &[space]).await
    }

    /// Returns the space's store writer for this lease's term. After a
    /// [handover](Self::hand_over_leases), the term inherits the previous term's store writer,
    /// unless a bucket request of that term may still take effect. A term that has no store writer
    /// and inherits none gets a new one with the id `new_id`.
    #[operation("backup", Backup)]
    pub async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        new_id: [u8; 16],
    ) -> StoreResult<StoreWriter> {
        let writer = self.change_backup(lease, space, BackupChange::Writer(new_id));
        required(writer.await?)
    }

    /// Returns the ids of the space's store writers, for all terms known to this database.
    #[operation("backup", Read)]
    pub async fn store_writers(&self, space: &ContentId) -> StoreResult<Vec<[u8; 16]>> {
        self.read_all(WRITERS, &[space]).await
    }

    /// Records that `host/writers/…` in the bucket lists the store writer.
    #[operation("backup", Backup)]
    pub async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> StoreResult<()> {
        self.change_backup(lease, space, BackupChange::Announced(writer))
            .await
            .map(drop)
    }

    /// Records an uploaded segment and marks its versions as flushed.
    #[operation("backup", Backup)]
    pub async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> StoreResult<()> {
        let change = BackupChange::Flushed(segment.clone());
        self.change_backup(lease, space, change).await.map(drop)
    }

    /// Returns a space's recorded segments, ordered by store writer and counter.
    #[operation("backup", Read)]
    pub async fn segments(&self, space: &ContentId) -> StoreResult<Vec<SegmentRow>> {
        self.read_all(SEGMENTS, &[space]).await
    }

    /// Like [`Self::segments`], but returns only the keys.
    #[operation("backup", Read)]
    pub async fn segment_keys(&self, space: &ContentId) -> StoreResult<Vec<SegmentKey>> {
        self.read_all(SEGMENT_KEYS, &[space]).await
    }
}

impl FromRow for PendingMetadata {
    fn from_row(row: Row) -> StoreResult<PendingMetadata> {
        Ok(PendingMetadata {
            is_referenced: row.get("is_referenced")?,
            row: HostedSpace::from_row(row)?,
        })
    }
}

impl FromRow for BackupLag {
    fn from_row(row: Row) -> StoreResult<BackupLag> {
        Ok(BackupLag {
            flush: Duration::from_millis(row.get(0)?),
            compaction: Duration::from_millis(row.get(1)?),
            file_fetch: Duration::from_secs(row.get(2)?),
            files_to_fetch: row.get(3)?,
        })
    }
}

impl_from_row!(FlushBacklog {
    first,
    last,
    first_bytes,
    is_metadata_pending
});

impl_from_row!(SegmentKey {
    writer,
    counter,
    name
});

impl FromRow for SegmentRow {
    fn from_row(row: Row) -> StoreResult<SegmentRow> {
        let ids = row.get::<&[u8]>(4)?.chunks(32).map(codec::id);
        Ok(SegmentRow {
            writer: row.get(0)?,
            counter: row.get(1)?,
            name: row.get(2)?,
            bytes: row.get(3)?,
            versions: ids.collect::<Result<_, _>>()?,
        })
    }
}
