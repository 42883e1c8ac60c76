//! The worker registry, leases and notifications (decision 0015). Each backend's
//! [`Coordinator`](crate::sql::backend::Coordinator) has the statements that change leases.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use store_macros::operation;

use crate::codec::to_milliseconds;
use crate::error::{StoreError, StoreFuture, StoreResult, corrupt};
use crate::model::{
    AcquireOutcome, ClusterSnapshot, Holder, LeaderLease, Lease, LeaseStatus, Listener,
    ProcessReport, Rank, Shard, Topic, WorkerInfo, WorkerLoad, WorkerStatus,
};
use crate::sql::Store;
use crate::sql::backend::{Access, ReleaseKind, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::Row;

const STILL_LOCKED: &str = "a transaction of the shard's previous owner is still open; \
    find it in pg_stat_activity and terminate it";

const MALFORMED_REPORT: &str = "a process's report is malformed";

/// Selects the workers, leases and process reports in one statement. A row with a shard is a lease,
/// a row with a term of -1 is a report, and any other row is a worker. A report's text is in
/// `name`.
fn snapshot_sql(remaining_ttl: &str) -> Sql {
    let text = format!(
        "SELECT id, {remaining_ttl} AS remaining_ms, NULL AS shard, 0 AS term,
            name, address, version, draining, open_spaces, connections, versions_committed,
            fault_rank
        FROM workers
        UNION ALL
        SELECT holder, {remaining_ttl}, shard, term, '', NULL, '', false, 0, 0, 0, 0
        FROM leases WHERE shard >= 0 AND holder IS NOT NULL
        UNION ALL
        SELECT id, {remaining_ttl}, NULL, -1, report, NULL, '', false, 0, 0, 0, 0
        FROM processes"
    );
    Sql::generated(text)
}

/// Coordination between the processes that share a database.
///
/// Leases and registrations expire by the database's clock. Unless noted, a method fails only if
/// the database does, and a failed method may still have taken effect. Changes of membership or
/// ownership notify [`Topic::Cluster`]; expiry does not.
impl Store {
    /// Registers `worker` and renews `leases`, both for `ttl`. Returns the renewed leases. The
    /// worker has lost any lease that is not returned. An expired lease can be renewed until a
    /// takeover starts.
    #[operation("cluster", Lease)]
    pub async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        self.backend.heartbeat(worker, load, leases, ttl).await
    }

    /// Acquires those of `shards` whose leases are free or expired, each under a new term. Renews
    /// the leases that `holder` already has among `shards`. Returns both kinds of lease, in shard
    /// order.
    ///
    /// This method does not wait. If a shard's previous owner has a transaction open, that owner's
    /// lease is revoked and the shard is left out of the result, so retry shortly. A blocking
    /// transaction that is older than a second is terminated.
    #[operation("cluster", Lease)]
    pub async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        self.backend.acquire_leases(holder, shards, ttl).await
    }

    /// Releases `leases`, ignoring those that are no longer current. A transaction that is running
    /// under a released lease may still commit, but only before the next owner acquires the shard.
    #[operation("cluster", Lease)]
    pub async fn release_leases(&self, leases: &[Lease]) -> StoreResult<()> {
        self.backend
            .release_leases(leases, ReleaseKind::Plain)
            .await?;
        Ok(())
    }

    /// Like [`Self::release_leases`], but the next owner keeps the
    /// [store writers](Self::store_writer). The caller must start no further bucket request under
    /// these leases.
    #[operation("cluster", Lease, name = "release_leases")]
    pub async fn hand_over_leases(&self, leases: &[Lease]) -> StoreResult<()> {
        self.backend
            .release_leases(leases, ReleaseKind::Handover)
            .await?;
        Ok(())
    }

    /// Like [`Self::acquire_leases`] for one shard, but waits for the previous owner's transactions
    /// to end. Fails with [`StoreError::Aborted`](crate::StoreError::Aborted) if that takes over
    /// ten seconds.
    pub fn acquire_lease(
        &self,
        shard: Shard,
        holder: Holder,
        ttl: Duration,
    ) -> StoreFuture<'_, AcquireOutcome> {
        Box::pin(async move {
            let attempt = || async {
                if let Some(lease) = self.acquire_leases(holder, &[shard], ttl).await?.pop() {
                    return Ok(AcquireOutcome::Acquired(lease));
                }
                match self.cluster_snapshot().await?.lease(shard) {
                    Some(status) if status.lease.holder != holder => {
                        Ok(AcquireOutcome::HeldByOther {
                            expires_in: status.expires_in,
                        })
                    }
                    _ => Err(StoreError::Aborted(STILL_LOCKED.to_owned())),
                }
            };
            let backoff = ExponentialBuilder::new()
                .with_min_delay(Duration::from_millis(10))
                .with_max_times(10);
            let is_retryable = |error: &StoreError| matches!(error, StoreError::Aborted(_));
            attempt.retry(backoff).when(is_retryable).await
        })
    }

    /// Renews a lease for `ttl`. Fails with [`StoreError::Fenced`](crate::StoreError::Fenced) if it
    /// was taken over.
    #[operation("cluster", Lease)]
    pub async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<()> {
        let is_current = self.backend.renew_lease(lease, ttl).await?;
        is_current.then_some(()).ok_or(StoreError::Fenced)
    }

    /// Releases a lease. Fails with [`StoreError::Fenced`](crate::StoreError::Fenced) if it is no
    /// longer current.
    #[operation("cluster", Lease)]
    pub async fn release_lease(&self, lease: &Lease) -> StoreResult<()> {
        let is_current = self
            .backend
            .release_leases(&[*lease], ReleaseKind::Plain)
            .await?;
        is_current.then_some(()).ok_or(StoreError::Fenced)
    }

    /// Runs a statement on `workers`, and notifies [`Topic::Cluster`] if it changes a row. Returns
    /// whether a row changed.
    async fn update_registry(&self, sql: &'static str, params: Params<'_>) -> StoreResult<bool> {
        if self.fence.is_none() {
            return self.backend.update_registry(sql, params).await;
        }
        let has_changed = self.write(sql, params).await? > 0;
        if has_changed {
            self.backend.notify(Topic::Cluster).await?;
        }
        Ok(has_changed)
    }

    /// Removes a worker from the registry. Does not release its leases.
    #[operation("cluster", Lease)]
    pub async fn deregister(&self, worker: Holder) -> StoreResult<()> {
        let sql = "DELETE FROM workers WHERE id = $1";
        self.update_registry(sql, &[&worker]).await?;
        Ok(())
    }

    /// Sets whether a worker should hand over its shards. Returns false if the worker is not
    /// registered.
    #[operation("cluster", Lease)]
    pub async fn set_draining(&self, worker: Holder, is_draining: bool) -> StoreResult<bool> {
        let sql = "UPDATE workers SET draining = $2 WHERE id = $1";
        let params: Params = &[&worker, &is_draining];
        self.update_registry(sql, params).await
    }

    /// Publishes a worker's rank. Does nothing if the worker is not registered.
    #[operation("cluster", Lease)]
    pub async fn set_rank(&self, worker: Holder, rank: Rank) -> StoreResult<()> {
        let sql = "UPDATE workers SET fault_rank = $2 WHERE id = $1";
        let params: Params = &[&worker, &(rank as u64)];
        self.update_registry(sql, params).await.map(drop)
    }

    /// Checks that this process has the privileges, and can take the locks, that storing versions
    /// and subscriptions needs. Writes nothing.
    #[operation("cluster")]
    pub async fn check_writable(&self) -> StoreResult<()> {
        for sql in [
            "INSERT INTO versions SELECT * FROM versions WHERE false",
            "INSERT INTO subscriptions (paid_until) SELECT paid_until FROM subscriptions WHERE false",
        ] {
            self.write(sql, &[]).await?;
        }
        Ok(())
    }

    /// Publishes a process's health report, and the `settings` on which all processes must agree.
    /// Both expire after `ttl`. Other processes are not notified.
    #[operation("cluster")]
    pub async fn report_process(
        &self,
        id: Holder,
        report: &ProcessReport,
        settings: &str,
        ttl: Duration,
    ) -> StoreResult<()> {
        let report = serde_json::to_string(report).map_err(|_| corrupt(MALFORMED_REPORT))?;
        let params: Params = &[&id, &report, &settings, &to_milliseconds(ttl)];
        self.write(self.backend.report_sql(), params)
            .await
            .map(drop)
    }

    /// Returns each distinct `settings` text that the processes with unexpired reports have
    /// published. More than one result means that the processes disagree on settings that they must
    /// share.
    #[operation("cluster")]
    pub async fn process_settings(&self) -> StoreResult<Vec<String>> {
        let remaining = self.backend.remaining_ttl_sql();
        let sql = format!("SELECT DISTINCT settings FROM processes WHERE {remaining} > 0");
        self.read_all(Sql::generated(sql), &[]).await
    }

    /// Deletes a process's report, and all expired ones.
    #[operation("cluster")]
    pub async fn remove_process(&self, id: Holder) -> StoreResult<()> {
        let remaining = self.backend.remaining_ttl_sql();
        let sql = format!("DELETE FROM processes WHERE id = $1 OR {remaining} <= 0");
        self.write(Sql::generated(sql), &[&id]).await.map(drop)
    }

    /// Returns the live workers, the processes' health reports and the unexpired leases, all read
    /// at one instant.
    #[operation("cluster", Read)]
    pub async fn cluster_snapshot(&self) -> StoreResult<ClusterSnapshot> {
        let sql = snapshot_sql(self.backend.remaining_ttl_sql());
        let rows = self.backend.fetch(Access::Coordination, sql, &[]).await?;
        decode_snapshot(self.backend.shards(), &rows)
    }

    /// Fails with [`StoreError::Fenced`](crate::StoreError::Fenced) if the leader's term is over.
    #[operation("cluster", Read)]
    pub async fn check_leader(&self, leader: &LeaderLease) -> StoreResult<()> {
        let tx = self
            .begin_fenced(TransactionKind::Plain, leader.lease(), &[])
            .await?;
        tx.roll_back().await
    }

    /// Wakes the listeners of `topic` in every process.
    #[operation("cluster", Read)]
    pub async fn notify(&self, topic: Topic) -> StoreResult<()> {
        self.backend.notify(topic).await
    }

    /// Subscribes to the notifications of `topic`. Subscribe first and read the watched state
    /// afterwards, so that a change between the two steps is not missed. Needs a Tokio runtime.
    pub fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.backend.listen(topic, poll_interval)
    }
}

fn decode_snapshot(shards: u32, rows: &[Row]) -> StoreResult<ClusterSnapshot> {
    let mut snapshot = ClusterSnapshot {
        shards: vec![None; shards as usize],
        ..ClusterSnapshot::default()
    };

    for row in rows {
        let Ok(remaining @ 1..) = u64::try_from(row.get::<i64>("remaining_ms")?) else {
            continue;
        };
        let holder = row.get("id")?;
        let expires_in = Duration::from_millis(remaining);

        if let Some(shard) = row.get("shard")? {
            let term = row.get("term")?;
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

        if row.get::<i64>("term")? < 0 {
            // Replace an unreadable health report with the default. An error would fail the whole
            // read of the cluster's state, which routing and shard balancing depend on.
            let report = serde_json::from_str(row.get("name")?).unwrap_or_default();
            snapshot.processes.push((holder, report));
            continue;
        }

        snapshot.workers.push(WorkerStatus {
            info: WorkerInfo {
                id: holder,
                name: row.get("name")?,
                address: row.get("address")?,
                version: row.get("version")?,
            },
            is_draining: row.get("draining")?,
            rank: match row.get::<u64>("fault_rank")? {
                0 => Rank::Healthy,
                1 => Rank::NoBucket,
                _ => Rank::NoSync,
            },
            is_unhealthy: false,
            load: WorkerLoad {
                open_spaces: row.get("open_spaces")?,
                connections: row.get("connections")?,
                versions_committed: row.get("versions_committed")?,
            },
            expires_in,
        });
    }

    let available = snapshot.workers.iter().filter(|worker| !worker.is_draining);
    let best = available.map(|worker| worker.rank).min();
    for worker in &mut snapshot.workers {
        worker.is_unhealthy = best.is_some_and(|best| worker.rank > best);
    }

    snapshot.workers.sort_by_key(|worker| worker.info.id);
    snapshot.processes.sort_by_key(|(id, _)| *id);
    Ok(snapshot)
}
