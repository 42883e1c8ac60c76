//! Coordination between processes: the worker registry, leases, notifications (decision 0015) and
//! control changes.

use std::time::Duration;

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use tokio::sync::RwLock;

use crate::error::StoreResult;
use crate::model::{
    AcquireOutcome, ClusterSnapshot, FlushStatus, Holder, HostedSpace, LeaderLease, Lease,
    Listener, NewSpace, PauseState, Scope, Shard, SpaceChange, Topic, WorkerInfo, WorkerLoad,
};

/// Coordination between the processes that share a database.
///
/// Expiry is by the database's clock. Unless noted, a method fails only if the database does, and
/// may have taken effect even so. Changes of membership or ownership notify [`Topic::Cluster`];
/// expiry does not.
#[async_trait]
pub trait ClusterStore: Send + Sync {
    /// Registers `worker` and renews `leases`, both for `ttl`. Returns the renewed leases; the
    /// others are lost. An expired lease can be renewed until a takeover starts.
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>>;

    /// Acquires the free and expired `shards` under a new term, and renews those that `holder`
    /// already has. Returns the leases in shard order.
    ///
    /// Does not wait. If the previous owner has a transaction open, its lease is revoked and the
    /// shard is omitted: retry shortly. Transactions older than a second are terminated.
    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>>;

    /// Releases `leases`, ignoring stale ones. A transaction in flight may still commit, but only
    /// before the next owner acquires the shard.
    async fn release_leases(&self, leases: &[Lease]) -> StoreResult<()>;

    /// Like [`Self::acquire_leases`] for one shard, but waits for the previous owner's
    /// transactions to end. [`StoreError::Aborted`](crate::StoreError::Aborted) if that takes over
    /// ten seconds.
    async fn acquire_lease(
        &self,
        shard: Shard,
        holder: Holder,
        ttl: Duration,
    ) -> StoreResult<AcquireOutcome>;

    /// Renews a lease for `ttl`. [`StoreError::Fenced`](crate::StoreError::Fenced) if it was taken
    /// over.
    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<()>;

    /// Releases a lease. [`StoreError::Fenced`](crate::StoreError::Fenced) if it is no longer
    /// current.
    async fn release_lease(&self, lease: &Lease) -> StoreResult<()>;

    /// Removes a worker from the registry. Does not release its leases.
    async fn deregister(&self, worker: Holder) -> StoreResult<()>;

    /// Sets whether a worker should hand over its shards. False if it is not registered.
    async fn set_draining(&self, worker: Holder, is_draining: bool) -> StoreResult<bool>;

    /// The live workers and unexpired leases, read at one instant.
    async fn cluster_snapshot(&self) -> StoreResult<ClusterSnapshot>;

    /// Fails with [`StoreError::Fenced`](crate::StoreError::Fenced) if the leader's term is over.
    async fn check_leader(&self, leader: &LeaderLease) -> StoreResult<()>;

    /// Wakes the listeners of `topic` in every process.
    async fn notify(&self, topic: Topic) -> StoreResult<()>;

    /// Subscribes to `topic`; call it before reading the state to watch. Needs a Tokio runtime.
    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener;
}

/// Atomic operations that need no lease, send no notification and wait for no worker. Request
/// handlers use [`Control`](crate::Control) instead.
#[async_trait]
pub trait ControlStore: Send + Sync {
    /// [`SpaceStore::host_space`](crate::SpaceStore::host_space) without a lease.
    async fn add_space(&self, space: &NewSpace) -> StoreResult<HostedSpace>;

    /// [`SpaceStore::unhost_space`](crate::SpaceStore::unhost_space) without a lease.
    async fn remove_space(&self, space: &ContentId) -> StoreResult<bool>;

    /// Removes a space and marks it for deletion. False if it is unknown or still hosted.
    async fn delete_space(&self, space: &ContentId) -> StoreResult<bool>;

    /// Adds a space unless it is hosted, and schedules it for restore. False if it already was
    /// scheduled. `now` is in seconds since 1970.
    async fn import_space(&self, space: &NewSpace, now: u64) -> StoreResult<bool>;

    /// At most `limit` outbox rows of the shards that `owner` has leased, optionally of one space
    /// only.
    async fn pending_changes(
        &self,
        owner: Holder,
        space: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<SpaceChange>>;

    /// Deletes outbox rows. This needs no fence: the caller owned the shard when it read them, so
    /// any later owner opens the spaces in their changed state.
    async fn complete_changes(&self, ids: &[i64]) -> StoreResult<()>;

    /// Whether `scope` has outbox rows. Ignores released shards, which have no peers.
    async fn has_pending(&self, scope: Scope) -> StoreResult<bool>;

    /// Requests a flush of every shard that has data to back up, and returns those shards.
    async fn request_flush(&self) -> StoreResult<Vec<FlushStatus>>;

    /// The status of every shard for which a flush was ever requested.
    async fn flush_status(&self) -> StoreResult<Vec<FlushStatus>>;

    /// Records the outcome of a flush that began after `request` was read.
    async fn finish_flush(&self, request: &FlushStatus, is_flushed: bool) -> StoreResult<()>;

    /// Reads the pause state.
    async fn pause_state(&self) -> StoreResult<PauseState>;

    /// Pauses or resumes, and returns the new version.
    async fn set_paused(&self, is_paused: bool) -> StoreResult<i64>;

    /// Records that a worker has applied this version of the pause state.
    async fn acknowledge_pause(&self, worker: Holder, version: i64) -> StoreResult<()>;

    /// The registered workers, live or not, that have yet to acknowledge `version`.
    async fn workers_pending_pause_ack(&self, version: i64) -> StoreResult<Vec<Holder>>;

    /// The lock that this process's maintenance steps hold for reading.
    fn maintenance_lock(&self) -> &RwLock<()>;
}
