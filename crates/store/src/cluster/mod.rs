//! Cluster coordination: the worker registry, batched leases and notifications (decision 0015).

pub(crate) mod notifications;
pub(crate) mod snapshot;

use std::time::Duration;

use async_trait::async_trait;

use crate::{ClusterSnapshot, Holder, LeaderLease, Lease, Listener, Shard, StoreError, Topic};

/// A worker's identity, fixed for the life of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerInfo {
    /// The holder of its leases.
    pub id: Holder,
    /// A name for operators, such as the host name. Not necessarily unique.
    pub name: String,
    /// The address of its link listener, if it has one.
    pub address: Option<String>,
    /// The program's version.
    pub version: String,
}

/// A worker's load at its last heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerLoad {
    /// Spaces in memory.
    pub open_spaces: u64,
    /// Admitted client connections.
    pub connections: u64,
    /// Versions committed since the process started.
    pub versions_committed: u64,
}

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
    ) -> Result<Vec<Lease>, StoreError>;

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
    ) -> Result<Vec<Lease>, StoreError>;

    /// Releases `leases`, ignoring stale ones. A transaction in flight may still commit, but only
    /// before the next owner acquires the shard.
    async fn release_leases(&self, leases: &[Lease]) -> Result<(), StoreError>;

    /// Removes a worker from the registry. Does not release its leases.
    async fn deregister(&self, worker: Holder) -> Result<(), StoreError>;

    /// Sets whether a worker should hand over its shards. False if it is not registered.
    async fn set_draining(&self, worker: Holder, is_draining: bool) -> Result<bool, StoreError>;

    /// The live workers and unexpired leases, read at one instant.
    async fn cluster_snapshot(&self) -> Result<ClusterSnapshot, StoreError>;

    /// Fails with [`StoreError::Fenced`] if the leader's term is over.
    async fn check_leader(&self, leader: &LeaderLease) -> Result<(), StoreError>;

    /// Wakes the listeners of `topic` in every process.
    async fn notify(&self, topic: Topic) -> Result<(), StoreError>;

    /// Subscribes to `topic`; call it before reading the state to watch. Needs a Tokio runtime.
    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener;
}

// The statements below are valid in both SQLite and Postgres.

pub(crate) const DEREGISTER: &str = "DELETE FROM workers WHERE id = $1";

pub(crate) const SET_DRAINING: &str = "UPDATE workers SET draining = $2 WHERE id = $1";
