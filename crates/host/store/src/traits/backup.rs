//! The database's record of the bucket: backup, compaction, restore and scrub.

use std::time::Duration;

use async_trait::async_trait;
use engine::rows::StoredVersion;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::{
    BackedUpSpace, BackupLag, FlushBacklog, Lease, PendingMetadata, SegmentKey, SegmentReplacement,
    SegmentRow, Shard, SpaceCounters, StoreWriter,
};

/// Metadata backups, and flushing versions to segments.
#[async_trait]
pub trait BackupStore: Send + Sync {
    /// At most `limit` spaces whose metadata backups must be written or deleted.
    async fn pending_metadata_backups(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<PendingMetadata>>;

    /// The space's row, if its metadata backup must be written or deleted.
    async fn pending_metadata_backup(
        &self,
        space: &ContentId,
    ) -> StoreResult<Option<PendingMetadata>>;

    /// Records the revision at which a space's metadata backup was written or deleted.
    async fn mark_metadata_backed_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> StoreResult<()>;

    /// At most `limit` spaces with unflushed versions or bodies, oldest first.
    async fn spaces_to_flush(&self, shard: Shard, limit: usize) -> StoreResult<Vec<ContentId>>;

    /// The backup lag of these shards. The cost does not depend on the backlog, except that it
    /// counts up to `max_files` files to fetch.
    async fn backup_lag(&self, shards: &[Shard], max_files: usize) -> StoreResult<BackupLag>;

    /// Unflushed versions in commit order: at least one, and otherwise up to `max_bytes`.
    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>>;

    /// The extent of [`Self::unflushed_versions`], without reading them. `None` if there are none.
    async fn flush_backlog(&self, space: &ContentId) -> StoreResult<Option<FlushBacklog>>;

    /// The space's store writer for this lease's term. Creates it with `new_id` if there is none.
    async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        new_id: [u8; 16],
    ) -> StoreResult<StoreWriter>;

    /// The ids of the space's store writers, for all terms known to this database.
    async fn store_writers(&self, space: &ContentId) -> StoreResult<Vec<[u8; 16]>>;

    /// Records that `host/writers/…` in the bucket lists the store writer.
    async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> StoreResult<()>;

    /// Records an uploaded segment and marks its versions as flushed.
    async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> StoreResult<()>;

    /// A space's recorded segments, ordered by store writer and counter.
    async fn segments(&self, space: &ContentId) -> StoreResult<Vec<SegmentRow>>;

    /// Like [`Self::segments`], but returns only the keys.
    async fn segment_keys(&self, space: &ContentId) -> StoreResult<Vec<SegmentKey>>;
}

/// Rewriting segments (05 §16.4).
#[async_trait]
pub trait CompactionStore: Send + Sync {
    /// At most `limit` spaces that have needed compaction for at least `min_age`, oldest first. The
    /// causes are a dropped body, many small segments, or writes by an earlier owner.
    async fn spaces_to_compact(
        &self,
        shard: Shard,
        min_age: Duration,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>>;

    /// Versions whose dropped bodies a segment may still contain.
    async fn dropped_bodies(&self, space: &ContentId) -> StoreResult<Vec<ContentId>>;

    /// Pruned versions ([`SpaceRefStore::prune`](crate::SpaceRefStore::prune)) that a segment may
    /// still contain.
    async fn removed_versions(&self, space: &ContentId) -> StoreResult<Vec<ContentId>>;

    /// Atomically records uploaded segments in place of others, which become
    /// [`Self::replaced_segments`].
    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &SegmentReplacement,
    ) -> StoreResult<()>;

    /// Segments that compaction has superseded and that must be deleted from the bucket.
    async fn replaced_segments(&self, space: &ContentId) -> StoreResult<Vec<SegmentKey>>;

    /// Records that the replaced segments were deleted. The space stays queued if it has needed
    /// compaction again since.
    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> StoreResult<()>;
}

/// Restoring spaces from the bucket.
#[async_trait]
pub trait RestoreStore: Send + Sync {
    /// Hosts spaces of the lease's shard that were found in the bucket, and schedules them for
    /// restore, atomically. Until a space is restored, versions read from the bucket
    /// ([`in_bucket`](engine::rows::Batch::in_bucket)) are not flushed. A space that already has a
    /// row is left unchanged, unless it is hosted and `include_hosted` is set. Returns the number
    /// of spaces scheduled.
    async fn schedule_restores(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
        include_hosted: bool,
    ) -> StoreResult<u64>;

    /// At most `limit` spaces that need a restore, most recently written first.
    async fn spaces_to_restore(&self, shard: Shard, limit: usize) -> StoreResult<Vec<ContentId>>;

    /// Records versions whose dropped bodies a segment still contains. Call it before recording
    /// that segment, so that compaction rewrites it.
    async fn record_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> StoreResult<()>;

    /// Records that a restore is complete. Restored versions that are in no recorded segment now
    /// need a flush.
    async fn mark_restored(&self, lease: &Lease, space: &ContentId) -> StoreResult<()>;
}

/// Verifying spaces against the bucket, and repairing them.
#[async_trait]
pub trait ScrubStore: Send + Sync {
    /// At most `limit` spaces with the time since their last scrub, longest first. A new space
    /// counts as scrubbed when it was added.
    async fn spaces_to_scrub(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<(ContentId, Duration)>>;

    /// The counters that a scrub verifies, or `None` if the space is not hosted.
    async fn space_counters(&self, space: &ContentId) -> StoreResult<Option<SpaceCounters>>;

    /// Queues versions for another flush because no segment in the bucket contains them.
    async fn requeue_for_flush(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> StoreResult<()>;

    /// Schedules a full restore of a hosted space. Its current rows move to a synthetic id that is
    /// not hosted, and stay there until the restored space passes a scrub.
    async fn quarantine(&self, lease: &Lease, space: &ContentId) -> StoreResult<()>;

    /// Records a scrub. Starts deleting the space's quarantined rows if it is intact, restored, and
    /// has at least as many versions as they do.
    async fn mark_scrubbed(
        &self,
        lease: &Lease,
        space: &ContentId,
        is_intact: bool,
    ) -> StoreResult<()>;
}
