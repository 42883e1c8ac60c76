//! The registered workers, the health reports of processes, and `ClusterSnapshot`, which combines
//! both with the shards' leases.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Holder, Lease, Shard};

/// A worker's identity, fixed for the life of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerInfo {
    /// The worker's id, which is also the holder in each of its leases.
    pub id: Holder,
    /// A name for operators, such as the host name. Not necessarily unique.
    pub name: String,
    /// The address on which the worker accepts links from front-ends, if it listens for any.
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

/// How well a worker serves, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The worker has no known fault.
    Healthy,
    /// The worker syncs records, but can neither back them up nor transfer files.
    NoBucket,
    /// The worker cannot sync records.
    NoSync,
}

/// A worker whose heartbeat has not expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerStatus {
    /// The worker's id, name, address and version.
    pub info: WorkerInfo,
    /// The worker's load at its last heartbeat.
    pub load: WorkerLoad,
    /// Whether the worker should hand over its shards and acquire none.
    pub is_draining: bool,
    /// The rank that the worker has published. It changes only some time after a fault of the
    /// worker begins or ends.
    pub rank: Rank,
    /// Whether the worker takes no shards, because another worker that is not draining has a better
    /// rank.
    pub is_unhealthy: bool,
    /// The time until the worker's heartbeat expires.
    pub expires_in: Duration,
}

impl WorkerStatus {
    /// Whether shards are assigned to the worker: it is neither draining nor unhealthy.
    pub fn is_active(&self) -> bool {
        !self.is_draining && !self.is_unhealthy
    }
}

/// A process's report on its own health. The process writes the report through the same database
/// connections that it uses to commit versions, so an unexpired report also shows that the process
/// can commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessReport {
    /// A name for operators, such as the host name. Not necessarily unique.
    pub name: String,
    /// The ids, in hex, of the workers that the process's front-end is connected to. `None` if the
    /// process has no front-end.
    pub links: Option<BTreeSet<String>>,
    /// Why the process cannot sync records, or `None` if it can.
    pub fault: Option<String>,
    /// Whether the process can use the bucket.
    pub bucket: BucketHealth,
    /// The names of the settings that must be equal across the cluster, but for which another
    /// process has a different value than this process.
    pub differing_settings: BTreeSet<String>,
    /// Whether an operator drained the process's worker, but the worker takes shards because the
    /// other workers have a fault. The worker is not marked as draining meanwhile.
    pub is_drain_suspended: bool,
    /// Why the process's worker fails to erase or delete a space, or `None` if it does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_failure: Option<String>,
}

/// The result of a process's latest test of the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketHealth {
    /// The process has not needed to test the bucket, or its recent tests had mixed results.
    #[default]
    Unknown,
    /// The recent tests passed.
    Working,
    /// The test failed, with this cause.
    Failing(String),
}

impl ProcessReport {
    /// Returns the rank that the process's worst fault leads to, and the cause of that fault.
    /// Returns `None` if the process has no fault.
    pub fn worst_fault(&self) -> Option<(Rank, String)> {
        match (&self.fault, &self.bucket) {
            (Some(cause), _) => Some((Rank::NoSync, cause.clone())),
            (None, BucketHealth::Failing(cause)) => Some((Rank::NoBucket, cause.clone())),
            (None, _) => None,
        }
    }

    /// Whether the process's front-end is connected to `worker`.
    pub fn reaches(&self, worker: Holder) -> bool {
        self.links
            .as_ref()
            .is_some_and(|links| links.contains(&worker.to_string()))
    }
}

/// The values that distinguish a Postgres database from its copies. All fields are empty or 0 on
/// SQLite.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerIdentity {
    /// The Postgres system identifier, with the names of the database and the schema. Standbys and
    /// file-level copies have the same value as the original database. A database that was loaded
    /// from a dump has a different value.
    pub lineage: String,
    /// The Postgres timeline, which increases each time a standby is promoted.
    pub timeline: u64,
    /// When the server was started. Every copy of the database has a different start time.
    pub started_at: String,
}

/// An unexpired lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease's shard, holder and term.
    pub lease: Lease,
    /// The time until the lease expires, unless it is renewed.
    pub expires_in: Duration,
}

/// The state of the cluster at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSnapshot {
    /// The live workers, sorted by id.
    pub workers: Vec<WorkerStatus>,
    /// The lease of each shard, indexed by shard. An entry is `None` if the lease is free or has
    /// expired.
    pub shards: Vec<Option<LeaseStatus>>,
    /// The lease of [`Shard::LEADER`].
    pub leader: Option<LeaseStatus>,
    /// The unexpired reports, sorted by the id of their process.
    pub processes: Vec<(Holder, ProcessReport)>,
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

    /// Returns the live worker that owns `shard`. Returns `None` if the shard has no unexpired
    /// lease, or if the lease's holder is not a live worker, such as a command-line process.
    pub fn owner(&self, shard: Shard) -> Option<&WorkerStatus> {
        self.worker(self.lease(shard)?.lease.holder)
    }

    /// The reports of the processes that have a front-end.
    pub fn fronts(&self) -> impl Iterator<Item = &ProcessReport> {
        let reports = self.processes.iter().map(|(_, report)| report);
        reports.filter(|report| report.links.is_some())
    }

    /// The unexpired report of a process.
    pub fn report(&self, process: Holder) -> Option<&ProcessReport> {
        let found = self.processes.iter().find(|(id, _)| *id == process);
        found.map(|(_, report)| report)
    }

    /// Whether `worker` reports [a suspended drain](ProcessReport::is_drain_suspended).
    pub fn is_drain_suspended(&self, worker: Holder) -> bool {
        self.report(worker)
            .is_some_and(|report| report.is_drain_suspended)
    }

    /// Returns the workers that every front-end is expected to reach. At least one front-end
    /// reaches all of them, unless no front-end reaches any worker. A broken link to one of these
    /// workers is the front-end's fault, and a broken link to any other worker is that worker's
    /// fault.
    pub fn reachable_workers(&self) -> Vec<Holder> {
        // Removes the workers for which `is_preferred` is false, unless that would remove all of
        // them.
        fn prefer(workers: &mut Vec<Holder>, is_preferred: impl Fn(&Holder) -> bool) {
            if workers.iter().any(&is_preferred) {
                workers.retain(is_preferred);
            }
        }
        let rank = |id: &Holder| self.own_fault(*id).map_or(Rank::Healthy, |(rank, _)| rank);
        let mut workers: Vec<_> = self.workers.iter().map(|worker| worker.info.id).collect();
        prefer(&mut workers, |id| {
            self.fronts().any(|front| front.reaches(*id))
        });
        prefer(&mut workers, |id| rank(id) < Rank::NoSync);
        let mut fronts: Vec<_> = self.fronts().collect();
        fronts.retain(|front| workers.iter().any(|id| front.reaches(*id)));
        prefer(&mut workers, |id| {
            2 * fronts.iter().filter(|front| front.reaches(*id)).count() >= fronts.len()
        });
        // In a network partition, front-ends reach different workers, so choose one front-end as
        // the standard. Prefer one that reaches a healthy worker, then the one that reaches the
        // most workers, and then the one whose workers own the most shards. The order of the
        // reports breaks a tie.
        let best = fronts.into_iter().max_by_key(|front| {
            let reached = || workers.iter().filter(|id| front.reaches(**id));
            let shards: usize = reached().map(|id| self.shards_of(*id).count()).sum();
            (
                reached().any(|id| rank(id) == Rank::Healthy),
                reached().count(),
                shards,
            )
        });
        prefer(&mut workers, |id| {
            best.is_some_and(|front| front.reaches(*id))
        });
        workers
    }

    /// Returns the rank that a worker's worst fault leads to, and the cause of that fault. Being
    /// unreachable by front-ends counts as a fault. Returns `None` if the worker has no fault, or
    /// if no process has a report.
    pub fn worker_fault(&self, worker: Holder) -> Option<(Rank, String)> {
        let own = self.own_fault(worker);
        let cut_off = self.fronts().filter(|front| !front.reaches(worker)).count();
        if own.as_ref().is_some_and(|(rank, _)| *rank == Rank::NoSync)
            || cut_off == 0
            || (cut_off < self.fronts().count() && self.reachable_workers().contains(&worker))
        {
            return own;
        }
        let cause = format!(
            "{cut_off} of {} front-ends cannot reach it",
            self.fronts().count()
        );
        Some((Rank::NoSync, cause))
    }

    /// Like [`ClusterSnapshot::worker_fault`], but for any process, and regardless of whether
    /// front-ends reach it.
    pub fn own_fault(&self, process: Holder) -> Option<(Rank, String)> {
        let cause = "it cannot write to the database; check the limit on connections";
        match self.report(process) {
            Some(report) => report.worst_fault(),
            None => (!self.processes.is_empty()).then(|| (Rank::NoSync, cause.to_owned())),
        }
    }

    /// Returns the best rank that `process` has demonstrated. `fault` is its worst known fault,
    /// whose rank is returned if there is one. A process without a fault ranks as `Healthy` only if
    /// its tests of the bucket have passed, and as `NoBucket` otherwise, because an idle process
    /// would not notice an outage of the bucket.
    pub fn proven_rank(&self, process: Holder, fault: Option<(Rank, String)>) -> Rank {
        match fault {
            Some((rank, _)) => rank,
            None if self
                .report(process)
                .is_some_and(|report| report.bucket == BucketHealth::Working) =>
            {
                Rank::Healthy
            }
            None => Rank::NoBucket,
        }
    }

    /// The names of the shared settings on which the processes disagree.
    pub fn differing_settings(&self) -> BTreeSet<String> {
        let reports = self.processes.iter().map(|(_, report)| report);
        reports
            .flat_map(|report| report.differing_settings.iter().cloned())
            .collect()
    }

    /// The shards that `holder` owns, in order, without [`Shard::LEADER`].
    pub fn shards_of(&self, holder: Holder) -> impl Iterator<Item = Shard> {
        let leases = self.shards.iter().flatten().map(|status| status.lease);
        leases.filter_map(move |lease| (lease.holder == holder).then_some(lease.shard))
    }
}
