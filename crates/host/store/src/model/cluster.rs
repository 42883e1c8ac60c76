//! The worker registry, and snapshots of the live workers and leases.

use std::time::Duration;

use super::{Holder, Lease, Shard};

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

/// A worker whose heartbeat has not expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerStatus {
    /// Its identity.
    pub info: WorkerInfo,
    /// Its load.
    pub load: WorkerLoad,
    /// Whether it should hand over its shards and acquire none.
    pub is_draining: bool,
    /// Time until its heartbeat expires.
    pub expires_in: Duration,
}

/// An unexpired lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease.
    pub lease: Lease,
    /// Time until it expires.
    pub expires_in: Duration,
}

/// The state of the cluster at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSnapshot {
    /// The live workers, sorted by id.
    pub workers: Vec<WorkerStatus>,
    /// Indexed by shard. `None` if the lease is free or expired.
    pub shards: Vec<Option<LeaseStatus>>,
    /// The lease of [`Shard::LEADER`].
    pub leader: Option<LeaseStatus>,
}

impl ClusterSnapshot {
    /// The live worker with this id.
    pub fn worker(&self, id: Holder) -> Option<&WorkerStatus> {
        self.workers.iter().find(|worker| worker.info.id == id)
    }

    /// The unexpired lease of `shard`, which may be [`Shard::LEADER`].
    pub fn lease(&self, shard: Shard) -> Option<&LeaseStatus> {
        match shard {
            Shard::LEADER => self.leader.as_ref(),
            Shard(index) => self.shards.get(index as usize)?.as_ref(),
        }
    }

    /// The live worker that owns `shard`. `None` also while a command holds the lease.
    pub fn owner(&self, shard: Shard) -> Option<&WorkerStatus> {
        self.worker(self.lease(shard)?.lease.holder)
    }

    /// The shards that `holder` owns, in order, without [`Shard::LEADER`].
    pub fn shards_of(&self, holder: Holder) -> impl Iterator<Item = Shard> {
        let leases = self.shards.iter().flatten().map(|status| status.lease);
        leases.filter_map(move |lease| (lease.holder == holder).then_some(lease.shard))
    }
}
