//! Where entries live: one trait, one conformance suite, SQLite and Postgres behind it.
//!
//! [`Store`] speaks of whole steps, one round trip each, never of rows. Every
//! write is fenced: it names the [`Lease`] it is made under, and a store whose
//! term has moved on refuses it with [`StoreError::Fenced`], so that a worker
//! that only believes it still owns a shard can't write.
//!
//! [`Subscriptions`] is what hosting keeps beside them: it belongs to no shard, and any process
//! writes it. [`Reasons`] is what they ask to have held.
//! [`AuditTrail`] is what the operator asked.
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
use engine::rows::{Batch, FileToFetch, FilesToFetch, Found, OpenedSpace, StoredVersion, Wanted};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, NamedFile};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

pub use around::{Answer, Around, Call, Step, StepKind, StoreAround};
pub use audit::{AUDIT_SECONDS, AuditEntry, AuditTrail, AuditedCall, CallEnd};
pub use clock::{ClockProblem, ClockState, ClockStatus, ClockStore, RetentionClock, check_clock};
pub use cluster::notifications::{Listener, Topic};
pub use cluster::snapshot::{ClusterSnapshot, LeaseStatus, WorkerStatus};
pub use cluster::{ClusterStore, WorkerInfo, WorkerLoad};
pub use control::{
    ChangeKind, Control, ControlError, ControlStore, FlushStatus, PauseState, Scope, SpaceChange,
};
pub use files::{DroppedFile, FileUpload, KeptFile};
pub use folder::{make_folder, sync_folder};
pub use lease::{Holder, LeaderLease, Lease, Shard, TakeLease};
pub use maintenance::{MaintenanceStore, are_references_known};
pub use metrics::{PoolMetrics, StoreMetrics};
pub use postgres::{PostgresReader, PostgresStore};
pub use proving::Tally;
pub use rate_limits::{RateLimit, RateLimitStore};
pub use reader::{HeldSpace, SpaceReader};
pub use reasons::{
    AskedSpace, ChangedPass, HeldAs, HostingStore, Reasons, RoomTaken, Suspended, WhyHeld,
    subscription_of,
};
pub use recovery::{RecoveryStore, RollbackDetector, Watermark};
pub use room::{room_left, room_of};
pub use segments::{Backlog, Behind, Replacement, SegmentKey, SegmentRow, StoreWriter};
pub use sqlite::{
    DATABASE_FILE, LOCK_FILE, OpenError, SqliteReader, SqliteStore, is_folder_locked, lock_folder,
};
pub use subscriptions::{
    AcceptedRequest, OverdueSubscription, SubscriptionChange, Subscriptions, Written,
};
pub use totals::Totals;

/// After so many segments of a store writer, the small ones are worth putting together.
pub(crate) const SEGMENTS_TO_COMPACT: u64 = 64;

/// A space the host is to hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSpace {
    /// The space's id.
    pub space: ContentId,
    /// Canonical JSON of the constitution, without the `id` member.
    pub constitution: Vec<u8>,
    /// The read key to let readers in on, in a private space. The constitution's
    /// unless the operator named a later one.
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

/// A space that the bucket lists as held and whose entries are there, not here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostSpace {
    /// The space, with the read key to let readers in on until its history is read back.
    pub space: NewSpace,
    /// What the bucket's record of it counts.
    pub revision: u64,
    /// When it was last written to, in seconds since 1970, as far as the bucket tells.
    pub written: u64,
    /// Whether it is held by the operator's word, and not for subscriptions alone.
    pub by_operator: bool,
}

/// A space the host holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CarriedSpace {
    /// The space's id.
    pub space: ContentId,
    /// Canonical JSON of the constitution, without the `id` member.
    pub constitution: Vec<u8>,
    /// The current read key of a private space.
    pub read_key: Option<Did>,
    /// Counts changes of this row, for the bucket's copy of it (08 §14.1).
    pub revision: u64,
    /// Bytes of all versions kept, as [`engine::rows::VersionRow::stored_bytes`] counts them.
    pub bytes: u64,
    /// Versions kept, whole and stubs.
    pub versions: u64,
    /// Bytes of the files that are whole in the bucket, with their chunk lists, and of the parts that
    /// are there of others.
    pub file_bytes: u64,
    /// Whether it is held by the operator's word, and not for subscriptions alone.
    pub by_operator: bool,
}

/// A space whose record in the bucket isn't known to be as its row is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnlistedSpace {
    /// Its row.
    pub row: CarriedSpace,
    /// Whether anybody wants it held, be it suspended. Where nobody does, the bucket is to have no
    /// record of it.
    pub is_held: bool,
}

/// What a front-end needs to judge a proof (04 §5.3, §6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Door {
    /// The current read key of a private space; `None` for a public one.
    pub read_key: Option<Did>,
}

/// One space's batch in a group commit.
#[derive(Clone, Debug)]
pub struct SpaceBatch {
    /// The space it is for.
    pub space: ContentId,
    /// What is to be written.
    pub batch: Arc<Batch>,
}

/// Why the store could not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The lease's term is over. Nothing was written; whoever holds it must stop.
    #[error("the shard's lease was taken over: its term is no longer current")]
    Fenced,
    /// The space was never carried here, so there is nothing to write about it.
    #[error("the space is not hosted here")]
    NotHeld,
    /// Everything of the space is being deleted, which is to end before it is held again.
    #[error("the space's earlier data is still being deleted: try again later")]
    Deleting,
    /// The database did not answer, or answered that it can't now. Worth trying again.
    #[error("the database is unavailable: {0}")]
    Unavailable(String),
    /// This operation failed, for example in a deadlock, while others may succeed. Worth retrying.
    #[error("the database aborted an operation: {0}")]
    Aborted(String),
    /// What is stored is not what this program writes. Trying again won't help.
    #[error("the database has invalid contents: {0}; check it with `holdfast verify`")]
    Corrupt(String),
    /// The schema is older than this program's, or newer and not declared compatible with it.
    #[error("the database schema is at version {found}, but this release uses version {known}{}", schema::remedy(*.found, *.known))]
    UnknownSchema {
        /// The last migration the database has been through.
        found: i64,
        /// The last migration of this program.
        known: i64,
    },
}

/// Why one batch was cut out of a group commit while the rest landed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BatchError {
    /// The space is not held (any more).
    #[error("the space is not hosted here")]
    NotHeld,
    /// The batch contradicts what is stored. Nothing of it was written.
    #[error("the batch conflicts with the stored state: {0}")]
    DoesNotFit(String),
}

/// Where a host's entries live. One conformance suite runs against every kind.
#[async_trait]
pub trait Store: ClockStore + ClusterStore + Send + Sync + 'static {
    /// The outbox, flush requests and bucket pause. Handlers use [`Control`] instead.
    fn control(&self) -> &dyn ControlStore;

    /// How many shards spaces are divided into.
    fn shards(&self) -> u32;

    /// The shard a space is in.
    fn shard_of(&self, space: &ContentId) -> Shard;

    // Single leases, for commands. Workers use the batches of `ClusterStore`.

    /// Like [`ClusterStore::acquire_leases`] for one shard, but waits for the previous owner's
    /// transactions to end. [`StoreError::Aborted`] if that takes over ten seconds.
    async fn take_lease(
        &self,
        shard: Shard,
        holder: Holder,
        ttl: Duration,
    ) -> Result<TakeLease, StoreError> {
        lease::take(self, shard, holder, ttl).await
    }
    /// Renews a lease for `ttl`. [`StoreError::Fenced`] if it was taken over.
    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> Result<(), StoreError>;
    /// Releases a lease. [`StoreError::Fenced`] if it is no longer current.
    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError>;

    // Which spaces the host holds.

    /// Holds a space by the operator's word, or, when it is held by that already, changes its read key.
    /// One that is held for subscriptions and has versions keeps the read key that its history says.
    /// Returns the row as it is now.
    async fn carry(&self, lease: &Lease, space: &NewSpace) -> Result<CarriedSpace, StoreError>;
    /// Takes the operator's word for a space back. It is held on if a subscription asks for it; its
    /// entries stay in any case. False if it was not held by the operator's word.
    async fn stop_carrying(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError>;
    /// The spaces held, by id (order of digests), after `after`, at most `limit`.
    async fn carried(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<CarriedSpace>, StoreError>;
    /// What a front-end needs to let someone in; `None` where the space is not held.
    /// Costs the same either way.
    async fn door(&self, space: &ContentId) -> Result<Option<Door>, StoreError>;

    /// Has everything of a space deleted that is held no more; it can't be held again until
    /// that is done. False where it is held.
    async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError>;
    /// Spaces of a shard that are being deleted, the longest first.
    async fn spaces_to_delete(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Deletes some thousand rows of a space that is being deleted. True once there was
    /// nothing but the space's own row.
    async fn delete_some(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError>;
    /// Forgets the space itself.
    async fn end_deleting(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;

    // One space.

    /// What a space needs at first touch; `None` where it is not held.
    async fn open(&self, space: &ContentId) -> Result<Option<OpenedSpace>, StoreError>;
    /// What is held of what a batch names.
    async fn read(&self, space: &ContentId, wanted: &Wanted) -> Result<Found, StoreError>;
    /// The runs of each of some collections, in order, all of one moment. Both depths have the same
    /// boundaries, so a shallow run may be empty.
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> Result<Vec<Vec<Run>>, StoreError>;
    /// The items of a collection that are in each of some spans, in sync's order.
    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
    ) -> Result<Vec<Vec<Item>>, StoreError>;
    /// Versions by id, in the order asked, those held only; stops before `max_bytes`
    /// of pieces but always gives the first that is held.
    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError>;
    /// Bytes of the versions that count where a space may take in only so many: all of them, or
    /// those of `sys.*` where it is held for these alone. Not held, it has none.
    async fn bytes_taken(&self, space: &ContentId) -> Result<u64, StoreError>;
    /// Writes batches of spaces of the lease's shard in one transaction. A batch that
    /// fails is cut out and the rest lands; the outer error means that nothing did.
    /// The answers are in the order of `batches`.
    async fn commit(
        &self,
        lease: &Lease,
        batches: &[SpaceBatch],
    ) -> Result<Vec<Result<(), BatchError>>, StoreError>;

    // What is to be read back from the bucket.

    /// Holds spaces of the lease's shard that are known from the bucket, in one step. They
    /// are to be read back; until they are, what comes from there ([`Batch::in_bucket`]) waits for
    /// no segment. One that was ever held here is left as it is, unless `also_held`: then it is
    /// to be read back as well if it is held now. Says how many are to be read back since.
    async fn carry_lost(
        &self,
        lease: &Lease,
        spaces: &[LostSpace],
        also_held: bool,
    ) -> Result<u64, StoreError>;
    /// Spaces of a shard that are yet to be read back, those written to last first.
    async fn spaces_to_restore(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Notes of which versions a segment has a body that is not kept: before the segment itself is
    /// noted, so that it comes to be rewritten.
    async fn note_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError>;
    /// Notes that a space was read back whole. What came from the bucket and is in no segment that
    /// is noted waits for one from now on.
    async fn mark_restored(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;

    // What is in the bucket.

    /// Spaces of a shard whose records in the bucket are to be written or taken away.
    async fn spaces_to_list(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<UnlistedSpace>, StoreError>;
    /// The space's row, if it is among [`Store::spaces_to_list`].
    async fn unlisted(&self, space: &ContentId) -> Result<Option<UnlistedSpace>, StoreError>;
    /// Notes of which revision a space's record in the bucket is; of a space that is held no
    /// more, since which there is none.
    async fn mark_listed(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> Result<(), StoreError>;

    /// Spaces of a shard with versions (or a changed body) no segment holds yet, oldest first.
    async fn spaces_to_segment(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// How far the bucket is behind in these shards. Costs the same however much waits, but for the
    /// files to be fetched: of these at most `most_files` are counted.
    async fn behind(&self, shards: &[Shard], most_files: usize) -> Result<Behind, StoreError>;
    /// Versions no segment holds yet, in the order they were written, up to `max_bytes` (at least one).
    async fn unsegmented(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError>;
    /// The extent of [`Store::unsegmented`], without reading the versions. `None` if there are none.
    async fn backlog(&self, space: &ContentId) -> Result<Option<Backlog>, StoreError>;
    /// The store writer of this lease's term for a space, made from `fresh` if there is none yet.
    async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        fresh: [u8; 16],
    ) -> Result<StoreWriter, StoreError>;
    /// The store writers of a space of all terms that this database saw.
    async fn store_writers(&self, space: &ContentId) -> Result<Vec<[u8; 16]>, StoreError>;
    /// Notes that `host/writers/…` names the store writer in the bucket.
    async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> Result<(), StoreError>;
    /// Notes a segment that is in the bucket, and then marks its versions known. One that is cut short
    /// may leave a space among [`Store::spaces_to_segment`] of which nothing is [`Store::unsegmented`]:
    /// whoever comes upon it calls [`Store::none_to_segment`].
    async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> Result<(), StoreError>;
    /// Has a space no longer wait for a segment if nothing of it does.
    async fn none_to_segment(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;
    /// The segments recorded for a space, by writer and counter.
    async fn segments(&self, space: &ContentId) -> Result<Vec<SegmentRow>, StoreError>;
    /// Where these are, without what is in them.
    async fn segment_keys(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError>;

    /// Spaces of a shard with segments that have been worth rewriting for at least so long:
    /// with a body that was dropped, with many small ones, or after others wrote there. The
    /// longest first.
    async fn spaces_to_compact(
        &self,
        shard: Shard,
        waited: Duration,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Versions whose bodies were dropped, and which a segment may still hold.
    async fn dropped_bodies(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError>;
    /// Versions that were removed ([`Reasons::narrow`]), and which a segment may still hold.
    async fn removed_versions(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError>;
    /// Notes segments that are in the bucket in the place of others, in one step. The others
    /// are [`Store::replaced_segments`] from then on.
    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &Replacement,
    ) -> Result<(), StoreError>;
    /// Segments that are to be deleted from the bucket, since others hold what they held.
    async fn replaced_segments(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError>;
    /// Notes that replaced segments are gone from the bucket. What came to be worth rewriting
    /// meanwhile still is.
    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;

    // Files that versions kept whole name (05 §16.6). A commit says who names which; with a
    // body that is dropped go its names.

    /// Files of a space to be fetched: those wanted last first, and of one second by id and size,
    /// the greatest first; after `after`, at most `limit`.
    async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&FileToFetch>,
        limit: usize,
    ) -> Result<FilesToFetch, StoreError>;
    /// Versions whose files aren't to be fetched, since they didn't stand when a batch named them, in
    /// the order they were written; after `after`, at most `limit`.
    async fn withheld(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// What is in the bucket of a file being put. `None` where nothing was begun, or where it
    /// isn't to be fetched (any more).
    async fn file_upload(
        &self,
        space: &ContentId,
        file: &NamedFile,
    ) -> Result<Option<FileUpload>, StoreError>;
    /// Notes how a file is about to be put, in place of what was noted before, which the caller
    /// gave up. Its size must be known to be the one its id has. False, and nothing is noted,
    /// where it isn't to be fetched any more.
    async fn begin_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> Result<bool, StoreError>;
    /// Notes a part that is in the bucket, which counts for the space from then on. False where the
    /// file isn't to be fetched any more, or `upload` isn't the one noted.
    async fn note_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> Result<bool, StoreError>;
    /// Notes that a file and its chunk list are whole in the bucket, under a store writer. From
    /// then on all of it counts for the space, and other sizes of its id are not to be fetched. False
    /// where no version names it, or it is being deleted: it is among the dropped ones then.
    async fn keep_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        writer: [u8; 16],
    ) -> Result<bool, StoreError>;
    /// A file that is whole in the bucket and that a version kept whole names. Costs the same
    /// where there is none.
    async fn kept_file(
        &self,
        space: &ContentId,
        id: &FileId,
    ) -> Result<Option<KeptFile>, StoreError>;
    /// All of these of a space, by id, after `after`, at most `limit`.
    async fn kept_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> Result<Vec<KeptFile>, StoreError>;
    /// Notes that the bucket hasn't a kept file as it should be. What is there is to be deleted,
    /// and once that is done the file is to be fetched again.
    async fn lose_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        id: &FileId,
    ) -> Result<(), StoreError>;
    /// Spaces of a shard with files dropped by `cutoff` (seconds since 1970) or lost, oldest first.
    async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Begins to delete a space's files dropped by `cutoff`, at most `limit`, oldest first. Those whose
    /// deletion was begun and not ended come again. Of a space that is being deleted these are all
    /// of which there is something in the bucket.
    async fn begin_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<DroppedFile>, StoreError>;
    /// Notes that files are gone from the bucket. One that versions came to name meanwhile is to
    /// be fetched; one that was put again since its deletion was begun is to be deleted again.
    async fn end_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[NamedFile],
    ) -> Result<(), StoreError>;

    // What is proven.

    /// What a space held is said to come to; `None` where it is not held.
    async fn tally(&self, space: &ContentId) -> Result<Option<Tally>, StoreError>;
    /// Has versions wait for a segment again, since none in the bucket holds them.
    async fn segment_again(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError>;
    /// Has a space held be read back from the bucket, all of it. What is stored of it is set
    /// aside: it stays under an id that no space has, as of a space that is no longer held, until
    /// the space is proven whole again.
    async fn set_aside(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError>;
    /// Spaces of a shard with how long ago each was proven, the longest first. One that came
    /// to be held since had nothing to prove then.
    async fn spaces_to_prove(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<(ContentId, Duration)>, StoreError>;
    /// Notes that a space was proven now. Where it is whole, was read back, and holds as many
    /// versions as what was set aside of it, that is to be deleted from then on.
    async fn mark_proven(
        &self,
        lease: &Lease,
        space: &ContentId,
        is_whole: bool,
    ) -> Result<(), StoreError>;

    // The host itself.

    /// A fact about the host kept with its entries, such as its DID.
    async fn host_fact(&self, name: &str) -> Result<Option<String>, StoreError>;
    /// Keeps a fact unless there is one by that name; returns the one that is kept.
    async fn keep_host_fact(&self, name: &str, value: &str) -> Result<String, StoreError>;
    /// Checks that the database accepts new data, by writing and deleting 128 KiB. Needs no lease.
    async fn probe(&self) -> Result<(), StoreError>;
    /// Finishes what is under way and closes the database.
    async fn close(&self);
}
