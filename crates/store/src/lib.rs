//! Where entries live: one trait, one conformance suite, SQLite and Postgres behind it.
//!
//! [`Store`] speaks of whole steps, one round trip each, never of rows. Every
//! write is fenced: it names the [`Lease`] it is made under, and a store whose
//! term has moved on refuses it with [`StoreError::Fenced`], so that a worker
//! that only believes it still owns a shard can't write.
//!
//! [`Subscriptions`] is what hosting keeps beside them: it belongs to no shard, and any process
//! writes it. [`SpaceRefStore`] is what they ask to have held.
//! [`AuditStore`] is what the operator asked.
//!
//! [`SqliteStore`] keeps them in one file, which a [`SqliteReader`] reads beside it;
//! [`PostgresStore`] in a database that several processes may have open. What every kind
//! of store does alike is in the conformance suite under `tests/`.

mod around;
mod audit;
mod batch;
mod clock;
mod cluster;
mod codec;
mod control;
mod failure;
mod files;
mod folder;
mod holding;
mod lease;
mod maintenance;
mod metrics;
pub mod postgres;
mod proving;
mod rate_limits;
mod reader;
mod reasons;
mod recovery;
mod room;
mod runs;
mod schema;
mod segments;
mod sqlite;
mod subscriptions;
mod suspending;
mod totals;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engine::rows::{
    Batch, OpenedSpace, PendingFile, PendingFiles, RowQuery, RowSet, StoredVersion,
};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

pub use around::{Call, InstrumentedStore, Middleware, Operation, OperationKind, StoreResult};
pub use audit::{AUDIT_RETENTION_SECONDS, AuditEntry, AuditStore, AuditedCall, CallOutcome};
pub use clock::{ClockProblem, ClockState, ClockStatus, ClockStore, RetentionClock, check_clock};
pub use cluster::notifications::{Listener, Topic};
pub use cluster::snapshot::{ClusterSnapshot, LeaseStatus, WorkerStatus};
pub use cluster::{ClusterStore, WorkerInfo, WorkerLoad};
pub use control::{
    ChangeKind, Control, ControlError, ControlStore, FlushStatus, PauseState, Scope, SpaceChange,
};
pub use files::{DroppedFile, FileUpload, StoredFile};
pub use folder::{create_folder, sync_folder};
pub use lease::{AcquireOutcome, Holder, LeaderLease, Lease, Shard};
pub use maintenance::{MaintenanceStore, are_references_known};
pub use metrics::{PoolMetrics, StoreMetrics};
pub use postgres::{PostgresReader, PostgresStore};
pub use proving::SpaceCounters;
pub use rate_limits::{RateLimit, RateLimitStore};
pub use reader::{SpaceReader, SpaceStatus};
pub use reasons::{
    ChangedPass, HostingState, HostingStore, PassTarget, SpaceRefStore, SpaceReferences,
    SuspensionTarget, Usage, referencing_subscription,
};
pub use recovery::{RecoveryStore, RollbackDetector, Watermark};
pub use room::{quota_usage, remaining_quota};
pub use segments::{
    BackupLag, FlushBacklog, SegmentKey, SegmentReplacement, SegmentRow, StoreWriter,
};
pub use sqlite::{
    DATABASE_FILE, LOCK_FILE, OpenError, SqliteReader, SqliteStore, is_folder_locked, lock_folder,
};
pub use subscriptions::{
    AcceptedRequest, OverdueSubscription, SubscriptionChange, SubscriptionStore, WriteOutcome,
};
pub use totals::Totals;

/// A space is queued for compaction each time a store writer has written this many segments.
pub(crate) const SEGMENTS_TO_COMPACT: u64 = 64;

/// A space to be hosted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSpace {
    /// The space's id.
    pub space: ContentId,
    /// Canonical JSON of the constitution, without the `id` member.
    pub constitution: Vec<u8>,
    /// The read key that admits readers to a private space. It is the constitution's, unless the
    /// operator supplied a later one.
    pub read_key: Option<Did>,
}

impl From<&Constitution> for NewSpace {
    fn from(constitution: &Constitution) -> NewSpace {
        NewSpace {
            space: constitution.id(),
            constitution: constitution.canonical(),
            read_key: constitution.read_key().copied(),
        }
    }
}

/// A space that has a metadata backup in the bucket and must be restored from there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackedUpSpace {
    /// The space, with the read key to use until its access history is restored.
    pub space: NewSpace,
    /// The revision of the metadata backup.
    pub revision: u64,
    /// The time of the last write according to the bucket, in seconds since 1970.
    pub last_written_at: u64,
    /// Whether the operator references the space.
    pub by_operator: bool,
}

/// A hosted space and its counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostedSpace {
    /// The space's id.
    pub space: ContentId,
    /// Canonical JSON of the constitution, without the `id` member.
    pub constitution: Vec<u8>,
    /// The current read key of a private space.
    pub read_key: Option<Did>,
    /// Incremented by every change that the metadata backup must reflect (08 §14.1).
    pub revision: u64,
    /// The size of all stored versions, as counted by [`engine::rows::VersionRow::stored_bytes`].
    pub bytes: u64,
    /// The number of stored versions, including stubs.
    pub versions: u64,
    /// Bytes of the stored files and their chunk lists, plus the uploaded parts of incomplete
    /// files.
    pub file_bytes: u64,
    /// Whether the operator references the space.
    pub by_operator: bool,
}

/// A space whose metadata backup may be out of date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingMetadata {
    /// The space's current row.
    pub row: HostedSpace,
    /// Whether anything references the space, even if it is suspended. If not, the backup must be
    /// deleted.
    pub is_referenced: bool,
}

/// The information that a front-end needs to verify a reader's proof (04 §5.3, §6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPolicy {
    /// The current read key of a private space; `None` for a public one.
    pub read_key: Option<Did>,
}

/// One space's batch in a group commit.
#[derive(Clone, Debug)]
pub struct SpaceBatch {
    /// The space to write to.
    pub space: ContentId,
    /// The changes.
    pub batch: Arc<Batch>,
}

/// The failure of a store operation.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The lease's term is over. Nothing was written, and the former owner must stop.
    #[error("the shard's lease was taken over: its term is no longer current")]
    Fenced,
    /// The database has no row for the space.
    #[error("the space is not hosted here")]
    NotHosted,
    /// The space is being deleted and cannot be hosted again until that has finished.
    #[error("the space's earlier data is still being deleted: try again later")]
    Deleting,
    /// The database did not respond or cannot serve requests. Worth retrying.
    #[error("the database is unavailable: {0}")]
    Unavailable(String),
    /// This operation failed, for example in a deadlock, while others may succeed. Worth retrying.
    #[error("the database aborted an operation: {0}")]
    Aborted(String),
    /// The stored data is invalid. Retrying will not help.
    #[error("the database has invalid contents: {0}; check it with `holdfast verify`")]
    Corrupt(String),
    /// The schema is older than this program's, or newer and not declared compatible with it.
    #[error("the database schema is at version {found}, but this release uses version {known}{}", schema::remedy(*.found, *.known))]
    UnknownSchema {
        /// The last migration applied to the database.
        found: i64,
        /// The last migration of this program.
        known: i64,
    },
}

/// The reason why one batch of a group commit was rejected. The other batches are unaffected.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BatchError {
    /// The space is not hosted.
    #[error("the space is not hosted here")]
    NotHosted,
    /// The batch contradicts the stored state. None of it was written.
    #[error("the batch conflicts with the stored state: {0}")]
    Conflict(String),
}

/// Where a host's entries live. One conformance suite runs against every kind.
#[async_trait]
pub trait Store: ClockStore + ClusterStore + Send + Sync + 'static {
    /// The outbox, flush requests and bucket pause. Handlers use [`Control`] instead.
    fn control(&self) -> &dyn ControlStore;

    /// The number of shards.
    fn shards(&self) -> u32;

    /// The shard that contains a space.
    fn shard_of(&self, space: &ContentId) -> Shard;

    // Single leases, for commands. Workers use the batches of `ClusterStore`.

    /// Like [`ClusterStore::acquire_leases`] for one shard, but waits for the previous owner's
    /// transactions to end. [`StoreError::Aborted`] if that takes over ten seconds.
    async fn acquire_lease(
        &self,
        shard: Shard,
        holder: Holder,
        ttl: Duration,
    ) -> Result<AcquireOutcome, StoreError> {
        lease::acquire(self, shard, holder, ttl).await
    }
    /// Renews a lease for `ttl`. [`StoreError::Fenced`] if it was taken over.
    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> Result<(), StoreError>;
    /// Releases a lease. [`StoreError::Fenced`] if it is no longer current.
    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError>;

    // Which spaces the host holds.

    /// Adds the operator's reference to a space, or changes its read key if that reference exists.
    /// A space that has versions and is hosted only for subscriptions keeps the read key from its
    /// access history. Returns the updated row.
    async fn host_space(&self, lease: &Lease, space: &NewSpace) -> Result<HostedSpace, StoreError>;
    /// Removes the operator's reference to a space, which stays hosted if a subscription references
    /// it. Its data is kept either way. False if there was no such reference.
    async fn unhost_space(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError>;
    /// At most `limit` hosted spaces with ids after `after`, ordered by digest.
    async fn hosted_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<HostedSpace>, StoreError>;
    /// A space's read policy, or `None` if it is not hosted. Takes the same time in both cases.
    async fn read_policy(&self, space: &ContentId) -> Result<Option<ReadPolicy>, StoreError>;

    /// Marks a space for deletion. It cannot be hosted again until the deletion has finished. False
    /// if it is still hosted.
    async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError>;
    /// At most `limit` spaces that are being deleted, oldest first.
    async fn spaces_to_delete(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Deletes a few thousand rows of a space that is being deleted. True if only its row in
    /// `spaces` was left.
    async fn delete_rows(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError>;
    /// Deletes the space's row in `spaces`.
    async fn finish_deleting(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;

    // One space.

    /// The state that the engine needs to open a space, or `None` if it is not hosted.
    async fn open_space(&self, space: &ContentId) -> Result<Option<OpenedSpace>, StoreError>;
    /// Looks up the stored versions, record heads and bodies that an inbound batch refers to.
    async fn read(&self, space: &ContentId, wanted: &RowQuery) -> Result<RowSet, StoreError>;
    /// The runs of each collection, in order and from one snapshot. Both depths have the same
    /// boundaries, so a shallow run may be empty.
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> Result<Vec<Vec<Run>>, StoreError>;
    /// The items of a collection within each span, in sync order.
    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
    ) -> Result<Vec<Vec<Item>>, StoreError>;
    /// The stored versions among `ids`, in the order requested. Stops before exceeding `max_bytes`,
    /// but always returns the first stored one.
    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError>;
    /// The bytes that count toward a space's size limit: those of all versions, or only those of
    /// `sys.*` if it is hosted just as a carry space. 0 if it is not hosted.
    async fn bytes_used(&self, space: &ContentId) -> Result<u64, StoreError>;
    /// Commits batches for spaces of the lease's shard in one transaction, and returns a result for
    /// each, in order. A rejected batch does not affect the others. The outer error applies to all
    /// batches.
    async fn commit(
        &self,
        lease: &Lease,
        batches: &[SpaceBatch],
    ) -> Result<Vec<Result<(), BatchError>>, StoreError>;

    // What is to be read back from the bucket.

    /// Hosts spaces of the lease's shard that were found in the bucket, and schedules them for
    /// restore, atomically. Until a space is restored, versions read from the bucket
    /// ([`Batch::in_bucket`]) are not flushed. A space that already has a row is left unchanged,
    /// unless it is hosted and `include_hosted` is set. Returns the number of spaces scheduled.
    async fn schedule_restores(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
        include_hosted: bool,
    ) -> Result<u64, StoreError>;
    /// At most `limit` spaces that need a restore, most recently written first.
    async fn spaces_to_restore(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Records versions whose dropped bodies a segment still contains. Call it before recording
    /// that segment, so that compaction rewrites it.
    async fn record_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError>;
    /// Records that a restore is complete. Restored versions that are in no recorded segment now
    /// need a flush.
    async fn mark_restored(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;

    // What is in the bucket.

    /// At most `limit` spaces whose metadata backups must be written or deleted.
    async fn pending_metadata_backups(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<PendingMetadata>, StoreError>;
    /// The space's row, if its metadata backup must be written or deleted.
    async fn pending_metadata_backup(
        &self,
        space: &ContentId,
    ) -> Result<Option<PendingMetadata>, StoreError>;
    /// Records the revision at which a space's metadata backup was written or deleted.
    async fn mark_metadata_backed_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> Result<(), StoreError>;

    /// At most `limit` spaces with unflushed versions or bodies, oldest first.
    async fn spaces_to_flush(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// The backup lag of these shards. The cost does not depend on the backlog, except that it
    /// counts up to `max_files` files to fetch.
    async fn backup_lag(&self, shards: &[Shard], max_files: usize)
    -> Result<BackupLag, StoreError>;
    /// Unflushed versions in commit order: at least one, and otherwise up to `max_bytes`.
    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError>;
    /// The extent of [`Self::unflushed_versions`], without reading them. `None` if there are none.
    async fn flush_backlog(&self, space: &ContentId) -> Result<Option<FlushBacklog>, StoreError>;
    /// The space's store writer for this lease's term. Creates it with `new_id` if there is none.
    async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        new_id: [u8; 16],
    ) -> Result<StoreWriter, StoreError>;
    /// The ids of the space's store writers, for all terms known to this database.
    async fn store_writers(&self, space: &ContentId) -> Result<Vec<[u8; 16]>, StoreError>;
    /// Records that `host/writers/…` in the bucket lists the store writer.
    async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> Result<(), StoreError>;
    /// Records an uploaded segment, then marks its versions as flushed. An interrupted call may
    /// leave the space in [`Self::spaces_to_flush`] with nothing to flush;
    /// [`Self::refresh_flush_state`] repairs that.
    async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> Result<(), StoreError>;
    /// Removes a space from [`Self::spaces_to_flush`] if it has no unflushed versions.
    async fn refresh_flush_state(&self, lease: &Lease, space: &ContentId)
    -> Result<(), StoreError>;
    /// A space's recorded segments, ordered by store writer and counter.
    async fn segments(&self, space: &ContentId) -> Result<Vec<SegmentRow>, StoreError>;
    /// Like [`Self::segments`], but returns only the keys.
    async fn segment_keys(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError>;

    /// At most `limit` spaces that have needed compaction for at least `min_age`, oldest first. The
    /// causes are a dropped body, many small segments, or writes by an earlier owner.
    async fn spaces_to_compact(
        &self,
        shard: Shard,
        min_age: Duration,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Versions whose dropped bodies a segment may still contain.
    async fn dropped_bodies(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError>;
    /// Pruned versions ([`SpaceRefStore::prune`](crate::SpaceRefStore::prune)) that a segment may
    /// still contain.
    async fn removed_versions(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError>;
    /// Atomically records uploaded segments in place of others, which become
    /// [`Self::replaced_segments`].
    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &SegmentReplacement,
    ) -> Result<(), StoreError>;
    /// Segments that compaction has superseded and that must be deleted from the bucket.
    async fn replaced_segments(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError>;
    /// Records that the replaced segments were deleted. The space stays queued if it has needed
    /// compaction again since.
    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;

    // Files that versions kept whole name (05 §16.6). A commit says who names which; with a
    // body that is dropped go its names.

    /// At most `limit` files to fetch, continuing after `after`. They are in descending order of
    /// the time they became wanted, then id, then size.
    async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&PendingFile>,
        limit: usize,
    ) -> Result<PendingFiles, StoreError>;
    /// At most `limit` versions after `after`, in commit order, whose files are not fetched because
    /// the version did not stand when it was committed.
    async fn withheld_versions(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// The progress of a file's upload. `None` if none was started or the file is no longer wanted.
    async fn file_upload(
        &self,
        space: &ContentId,
        file: &FileRef,
    ) -> Result<Option<FileUpload>, StoreError>;
    /// Records the start of an upload, replacing any earlier one, which the caller must have
    /// aborted. The size must have been verified against the id. False, with no change, if the file
    /// is no longer wanted.
    async fn begin_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> Result<bool, StoreError>;
    /// Records an uploaded part, which then counts toward the space's size. False if the file is no
    /// longer wanted or `upload` is not the recorded upload.
    async fn record_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> Result<bool, StoreError>;
    /// Records that a file and its chunk list are complete in the bucket. The whole file then
    /// counts toward the space's size, and other sizes of its id are no longer fetched. False if
    /// the file is unreferenced or being deleted, in which case it is queued for deletion.
    async fn finish_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
    ) -> Result<bool, StoreError>;
    /// Looks up a stored file that a whole version references. Takes the same time if there is
    /// none.
    async fn stored_file(
        &self,
        space: &ContentId,
        id: &FileId,
    ) -> Result<Option<StoredFile>, StoreError>;
    /// At most `limit` stored files with ids after `after`, ordered by id.
    async fn stored_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> Result<Vec<StoredFile>, StoreError>;
    /// Records that a stored file is missing or damaged in the bucket. Its objects are deleted, and
    /// then it is fetched again.
    async fn mark_file_lost(
        &self,
        lease: &Lease,
        space: &ContentId,
        id: &FileId,
    ) -> Result<(), StoreError>;
    /// At most `limit` spaces with files that are lost or were dropped by `cutoff` (seconds since
    /// 1970), oldest first.
    async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Starts deleting at most `limit` files dropped by `cutoff`, oldest first. Unfinished
    /// deletions are returned again. For a space that is being deleted, this covers every file with
    /// objects in the bucket.
    async fn begin_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<DroppedFile>, StoreError>;
    /// Records that files were deleted from the bucket. A file that was referenced again in the
    /// meantime is fetched again; one that was uploaded again is deleted again.
    async fn finish_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[FileRef],
    ) -> Result<(), StoreError>;

    // What is proven.

    /// The counters that a scrub verifies, or `None` if the space is not hosted.
    async fn space_counters(&self, space: &ContentId) -> Result<Option<SpaceCounters>, StoreError>;
    /// Queues versions for another flush because no segment in the bucket contains them.
    async fn requeue_for_flush(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError>;
    /// Schedules a full restore of a hosted space. Its current rows move to a synthetic id that is
    /// not hosted, and stay there until the restored space passes a scrub.
    async fn quarantine(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;
    /// At most `limit` spaces with the time since their last scrub, longest first. A new space
    /// counts as scrubbed when it was added.
    async fn spaces_to_scrub(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<(ContentId, Duration)>, StoreError>;
    /// Records a scrub. Starts deleting the space's quarantined rows if it is intact, restored, and
    /// has at least as many versions as they do.
    async fn mark_scrubbed(
        &self,
        lease: &Lease,
        space: &ContentId,
        is_intact: bool,
    ) -> Result<(), StoreError>;

    // The host itself.

    /// A host-wide property, such as the host's DID.
    async fn host_property(&self, name: &str) -> Result<Option<String>, StoreError>;
    /// Sets a property unless it exists, and returns the stored value.
    async fn init_host_property(&self, name: &str, value: &str) -> Result<String, StoreError>;
    /// Checks that the database accepts new data, by writing and deleting 128 KiB. Needs no lease.
    async fn probe(&self) -> Result<(), StoreError>;
    /// Waits for operations in flight, then closes the database.
    async fn close(&self);
}
