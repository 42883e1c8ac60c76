//! Forwards every store trait through the middleware.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use engine::rows::{FileToFetch, FilesToFetch, Found, OpenedSpace, StoredVersion, Wanted};
use hosting::policy::Policy;
use hosting::request::ReplayKey;
use hosting::room::Fullness;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::sweep::Overdue;
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, NamedFile};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use crate::{
    AcceptedRequest, Answer, Around, AskedSpace, AuditEntry, AuditTrail, AuditedCall, Backlog,
    BatchError, Behind, Call, CallEnd, CarriedSpace, ChangedPass, ClockState, ClockStore,
    ClusterSnapshot, ClusterStore, ControlStore, Door, DroppedFile, FileUpload, FlushStatus,
    HeldAs, Holder, HostingStore, KeptFile, LeaderLease, Lease, Listener, LostSpace,
    MaintenanceStore, NewSpace, OverdueSubscription, PauseState, RateLimit, RateLimitStore,
    Reasons, RecoveryStore, Replacement, RollbackDetector, RoomTaken, Scope, SegmentKey,
    SegmentRow, Shard, SpaceBatch, SpaceChange, Step, StepKind, Store, StoreAround, StoreWriter,
    SubscriptionChange, Subscriptions, Suspended, Tally, Topic, Totals, UnlistedSpace, Watermark,
    WhyHeld, WorkerInfo, WorkerLoad, Written,
};

/// Implements a trait for [`StoreAround`]. `$target` leads from the store to its implementation.
/// The braces hold hand-written methods. Each other method names its [`Call::group`] and,
/// if it is a [`Step`], its [`StepKind`].
macro_rules! forward {
    (
        impl[$($generics:tt)*] $name:ident via $target:path { $($manual:tt)* }
        $([$($tag:tt)*] fn $method:ident($($argument:ident: $of:ty),*) -> $output:ty;)*
    ) => {
        #[async_trait::async_trait]
        impl<$($generics)*> $name for StoreAround<A, S> {
            $($manual)*
            $(async fn $method(&self, $($argument: $of),*) -> Answer<$output> {
                let around = &self.around;
                let future = $target(&*self.store).$method($($argument),*);
                forward!(@wrap around, future, stringify!($method), $($tag)*).await
            })*
        }
    };
    (@wrap $around:ident, $future:ident, $name:expr, $group:literal) => {
        $around.around_call(Call { name: $name, group: $group }, $future)
    };
    (@wrap $around:ident, $future:ident, $name:expr, $group:literal, $kind:ident) => {
        $around.around(Step { kind: StepKind::$kind, name: $name, group: $group }, $future)
    };
}

forward! {
    impl[A: Around, S: Store + ?Sized] Store via identity {
        fn control(&self) -> &dyn ControlStore {
            self
        }

        fn shards(&self) -> u32 {
            self.store.shards()
        }

        fn shard_of(&self, space: &ContentId) -> Shard {
            self.store.shard_of(space)
        }

        async fn close(&self) {
            self.store.close().await;
        }
    }
    ["cluster", Lease] fn renew_lease(lease: &Lease, ttl: Duration) -> ();
    ["cluster", Lease] fn release_lease(lease: &Lease) -> ();
    ["control", Space] fn carry(lease: &Lease, space: &NewSpace) -> CarriedSpace;
    ["control", Space] fn stop_carrying(lease: &Lease, space: &ContentId) -> bool;
    ["control", Read] fn carried(after: Option<ContentId>, limit: usize) -> Vec<CarriedSpace>;
    ["lookup", Read] fn door(space: &ContentId) -> Option<Door>;
    ["maintenance", Space] fn begin_deleting(lease: &Lease, space: &ContentId) -> bool;
    ["maintenance", Read] fn spaces_to_delete(shard: Shard, limit: usize) -> Vec<ContentId>;
    ["maintenance", Space] fn delete_some(lease: &Lease, space: &ContentId) -> bool;
    ["maintenance", Space] fn end_deleting(lease: &Lease, space: &ContentId) -> ();
    ["open_space", Read] fn open(space: &ContentId) -> Option<OpenedSpace>;
    ["read", Read] fn read(space: &ContentId, wanted: &Wanted) -> Found;
    ["read", Read] fn runs(
        space: &ContentId, collections: &[String], depth: Depth
    ) -> Vec<Vec<Run>>;
    ["read", Read] fn items(
        space: &ContentId, collection: &str, depth: Depth, spans: &[Span]
    ) -> Vec<Vec<Item>>;
    ["read", Read] fn versions(
        space: &ContentId, ids: &[ContentId], max_bytes: usize
    ) -> Vec<StoredVersion>;
    ["read", Read] fn bytes_taken(space: &ContentId) -> u64;
    ["commit", Commit] fn commit(
        lease: &Lease, batches: &[SpaceBatch]
    ) -> Vec<Result<(), BatchError>>;
    ["recovery", Space] fn carry_lost(lease: &Lease, spaces: &[LostSpace], also_held: bool) -> u64;
    ["recovery", Read] fn spaces_to_restore(shard: Shard, limit: usize) -> Vec<ContentId>;
    ["recovery", Segment] fn note_dropped_bodies(
        lease: &Lease, space: &ContentId, versions: &[ContentId]
    ) -> ();
    ["recovery", Space] fn mark_restored(lease: &Lease, space: &ContentId) -> ();
    ["backup", Read] fn spaces_to_list(shard: Shard, limit: usize) -> Vec<UnlistedSpace>;
    ["backup", Read] fn unlisted(space: &ContentId) -> Option<UnlistedSpace>;
    ["backup", Space] fn mark_listed(lease: &Lease, space: &ContentId, revision: u64) -> ();
    ["backup", Read] fn spaces_to_segment(shard: Shard, limit: usize) -> Vec<ContentId>;
    ["backup", Read] fn behind(shards: &[Shard], most_files: usize) -> Behind;
    ["backup", Read] fn unsegmented(space: &ContentId, max_bytes: usize) -> Vec<StoredVersion>;
    ["backup", Read] fn backlog(space: &ContentId) -> Option<Backlog>;
    ["backup", Segment] fn store_writer(
        lease: &Lease, space: &ContentId, fresh: [u8; 16]
    ) -> StoreWriter;
    ["backup", Read] fn store_writers(space: &ContentId) -> Vec<[u8; 16]>;
    ["backup", Segment] fn mark_writer_announced(
        lease: &Lease, space: &ContentId, writer: [u8; 16]
    ) -> ();
    ["backup", Segment] fn record_segment(
        lease: &Lease, space: &ContentId, segment: &SegmentRow
    ) -> ();
    ["backup", Segment] fn none_to_segment(lease: &Lease, space: &ContentId) -> ();
    ["backup", Read] fn segments(space: &ContentId) -> Vec<SegmentRow>;
    ["backup", Read] fn segment_keys(space: &ContentId) -> Vec<SegmentKey>;
    ["maintenance", Read] fn spaces_to_compact(
        shard: Shard, waited: Duration, limit: usize
    ) -> Vec<ContentId>;
    ["maintenance", Read] fn dropped_bodies(space: &ContentId) -> Vec<ContentId>;
    ["maintenance", Read] fn removed_versions(space: &ContentId) -> Vec<ContentId>;
    ["maintenance", Segment] fn replace_segments(
        lease: &Lease, space: &ContentId, replacement: &Replacement
    ) -> ();
    ["maintenance", Read] fn replaced_segments(space: &ContentId) -> Vec<SegmentKey>;
    ["maintenance", Segment] fn mark_compacted(lease: &Lease, space: &ContentId) -> ();
    ["files", Read] fn files_to_fetch(
        space: &ContentId, after: Option<&FileToFetch>, limit: usize
    ) -> FilesToFetch;
    ["files", Read] fn withheld(
        space: &ContentId, after: Option<&ContentId>, limit: usize
    ) -> Vec<ContentId>;
    ["files", Read] fn file_upload(space: &ContentId, file: &NamedFile) -> Option<FileUpload>;
    ["files", Segment] fn begin_file(
        lease: &Lease, space: &ContentId, file: &NamedFile, writer: [u8; 16], upload: Option<&str>
    ) -> bool;
    ["files", Segment] fn note_file_part(
        lease: &Lease, space: &ContentId, file: &NamedFile, upload: &str, index: u32, tag: &str
    ) -> bool;
    ["files", Segment] fn keep_file(
        lease: &Lease, space: &ContentId, file: &NamedFile, writer: [u8; 16]
    ) -> bool;
    ["files", Read] fn kept_file(space: &ContentId, id: &FileId) -> Option<KeptFile>;
    ["files", Read] fn kept_files(
        space: &ContentId, after: Option<FileId>, limit: usize
    ) -> Vec<KeptFile>;
    ["files", Segment] fn lose_file(lease: &Lease, space: &ContentId, id: &FileId) -> ();
    ["maintenance", Read] fn spaces_with_dropped_files(
        shard: Shard, cutoff: u64, limit: usize
    ) -> Vec<ContentId>;
    ["maintenance", Segment] fn begin_deleting_files(
        lease: &Lease, space: &ContentId, cutoff: u64, limit: usize
    ) -> Vec<DroppedFile>;
    ["maintenance", Segment] fn end_deleting_files(
        lease: &Lease, space: &ContentId, files: &[NamedFile]
    ) -> ();
    ["maintenance", Read] fn tally(space: &ContentId) -> Option<Tally>;
    ["maintenance", Segment] fn segment_again(
        lease: &Lease, space: &ContentId, versions: &[ContentId]
    ) -> ();
    ["maintenance", Space] fn set_aside(lease: &Lease, space: &ContentId) -> ();
    ["maintenance", Read] fn spaces_to_prove(
        shard: Shard, limit: usize
    ) -> Vec<(ContentId, Duration)>;
    ["maintenance", Space] fn mark_proven(lease: &Lease, space: &ContentId, is_whole: bool) -> ();
    ["control", Read] fn host_fact(name: &str) -> Option<String>;
    ["control", Space] fn keep_host_fact(name: &str, value: &str) -> String;
    ["probe", Commit] fn probe() -> ();
}

forward! {
    impl[A: Around, S: ClusterStore + ?Sized] ClusterStore via identity {
        fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
            self.store.listen(topic, poll_interval)
        }
    }
    ["cluster", Lease] fn heartbeat(
        worker: &WorkerInfo, load: WorkerLoad, leases: &[Lease], ttl: Duration
    ) -> Vec<Lease>;
    ["cluster", Lease] fn acquire_leases(
        holder: Holder, shards: &[Shard], ttl: Duration
    ) -> Vec<Lease>;
    ["cluster", Lease] fn release_leases(leases: &[Lease]) -> ();
    ["cluster", Lease] fn deregister(worker: Holder) -> ();
    ["cluster", Lease] fn set_draining(worker: Holder, is_draining: bool) -> bool;
    ["cluster", Read] fn cluster_snapshot() -> ClusterSnapshot;
    ["cluster", Read] fn check_leader(leader: &LeaderLease) -> ();
    ["cluster", Read] fn notify(topic: Topic) -> ();
}

forward! {
    impl[A: Around, S: ClockStore + ?Sized] ClockStore via identity {}
    ["maintenance"] fn read_clock() -> (ClockState, u64);
    ["maintenance"] fn swap_clock(next: &ClockState) -> bool;
    ["maintenance"] fn clamp_timestamps(now: i64) -> ();
}

forward! {
    impl[A: Around, S: Store + ?Sized] ControlStore via Store::control {
        fn maintenance_lock(&self) -> &tokio::sync::RwLock<()> {
            self.store.control().maintenance_lock()
        }
    }
    ["control"] fn add_space(space: &NewSpace) -> CarriedSpace;
    ["control"] fn remove_space(space: &ContentId) -> bool;
    ["control"] fn delete_space(space: &ContentId) -> bool;
    ["control"] fn import_space(space: &NewSpace, now: u64) -> bool;
    ["control"] fn pending_changes(
        owner: Holder, space: Option<ContentId>, limit: usize
    ) -> Vec<SpaceChange>;
    ["control"] fn complete_changes(ids: &[i64]) -> ();
    ["control"] fn has_pending(scope: Scope) -> bool;
    ["control"] fn request_flush() -> Vec<FlushStatus>;
    ["control"] fn flush_status() -> Vec<FlushStatus>;
    ["control"] fn finish_flush(request: &FlushStatus, is_flushed: bool) -> ();
    ["control"] fn pause_state() -> PauseState;
    ["control"] fn set_paused(is_paused: bool) -> i64;
    ["control"] fn acknowledge_pause(worker: Holder, version: i64) -> ();
    ["control"] fn workers_behind(version: i64) -> Vec<Holder>;
}

forward! {
    impl[A: Around, S: Subscriptions + ?Sized] Subscriptions via identity {}
    ["subscriptions"] fn subscription(id: &SubscriptionId) -> Option<Subscription>;
    ["subscriptions"] fn write_subscription(change: &SubscriptionChange<'_>) -> Written;
    ["subscriptions"] fn forget_subscription(
        id: &SubscriptionId, revision: u64, delete_at: u64
    ) -> bool;
    ["subscriptions"] fn subscriptions(
        after: Option<&SubscriptionId>, limit: usize
    ) -> Vec<Subscription>;
    ["subscriptions"] fn restore_subscriptions(known: &[(Subscription, Option<NewSpace>)]) -> u64;
    ["subscriptions"] fn accept_request(request: &AcceptedRequest) -> ();
    ["subscriptions"] fn has_accepted(request: &ReplayKey, now: u64) -> bool;
    ["subscriptions"] fn overdue_subscriptions(
        overdue: &Overdue, after: Option<&OverdueSubscription>, limit: usize
    ) -> Vec<OverdueSubscription>;
    ["subscriptions"] fn subscriptions_to_document(
        after: Option<&Subscription>, limit: usize
    ) -> Vec<Subscription>;
    ["subscriptions"] fn mark_documented(id: &SubscriptionId, revision: u64) -> ();
    ["subscriptions"] fn is_documented(id: &SubscriptionId, revision: u64) -> bool;
    ["subscriptions"] fn documents_to_delete(limit: usize) -> Vec<(SubscriptionId, u64)>;
    ["subscriptions"] fn mark_document_deleted(id: &SubscriptionId, revision: u64) -> ();
    ["subscriptions"] fn note_terms(is_free: bool, now: u64) -> u64;
    ["subscriptions"] fn database_clock() -> u64;
}

forward! {
    impl[A: Around, S: Reasons + ?Sized] Reasons via identity {}
    ["subscriptions"] fn changed_passes(shard: Shard, limit: usize) -> Vec<ChangedPass>;
    ["subscriptions"] fn changed_passes_of(
        carry_space: &ContentId, limit: usize
    ) -> Vec<ChangedPass>;
    ["subscriptions"] fn write_pass(
        lease: &Lease, changed: &ChangedPass, asked: Option<&AskedSpace>, delete_at: u64
    ) -> ();
    ["subscriptions"] fn subscriptions_of(carry_space: &ContentId) -> Vec<Subscription>;
    ["subscriptions"] fn room_taken(carry_space: &ContentId) -> RoomTaken;
    ["subscriptions"] fn carry_spaces_to_measure(
        quota: Option<u64>, after: Option<ContentId>, limit: usize
    ) -> (Vec<ContentId>, Option<ContentId>);
    ["subscriptions"] fn write_room(
        carry_space: &ContentId, waiting: &[ContentId], frozen: &[ContentId], fullness: Fullness
    ) -> ();
    ["subscriptions"] fn track_full(
        carry_space: &ContentId, is_full: bool, now: u64
    ) -> Option<u64>;
    ["subscriptions"] fn space_by_pass_key(carry_space: &ContentId, key: &str) -> Option<NewSpace>;
    ["subscriptions"] fn has_unexplained() -> bool;
    ["subscriptions"] fn held_as(spaces: &[ContentId]) -> Vec<Option<HeldAs>>;
    ["subscriptions"] fn with_room(space: &ContentId) -> Vec<ContentId>;
    ["subscriptions"] fn why_held(space: &ContentId) -> Option<WhyHeld>;
    ["maintenance"] fn spaces_given_up(shard: Shard, now: u64, limit: usize) -> Vec<ContentId>;
    ["maintenance"] fn begin_deleting_given_up(lease: &Lease, space: &ContentId, now: u64) -> bool;
    ["maintenance"] fn spaces_to_narrow(shard: Shard, now: u64, limit: usize) -> Vec<ContentId>;
    ["maintenance"] fn narrow(lease: &Lease, space: &ContentId, now: u64) -> bool;
    ["subscriptions"] fn knows_all_reasons() -> bool;
    ["subscriptions"] fn is_restored() -> bool;
    ["subscriptions"] fn give_up_unexplained(delete_at: u64, limit: usize) -> u64;
    ["subscriptions"] fn suspend(whom: &Suspended, is_suspended: bool) -> bool;
    ["subscriptions"] fn is_suspended(whom: &Suspended) -> bool;
    ["subscriptions"] fn suspended(after: Option<&Suspended>, limit: usize) -> Vec<Suspended>;
}

forward! {
    impl[A: Around + Clone, S: MaintenanceStore + ?Sized] MaintenanceStore via identity {
        fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore> {
            let (store, around) = (self.store.fenced(leader), self.around.clone());
            Arc::new(StoreAround { store, around })
        }
    }
    ["maintenance"] fn track_pass_backlog(seen_at: Option<u64>) -> Option<u64>;
    ["maintenance"] fn totals(policy: &Policy, now: u64) -> Totals;
}

forward! {
    impl[A: Around, S: RateLimitStore + ?Sized] RateLimitStore via identity {}
    ["rate_limit"] fn charge_rate_limit(
        key: &[u8; 32], limit: RateLimit, now: u64
    ) -> Option<Duration>;
    ["rate_limit"] fn prune_rate_limits(now: u64) -> u64;
}

forward! {
    impl[A: Around, S: AuditTrail + ?Sized] AuditTrail via identity {}
    ["audit"] fn begin_call(call: &AuditedCall) -> u64;
    ["audit"] fn end_call(number: u64, end: &CallEnd) -> ();
    ["audit"] fn audited_calls(before: Option<u64>, limit: usize) -> Vec<AuditEntry>;
}

forward! {
    impl[A: Around, S: RecoveryStore + ?Sized] RecoveryStore via identity {
        fn detector(&self) -> &RollbackDetector {
            self.store.detector()
        }
    }
    ["recovery"] fn watermark() -> Watermark;
    ["recovery"] fn check_counters() -> ();
    ["recovery"] fn advance_checkpoint() -> u64;
    ["recovery"] fn begin_recovery(epoch: u64, checkpoint: u64) -> ();
    ["recovery"] fn invalidate_shard(lease: &Lease) -> ();
    ["recovery"] fn update_stale_spaces(lease: &Lease, spaces: &[LostSpace]) -> Vec<ContentId>;
    ["recovery"] fn finish_recovery(epoch: u64) -> ();
}
