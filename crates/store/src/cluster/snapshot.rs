//! A consistent view of the live workers and leases, and the query that both databases share.

use std::time::Duration;

use sqlx::AssertSqlSafe;

use crate::codec::count;
use crate::failure::corrupt;
use crate::{Holder, Lease, Shard, StoreError, WorkerInfo, WorkerLoad};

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

    pub(crate) fn from_rows(shards: u32, rows: Vec<Row>) -> Result<ClusterSnapshot, StoreError> {
        let mut snapshot = ClusterSnapshot {
            shards: vec![None; shards as usize],
            ..ClusterSnapshot::default()
        };
        for row in rows.into_iter().filter(|row| row.remaining > 0) {
            let id = row.id.try_into();
            let holder = Holder(id.map_err(|_| corrupt("a worker id is not 16 bytes long"))?);
            let expires_in = Duration::from_millis(count(row.remaining)?);
            if let Some(shard) = row.shard {
                let (shard, term) = (Shard(shard.cast_unsigned()), count(row.term)?);
                let slot = match shard {
                    Shard::LEADER => Some(&mut snapshot.leader),
                    Shard(index) => snapshot.shards.get_mut(index as usize),
                };
                if let Some(slot) = slot {
                    let lease = Lease {
                        shard,
                        holder,
                        term,
                    };
                    *slot = Some(LeaseStatus { lease, expires_in });
                }
                continue;
            }
            snapshot.workers.push(WorkerStatus {
                info: WorkerInfo {
                    id: holder,
                    name: row.name,
                    address: row.address,
                    version: row.version,
                },
                load: WorkerLoad {
                    open_spaces: count(row.open_spaces)?,
                    connections: count(row.connections)?,
                    versions_committed: count(row.versions_committed)?,
                },
                is_draining: row.draining,
                expires_in,
            });
        }
        snapshot.workers.sort_by_key(|worker| worker.info.id);
        Ok(snapshot)
    }
}

/// A row of [`query`]: a lease if it has a shard, otherwise a worker.
#[derive(sqlx::FromRow)]
pub(crate) struct Row {
    id: Vec<u8>,
    remaining: i64,
    shard: Option<i32>,
    term: i64,
    name: String,
    address: Option<String>,
    version: String,
    draining: bool,
    open_spaces: i64,
    connections: i64,
    versions_committed: i64,
}

/// `remaining` is the database's expression for the milliseconds until a row expires.
pub(crate) fn query(remaining: &'static str) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!(
        "SELECT id, {remaining} AS remaining, NULL AS shard, 0 AS term,
            name, address, version, draining, open_spaces, connections, versions_committed
        FROM workers
        UNION ALL
        SELECT holder, {remaining}, shard, term, '', NULL, '', false, 0, 0, 0
        FROM leases WHERE shard >= 0 AND holder IS NOT NULL"
    ))
}
