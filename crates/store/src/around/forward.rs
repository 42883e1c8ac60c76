//! Forwards every store trait through the middleware.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use engine::rows::{OpenedSpace, PendingFile, PendingFiles, RowQuery, RowSet, StoredVersion};
use hosting::policy::Policy;
use hosting::quota::QuotaLevel;
use hosting::request::ReplayKey;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::sweep::OverdueFilter;
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use crate::{
    AcceptedRequest, AuditEntry, AuditStore, AuditedCall, BackedUpSpace, BackupLag, BatchError,
    Call, CallOutcome, ChangedPass, ClockState, ClockStore, ClusterSnapshot, ClusterStore,
    ControlStore, DroppedFile, FileUpload, FlushBacklog, FlushStatus, Holder, HostedSpace,
    HostingState, HostingStore, InstrumentedStore, LeaderLease, Lease, Listener, MaintenanceStore,
    Middleware, NewSpace, Operation, OperationKind, OverdueSubscription, PassTarget, PauseState,
    PendingMetadata, RateLimit, RateLimitStore, ReadPolicy, RecoveryStore, RollbackDetector, Scope,
    SegmentKey, SegmentReplacement, SegmentRow, Shard, SpaceBatch, SpaceChange, SpaceCounters,
    SpaceRefStore, SpaceReferences, Store, StoreResult, StoreWriter, StoredFile,
    SubscriptionChange, SubscriptionStore, SuspensionTarget, Topic, Totals, Usage, Watermark,
    WorkerInfo, WorkerLoad, WriteOutcome,
};

/// Implements a trait for [`InstrumentedStore`]. `$target` leads from the store to its implementation.
/// The braces hold hand-written methods. Each other method names its [`Call::group`] and,
/// if it is a [`Step`], its [`OperationKind`].
macro_rules! forward {
    (
        impl[$($generics:tt)*] $name:ident via $target:path { $($manual:tt)* }
        $([$($tag:tt)*] fn $method:ident($($argument:ident: $of:ty),*) -> $output:ty;)*
    ) => {
        #[async_trait::async_trait]
        impl<$($generics)*> $name for InstrumentedStore<A, S> {
            $($manual)*
            $(async fn $method(&self, $($argument: $of),*) -> StoreResult<$output> {
                let middleware = &self.middleware;
                let future = $target(&*self.store).$method($($argument),*);
                forward!(@wrap middleware, future, stringify!($method), $($tag)*).await
            })*
        }
    };
    (@wrap $middleware:ident, $future:ident, $name:expr, $group:literal) => {
        $middleware.around_call(Call { name: $name, group: $group }, $future)
    };
    (@wrap $middleware:ident, $future:ident, $name:expr, $group:literal, $kind:ident) => {
        $middleware.call(Operation { kind: OperationKind::$kind, name: $name, group: $group }, $future)
    };
}

forward! {
    impl[A: Middleware, S: Store + ?Sized] Store via identity {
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
    ["control", Space] fn host_space(lease: &Lease, space: &NewSpace) -> HostedSpace;
    ["control", Space] fn unhost_space(lease: &Lease, space: &ContentId) -> bool;
    ["control", Read] fn hosted_spaces(after: Option<ContentId>, limit: usize) -> Vec<HostedSpace>;
    ["lookup", Read] fn read_policy(space: &ContentId) -> Option<ReadPolicy>;
    ["maintenance", Space] fn begin_deleting(lease: &Lease, space: &ContentId) -> bool;
    ["maintenance", Read] fn spaces_to_delete(shard: Shard, limit: usize) -> Vec<ContentId>;
    ["maintenance", Space] fn delete_rows(lease: &Lease, space: &ContentId) -> bool;
    ["maintenance", Space] fn finish_deleting(lease: &Lease, space: &ContentId) -> ();
    ["open_space", Read] fn open_space(space: &ContentId) -> Option<OpenedSpace>;
    ["read", Read] fn read(space: &ContentId, wanted: &RowQuery) -> RowSet;
    ["read", Read] fn runs(
        space: &ContentId, collections: &[String], depth: Depth
    ) -> Vec<Vec<Run>>;
    ["read", Read] fn items(
        space: &ContentId, collection: &str, depth: Depth, spans: &[Span]
    ) -> Vec<Vec<Item>>;
    ["read", Read] fn versions(
        space: &ContentId, ids: &[ContentId], max_bytes: usize
    ) -> Vec<StoredVersion>;
    ["read", Read] fn bytes_used(space: &ContentId) -> u64;
    ["commit", Commit] fn commit(
        lease: &Lease, batches: &[SpaceBatch]
    ) -> Vec<Result<(), BatchError>>;
    ["recovery", Space] fn schedule_restores(lease: &Lease, spaces: &[BackedUpSpace], also_held: bool) -> u64;
    ["recovery", Read] fn spaces_to_restore(shard: Shard, limit: usize) -> Vec<ContentId>;
    ["recovery", Backup] fn record_dropped_bodies(
        lease: &Lease, space: &ContentId, versions: &[ContentId]
    ) -> ();
    ["recovery", Space] fn mark_restored(lease: &Lease, space: &ContentId) -> ();
    ["backup", Read] fn pending_metadata_backups(shard: Shard, limit: usize) -> Vec<PendingMetadata>;
    ["backup", Read] fn pending_metadata_backup(space: &ContentId) -> Option<PendingMetadata>;
    ["backup", Space] fn mark_metadata_backed_up(lease: &Lease, space: &ContentId, revision: u64) -> ();
    ["backup", Read] fn spaces_to_flush(shard: Shard, limit: usize) -> Vec<ContentId>;
    ["backup", Read] fn backup_lag(shards: &[Shard], most_files: usize) -> BackupLag;
    ["backup", Read] fn unflushed_versions(space: &ContentId, max_bytes: usize) -> Vec<StoredVersion>;
    ["backup", Read] fn flush_backlog(space: &ContentId) -> Option<FlushBacklog>;
    ["backup", Backup] fn store_writer(
        lease: &Lease, space: &ContentId, fresh: [u8; 16]
    ) -> StoreWriter;
    ["backup", Read] fn store_writers(space: &ContentId) -> Vec<[u8; 16]>;
    ["backup", Backup] fn mark_writer_announced(
        lease: &Lease, space: &ContentId, writer: [u8; 16]
    ) -> ();
    ["backup", Backup] fn record_segment(
        lease: &Lease, space: &ContentId, segment: &SegmentRow
    ) -> ();
    ["backup", Backup] fn refresh_flush_state(lease: &Lease, space: &ContentId) -> ();
    ["backup", Read] fn segments(space: &ContentId) -> Vec<SegmentRow>;
    ["backup", Read] fn segment_keys(space: &ContentId) -> Vec<SegmentKey>;
    ["maintenance", Read] fn spaces_to_compact(
        shard: Shard, waited: Duration, limit: usize
    ) -> Vec<ContentId>;
    ["maintenance", Read] fn dropped_bodies(space: &ContentId) -> Vec<ContentId>;
    ["maintenance", Read] fn removed_versions(space: &ContentId) -> Vec<ContentId>;
    ["maintenance", Backup] fn replace_segments(
        lease: &Lease, space: &ContentId, replacement: &SegmentReplacement
    ) -> ();
    ["maintenance", Read] fn replaced_segments(space: &ContentId) -> Vec<SegmentKey>;
    ["maintenance", Backup] fn mark_compacted(lease: &Lease, space: &ContentId) -> ();
    ["files", Read] fn files_to_fetch(
        space: &ContentId, after: Option<&PendingFile>, limit: usize
    ) -> PendingFiles;
    ["files", Read] fn withheld_versions(
        space: &ContentId, after: Option<&ContentId>, limit: usize
    ) -> Vec<ContentId>;
    ["files", Read] fn file_upload(space: &ContentId, file: &FileRef) -> Option<FileUpload>;
    ["files", Backup] fn begin_file_upload(
        lease: &Lease, space: &ContentId, file: &FileRef, writer: [u8; 16], upload: Option<&str>
    ) -> bool;
    ["files", Backup] fn record_file_part(
        lease: &Lease, space: &ContentId, file: &FileRef, upload: &str, index: u32, tag: &str
    ) -> bool;
    ["files", Backup] fn finish_file_upload(
        lease: &Lease, space: &ContentId, file: &FileRef, writer: [u8; 16]
    ) -> bool;
    ["files", Read] fn stored_file(space: &ContentId, id: &FileId) -> Option<StoredFile>;
    ["files", Read] fn stored_files(
        space: &ContentId, after: Option<FileId>, limit: usize
    ) -> Vec<StoredFile>;
    ["files", Backup] fn mark_file_lost(lease: &Lease, space: &ContentId, id: &FileId) -> ();
    ["maintenance", Read] fn spaces_with_dropped_files(
        shard: Shard, cutoff: u64, limit: usize
    ) -> Vec<ContentId>;
    ["maintenance", Backup] fn begin_deleting_files(
        lease: &Lease, space: &ContentId, cutoff: u64, limit: usize
    ) -> Vec<DroppedFile>;
    ["maintenance", Backup] fn finish_deleting_files(
        lease: &Lease, space: &ContentId, files: &[FileRef]
    ) -> ();
    ["maintenance", Read] fn space_counters(space: &ContentId) -> Option<SpaceCounters>;
    ["maintenance", Backup] fn requeue_for_flush(
        lease: &Lease, space: &ContentId, versions: &[ContentId]
    ) -> ();
    ["maintenance", Space] fn quarantine(lease: &Lease, space: &ContentId) -> ();
    ["maintenance", Read] fn spaces_to_scrub(
        shard: Shard, limit: usize
    ) -> Vec<(ContentId, Duration)>;
    ["maintenance", Space] fn mark_scrubbed(lease: &Lease, space: &ContentId, is_whole: bool) -> ();
    ["control", Read] fn host_property(name: &str) -> Option<String>;
    ["control", Space] fn init_host_property(name: &str, value: &str) -> String;
    ["probe", Commit] fn probe() -> ();
}

forward! {
    impl[A: Middleware, S: ClusterStore + ?Sized] ClusterStore via identity {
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
    impl[A: Middleware, S: ClockStore + ?Sized] ClockStore via identity {}
    ["maintenance"] fn read_clock() -> (ClockState, u64);
    ["maintenance"] fn swap_clock(next: &ClockState) -> bool;
    ["maintenance"] fn clamp_timestamps(now: i64) -> ();
}

forward! {
    impl[A: Middleware, S: Store + ?Sized] ControlStore via Store::control {
        fn maintenance_lock(&self) -> &tokio::sync::RwLock<()> {
            self.store.control().maintenance_lock()
        }
    }
    ["control"] fn add_space(space: &NewSpace) -> HostedSpace;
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
    impl[A: Middleware, S: SubscriptionStore + ?Sized] SubscriptionStore via identity {}
    ["subscriptions"] fn subscription(id: &SubscriptionId) -> Option<Subscription>;
    ["subscriptions"] fn write_subscription(change: &SubscriptionChange<'_>) -> WriteOutcome;
    ["subscriptions"] fn delete_subscription(
        id: &SubscriptionId, revision: u64, delete_at: u64
    ) -> bool;
    ["subscriptions"] fn subscriptions(
        after: Option<&SubscriptionId>, limit: usize
    ) -> Vec<Subscription>;
    ["subscriptions"] fn restore_subscriptions(known: &[(Subscription, Option<NewSpace>)]) -> u64;
    ["subscriptions"] fn accept_request(request: &AcceptedRequest) -> ();
    ["subscriptions"] fn has_accepted(request: &ReplayKey, now: u64) -> bool;
    ["subscriptions"] fn overdue_subscriptions(
        overdue: &OverdueFilter, after: Option<&OverdueSubscription>, limit: usize
    ) -> Vec<OverdueSubscription>;
    ["subscriptions"] fn subscriptions_to_back_up(
        after: Option<&Subscription>, limit: usize
    ) -> Vec<Subscription>;
    ["subscriptions"] fn mark_subscription_backed_up(id: &SubscriptionId, revision: u64) -> ();
    ["subscriptions"] fn is_subscription_backed_up(id: &SubscriptionId, revision: u64) -> bool;
    ["subscriptions"] fn subscription_backups_to_delete(limit: usize) -> Vec<(SubscriptionId, u64)>;
    ["subscriptions"] fn mark_subscription_backup_deleted(id: &SubscriptionId, revision: u64) -> ();
    ["subscriptions"] fn record_billing_mode(is_free: bool, now: u64) -> u64;
    ["subscriptions"] fn database_clock() -> u64;
}

forward! {
    impl[A: Middleware, S: SpaceRefStore + ?Sized] SpaceRefStore via identity {}
    ["subscriptions"] fn changed_passes(shard: Shard, limit: usize) -> Vec<ChangedPass>;
    ["subscriptions"] fn changed_passes_in(
        carry_space: &ContentId, limit: usize
    ) -> Vec<ChangedPass>;
    ["subscriptions"] fn apply_pass(
        lease: &Lease, changed: &ChangedPass, asked: Option<&PassTarget>, delete_at: u64
    ) -> ();
    ["subscriptions"] fn subscriptions_for(carry_space: &ContentId) -> Vec<Subscription>;
    ["subscriptions"] fn usage(carry_space: &ContentId) -> Usage;
    ["subscriptions"] fn carry_spaces_to_measure(
        quota: Option<u64>, after: Option<ContentId>, limit: usize
    ) -> (Vec<ContentId>, Option<ContentId>);
    ["subscriptions"] fn set_quota_state(
        carry_space: &ContentId, waiting: &[ContentId], frozen: &[ContentId], fullness: QuotaLevel
    ) -> ();
    ["subscriptions"] fn track_quota_reached(
        carry_space: &ContentId, is_full: bool, now: u64
    ) -> Option<u64>;
    ["subscriptions"] fn space_by_pass_key(carry_space: &ContentId, key: &str) -> Option<NewSpace>;
    ["subscriptions"] fn has_unclaimed_spaces() -> bool;
    ["subscriptions"] fn hosting_states(spaces: &[ContentId]) -> Vec<Option<HostingState>>;
    ["subscriptions"] fn carry_spaces_under_quota(space: &ContentId) -> Vec<ContentId>;
    ["subscriptions"] fn references(space: &ContentId) -> Option<SpaceReferences>;
    ["maintenance"] fn orphaned_spaces(shard: Shard, now: u64, limit: usize) -> Vec<ContentId>;
    ["maintenance"] fn begin_deleting_orphan(lease: &Lease, space: &ContentId, now: u64) -> bool;
    ["maintenance"] fn spaces_to_prune(shard: Shard, now: u64, limit: usize) -> Vec<ContentId>;
    ["maintenance"] fn prune(lease: &Lease, space: &ContentId, now: u64) -> bool;
    ["subscriptions"] fn are_references_current() -> bool;
    ["subscriptions"] fn is_restore_complete() -> bool;
    ["subscriptions"] fn orphan_unclaimed_spaces(delete_at: u64, limit: usize) -> u64;
    ["subscriptions"] fn set_suspended(whom: &SuspensionTarget, is_suspended: bool) -> bool;
    ["subscriptions"] fn is_suspended(whom: &SuspensionTarget) -> bool;
    ["subscriptions"] fn suspensions(after: Option<&SuspensionTarget>, limit: usize) -> Vec<SuspensionTarget>;
}

forward! {
    impl[A: Middleware + Clone, S: MaintenanceStore + ?Sized] MaintenanceStore via identity {
        fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore> {
            let (store, middleware) = (self.store.fenced(leader), self.middleware.clone());
            Arc::new(InstrumentedStore { store, middleware })
        }
    }
    ["maintenance"] fn track_pass_backlog(seen_at: Option<u64>) -> Option<u64>;
    ["maintenance"] fn totals(policy: &Policy, now: u64) -> Totals;
}

forward! {
    impl[A: Middleware, S: RateLimitStore + ?Sized] RateLimitStore via identity {}
    ["rate_limit"] fn charge_rate_limit(
        key: &[u8; 32], limit: RateLimit, now: u64
    ) -> Option<Duration>;
    ["rate_limit"] fn prune_rate_limits(now: u64) -> u64;
}

forward! {
    impl[A: Middleware, S: AuditStore + ?Sized] AuditStore via identity {}
    ["audit"] fn begin_audit_entry(call: &AuditedCall) -> u64;
    ["audit"] fn finish_audit_entry(number: u64, end: &CallOutcome) -> ();
    ["audit"] fn audit_entries(before: Option<u64>, limit: usize) -> Vec<AuditEntry>;
}

forward! {
    impl[A: Middleware, S: RecoveryStore + ?Sized] RecoveryStore via identity {
        fn detector(&self) -> &RollbackDetector {
            self.store.detector()
        }
    }
    ["recovery"] fn watermark() -> Watermark;
    ["recovery"] fn check_counters() -> ();
    ["recovery"] fn advance_checkpoint() -> u64;
    ["recovery"] fn begin_recovery(epoch: u64, checkpoint: u64) -> ();
    ["recovery"] fn invalidate_shard(lease: &Lease) -> ();
    ["recovery"] fn update_stale_spaces(lease: &Lease, spaces: &[BackedUpSpace]) -> Vec<ContentId>;
    ["recovery"] fn finish_recovery(epoch: u64) -> ();
}
