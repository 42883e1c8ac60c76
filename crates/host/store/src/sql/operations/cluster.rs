//! [`ClusterStore`]. Each backend's [`Coordinator`](crate::sql::backend::Coordinator) has the
//! statements that change leases.

use std::time::Duration;

use async_trait::async_trait;
use backon::{ExponentialBuilder, Retryable};

use crate::error::{StoreError, StoreResult};
use crate::middleware::Operation;
use crate::middleware::OperationKind::{self, Read};
use crate::model::{
    AcquireOutcome, ClusterSnapshot, Holder, LeaderLease, Lease, LeaseStatus, Listener, Shard,
    Topic, WorkerInfo, WorkerLoad, WorkerStatus,
};
use crate::sql::SqlStore;
use crate::sql::backend::{Access, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::Row;
use crate::traits::ClusterStore;

const STILL_LOCKED: &str = "a transaction of the shard's previous owner is still open; \
    find it in pg_stat_activity and terminate it";

/// A row with a shard is a lease; the others are workers.
fn snapshot_sql(remaining_ttl: &str) -> Sql {
    let text = format!(
        "SELECT id, {remaining_ttl}, NULL AS shard, 0 AS term,
            name, address, version, draining, open_spaces, connections, versions_committed
        FROM workers
        UNION ALL
        SELECT holder, {remaining_ttl}, shard, term, '', NULL, '', false, 0, 0, 0
        FROM leases WHERE shard >= 0 AND holder IS NOT NULL"
    );
    Sql::generated(text)
}

#[async_trait]
impl ClusterStore for SqlStore {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        let op = Operation::new("heartbeat", "cluster").with_kind(OperationKind::Lease);
        self.run(op, self.backend.heartbeat(worker, load, leases, ttl))
            .await
    }

    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        let op = Operation::new("acquire_leases", "cluster").with_kind(OperationKind::Lease);
        self.run(op, self.backend.acquire_leases(holder, shards, ttl))
            .await
    }

    async fn release_leases(&self, leases: &[Lease]) -> StoreResult<()> {
        let op = Operation::new("release_leases", "cluster").with_kind(OperationKind::Lease);
        self.run(op, self.backend.release_leases(leases)).await?;
        Ok(())
    }

    async fn acquire_lease(
        &self,
        shard: Shard,
        holder: Holder,
        ttl: Duration,
    ) -> StoreResult<AcquireOutcome> {
        let attempt = || async {
            if let Some(lease) = self.acquire_leases(holder, &[shard], ttl).await?.pop() {
                return Ok(AcquireOutcome::Acquired(lease));
            }
            match self.cluster_snapshot().await?.lease(shard) {
                Some(status) if status.lease.holder != holder => Ok(AcquireOutcome::HeldByOther {
                    expires_in: status.expires_in,
                }),
                _ => Err(StoreError::Aborted(STILL_LOCKED.to_owned())),
            }
        };
        let backoff = ExponentialBuilder::new()
            .with_min_delay(Duration::from_millis(10))
            .with_max_times(10);
        let is_retryable = |error: &StoreError| matches!(error, StoreError::Aborted(_));
        attempt.retry(backoff).when(is_retryable).await
    }

    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<()> {
        let op = Operation::new("renew_lease", "cluster").with_kind(OperationKind::Lease);
        self.run(op, async {
            let is_current = self.backend.renew_lease(lease, ttl).await?;
            is_current.then_some(()).ok_or(StoreError::Fenced)
        })
        .await
    }

    async fn release_lease(&self, lease: &Lease) -> StoreResult<()> {
        let op = Operation::new("release_lease", "cluster").with_kind(OperationKind::Lease);
        self.run(op, async {
            let is_current = self.backend.release_leases(&[*lease]).await?;
            is_current.then_some(()).ok_or(StoreError::Fenced)
        })
        .await
    }

    async fn deregister(&self, worker: Holder) -> StoreResult<()> {
        let op = Operation::new("deregister", "cluster").with_kind(OperationKind::Lease);
        let sql = "DELETE FROM workers WHERE id = $1";
        self.run(op, self.backend.update_registry(sql, &[&worker]))
            .await?;
        Ok(())
    }

    async fn set_draining(&self, worker: Holder, is_draining: bool) -> StoreResult<bool> {
        let op = Operation::new("set_draining", "cluster").with_kind(OperationKind::Lease);
        let sql = "UPDATE workers SET draining = $2 WHERE id = $1";
        let params: Params = &[&worker, &is_draining];
        self.run(op, self.backend.update_registry(sql, params))
            .await
    }

    async fn cluster_snapshot(&self) -> StoreResult<ClusterSnapshot> {
        let op = Operation::new("cluster_snapshot", "cluster").with_kind(Read);
        self.run(op, async {
            let sql = snapshot_sql(self.backend.remaining_ttl_sql());
            let rows = self.backend.fetch(Access::Coordination, sql, &[]).await?;
            decode_snapshot(self.backend.shards(), &rows)
        })
        .await
    }

    async fn check_leader(&self, leader: &LeaderLease) -> StoreResult<()> {
        let op = Operation::new("check_leader", "cluster").with_kind(Read);
        self.run(op, async {
            let tx = self
                .begin_fenced(TransactionKind::Plain, leader.lease(), &[])
                .await?;
            tx.roll_back().await
        })
        .await
    }

    async fn notify(&self, topic: Topic) -> StoreResult<()> {
        let op = Operation::new("notify", "cluster").with_kind(Read);
        self.run(op, self.backend.notify(topic)).await
    }

    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.backend.listen(topic, poll_interval)
    }
}

fn decode_snapshot(shards: u32, rows: &[Row]) -> StoreResult<ClusterSnapshot> {
    let mut snapshot = ClusterSnapshot {
        shards: vec![None; shards as usize],
        ..ClusterSnapshot::default()
    };
    for row in rows {
        let Ok(remaining @ 1..) = u64::try_from(row.get::<i64>(1)?) else {
            continue;
        };
        let (holder, expires_in) = (row.get(0)?, Duration::from_millis(remaining));
        if let Some(shard) = row.get(2)? {
            let term = row.get(3)?;
            let lease = Lease {
                shard,
                holder,
                term,
            };
            let slot = match shard {
                Shard::LEADER => Some(&mut snapshot.leader),
                Shard(index) => snapshot.shards.get_mut(index as usize),
            };
            if let Some(slot) = slot {
                *slot = Some(LeaseStatus { lease, expires_in });
            }
            continue;
        }
        snapshot.workers.push(WorkerStatus {
            info: WorkerInfo {
                id: holder,
                name: row.get(4)?,
                address: row.get(5)?,
                version: row.get(6)?,
            },
            is_draining: row.get(7)?,
            load: WorkerLoad {
                open_spaces: row.get(8)?,
                connections: row.get(9)?,
                versions_committed: row.get(10)?,
            },
            expires_in,
        });
    }
    snapshot.workers.sort_by_key(|worker| worker.info.id);
    Ok(snapshot)
}
