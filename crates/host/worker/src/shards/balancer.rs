//! Acquires and releases leases so that this worker owns the shards that are assigned to it.
//!
//! The balancer works in rounds. Each round reads the cluster's state from the database and
//! compares it with this worker's in-memory lease table, so a failed request or a lost reply is
//! corrected by the next round. A handover closes a shard's spaces and removes its lease from the
//! table. The following round releases the lease in the database.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use futures::FutureExt;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use instrumentation::gauge_value;
use prometheus::{Histogram, IntGauge};
use store::{
    ClusterSnapshot, Holder, Lease, Listener, OperationKind, Rank, Shard, Store, StoreError, Topic,
    WorkerStatus,
};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::assignment::assign;
use super::drain::DrainSuspension;
use super::health::Health;
use super::heartbeat::Heartbeat;
use super::table::LeaseTable;
use crate::database::StoreMonitor;
use crate::metrics::WorkerMetrics;

/// The most leases that may be waiting for one worker to acquire them before handovers to that
/// worker pause. A crashed worker stays registered for up to a lease duration, and any shard that
/// is handed to it has no owner for that time.
const MAX_UNCLAIMED_LEASES: usize = 4;
/// How long a handover waits for commits in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the cluster's state is polled, in case a notification is lost.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Replaces [`POLL_INTERVAL`] while shards are moving.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long after a lease's expected expiry the balancer reads the cluster's state again. The
/// margin is needed because the database rounds the lease's remaining time.
const EXPIRY_MARGIN: Duration = Duration::from_millis(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a stopping worker tries to hand over its shards. The worker that should take the shards
/// may have crashed, and the shards are then reassigned only when its registration expires, after
/// one lease duration. This timeout is longer than the default lease duration, to leave time for
/// that.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(20);
/// A stopping worker gives up after failing to reach the database for this long.
const LEAVE_RETRY_PERIOD: Duration = Duration::from_secs(2);

pub(super) struct Balancer {
    store: Arc<Store>,
    monitor: Arc<StoreMonitor>,
    table: Arc<LeaseTable>,
    heartbeat: Arc<Heartbeat>,
    id: Holder,
    listener: Listener,
    /// The workers to which shards were assigned in the last balancing round. The first worker in
    /// the list acquires the leader lease if that lease is free. After a suspected database outage,
    /// workers whose registration has expired stay at the front of the list for a short time. Their
    /// shards and the leader lease are thus reserved for them while they reconnect.
    members: Vec<Holder>,
    health: Health,
    drain: DrainSuspension,
    handovers: FuturesUnordered<BoxFuture<'static, ()>>,
    is_leaving: bool,
    /// The number of shards that this worker owned, and whether it was the leader, when its
    /// assignment was last logged.
    logged: Option<(usize, bool)>,
    unowned_shards: IntGauge,
    handover_duration: Histogram,
}

/// The result of one balancing round, which compares this worker's leases with the shards assigned
/// to it.
pub(super) struct Round {
    /// Whether every shard has an owner and no shard is moving to or from this worker.
    is_settled: bool,
    next_in: Duration,
}

impl Balancer {
    pub(super) fn new(
        store: Arc<Store>,
        monitor: Arc<StoreMonitor>,
        table: Arc<LeaseTable>,
        heartbeat: Arc<Heartbeat>,
        id: Holder,
        metrics: &WorkerMetrics,
    ) -> Balancer {
        Balancer {
            listener: store.listen(Topic::Cluster, POLL_INTERVAL),
            health: Health::new(table.ttl(), metrics.unhealthy.clone()),
            drain: DrainSuspension::new(table.ttl()),
            store,
            monitor,
            table,
            heartbeat,
            id,
            members: Vec::new(),
            handovers: FuturesUnordered::new(),
            is_leaving: false,
            logged: None,
            unowned_shards: metrics.unowned_shards.clone(),
            handover_duration: metrics.handover_duration.clone(),
        }
    }

    /// Returns a receiver of the reason why this worker is unhealthy. The value is `None` while it
    /// is healthy.
    pub(super) fn unhealthy_cause(&self) -> watch::Receiver<Option<String>> {
        self.health.cause()
    }

    /// Returns a receiver of whether this worker has suspended an operator's drain.
    pub(super) fn is_drain_suspended(&self) -> watch::Receiver<bool> {
        self.drain.subscribe()
    }

    /// Runs balancing rounds forever. Cancel-safe.
    pub(super) async fn run(&mut self) -> Infallible {
        loop {
            let round = self.timed_round().await;
            self.wait(round).await;
        }
    }

    /// Marks this worker as draining and hands its shards over. Returns whether every shard has an
    /// owner.
    ///
    /// If no other worker can take over, this worker keeps its shards and also acquires the free
    /// ones. A shard may be free because this worker released it to another worker that has since
    /// stopped. Acquiring it again ensures that this worker's last flush covers it.
    pub(super) async fn leave(&mut self) -> bool {
        self.is_leaving = true;
        let rounds = async {
            let mut last_success = Instant::now();
            loop {
                let round = self.timed_round().await;
                match &round {
                    Some(round) if round.is_settled => return true,
                    Some(_) if self.heartbeat.is_registered() => last_success = Instant::now(),
                    _ if last_success.elapsed() > LEAVE_RETRY_PERIOD => return false,
                    _ => {}
                }
                self.wait(round).await;
            }
        };
        timeout(LEAVE_TIMEOUT, rounds).await.unwrap_or(false)
    }

    /// Waits until another worker that is not draining is registered. Cancel-safe.
    pub(super) async fn wait_for_successor(&mut self) {
        loop {
            self.listener.changed().await;
            // This worker may have failed to mark itself as draining.
            let is_successor =
                |worker: &WorkerStatus| worker.info.id != self.id && !worker.is_draining;
            let snapshot = self.store.cluster_snapshot().await;
            if snapshot.is_ok_and(|snapshot| snapshot.workers.iter().any(is_successor)) {
                return;
            }
        }
    }

    /// Runs one balancing round, with a timeout of a third of the lease duration. Returns `None` if
    /// the round failed or timed out; the store monitor logs the error.
    async fn timed_round(&mut self) -> Option<Round> {
        let monitor = Arc::clone(&self.monitor);
        let limit = self.table.ttl() / 3;
        let round = monitor.with_timeout(OperationKind::Lease, limit, self.round());
        let round = round.await.ok();
        if round.is_none() {
            self.health.record_database_failure();
        }
        round
    }

    async fn wait(&mut self, round: Option<Round>) {
        tokio::select! {
            Some(()) = self.handovers.next() => {}
            () = self.listener.changed() => {}
            () = sleep(round.map_or(RETRY_INTERVAL, |round| round.next_in)) => {}
        }
        while self.handovers.next().now_or_never().flatten().is_some() {}
    }

    pub(super) async fn round(&mut self) -> Result<Round, StoreError> {
        let store = Arc::clone(&self.store);
        let mut snapshot = store.cluster_snapshot().await?;
        if self.heartbeat.take_has_lost_leases() {
            self.health.record_takeover();
        }
        if let Some(own) = snapshot.worker(self.id) {
            let rank = self.health.decide(&snapshot, own);
            if rank != own.rank {
                store.set_rank(self.id, rank).await?;
                snapshot = store.cluster_snapshot().await?;
            }
        }

        self.update_members(&snapshot);
        let unowned = snapshot
            .shards
            .iter()
            .filter(|lease| lease.is_none())
            .count();
        self.unowned_shards.set(gauge_value(unowned));

        let unsettled = Round {
            is_settled: false,
            next_in: FAST_POLL_INTERVAL,
        };
        let Some(status) = snapshot.worker(self.id) else {
            // This worker's registration has expired. The next heartbeat registers it again.
            return Ok(unsettled);
        };

        let should_drain = self.is_leaving || self.drain.should_drain(&snapshot, status);
        if should_drain != status.is_draining {
            store.set_draining(self.id, should_drain).await?;
            return Ok(unsettled);
        }

        let plan = self.plan(&snapshot);
        if !plan.release.is_empty() {
            store.hand_over_leases(&plan.release).await?;
        }
        if !plan.acquire.is_empty() {
            let sent = Instant::now();
            let ttl = self.table.ttl();
            for lease in store.acquire_leases(self.id, &plan.acquire, ttl).await? {
                self.table.insert(lease, sent);
            }
        }
        for lease in plan.hand_over {
            self.begin_handover(lease);
        }

        if unowned > 0 || plan.is_moving || !self.handovers.is_empty() {
            return Ok(unsettled);
        }
        self.log_change();

        // No notification is sent when a lease or a registration expires, so schedule the next
        // round for the earliest expiry.
        let leases = snapshot.shards.iter().flatten().chain(&snapshot.leader);
        let workers = snapshot.workers.iter().map(|worker| worker.expires_in);
        let expiries = leases.map(|lease| lease.expires_in).chain(workers);
        Ok(Round {
            is_settled: true,
            // Run about three balancing rounds per lease duration, or more. Each round also checks
            // this worker for faults. The worker's rank depends on how long a fault has lasted, and
            // measuring that requires frequent checks.
            next_in: expiries.fold(self.table.ttl() / 3, Duration::min) + EXPIRY_MARGIN,
        })
    }

    fn log_change(&mut self) {
        let shards = self.table.shards().len();
        let is_leader = self.table.get(Shard::LEADER).is_some();
        let previous = self.logged.replace((shards, is_leader));
        if previous.is_some_and(|previous| previous != (shards, is_leader)) {
            tracing::info!(shards, is_leader, "this worker's assignment changed");
        }
    }

    /// Updates `members`, the list of workers to which shards are assigned.
    ///
    /// After a database outage, every worker's registration has expired. The first worker to
    /// reconnect keeps the other workers in the list for a short time, so that they can reconnect
    /// and keep their shards.
    fn update_members(&mut self, snapshot: &ClusterSnapshot) {
        let keeps_expired = self.heartbeat.suspects_outage();
        let previous = self.members.clone();
        self.members
            .retain(|id| keeps_expired && snapshot.worker(*id).is_none());
        // While the list still contains workers whose registration has expired, add a new worker
        // only if it is healthy. The expired workers may be about to reconnect, and a worker with a
        // fault must not take shards that they could serve better.
        let is_complete = self.members.is_empty();
        let active = snapshot.workers.iter().filter(|worker| {
            let was_member = previous.contains(&worker.info.id);
            worker.is_active() && (is_complete || was_member || worker.rank == Rank::Healthy)
        });
        self.members.extend(active.map(|worker| worker.info.id));
    }

    fn plan(&self, snapshot: &ClusterSnapshot) -> Plan {
        let holder_for = |shard| snapshot.lease(shard).map(|status| status.lease.holder);
        // The current leader keeps the leader lease until it drains or its registration expires.
        let leader = holder_for(Shard::LEADER).filter(|id| self.members.contains(id));
        let leader = leader.or(self.members.first().copied());
        let shards = (0..)
            .map(Shard)
            .zip(assign(self.store.shards(), &self.members));
        // If all workers are draining, each keeps its leases and acquires any that are free.
        let targets: Vec<(Shard, Holder)> = std::iter::once((Shard::LEADER, leader))
            .chain(shards)
            .map(|(shard, target)| (shard, target.unwrap_or(self.id)))
            .collect();
        // For each worker, count the leases assigned to it that are free or that this worker is
        // giving up.
        let mut unclaimed: BTreeMap<Holder, usize> = BTreeMap::new();
        for (shard, target) in &targets {
            let is_serving = self
                .table
                .get(*shard)
                .is_some_and(|entry| !entry.is_draining());
            if holder_for(*shard).is_none_or(|holder| holder == self.id && !is_serving) {
                *unclaimed.entry(*target).or_default() += 1;
            }
        }

        let mut plan = Plan::default();
        for (shard, target) in targets {
            let is_wanted = target == self.id;
            match (
                self.table.get(shard),
                snapshot.lease(shard).map(|status| status.lease),
            ) {
                (Some(entry), _) if !is_wanted => {
                    plan.is_moving = true;
                    let count = unclaimed.entry(target).or_default();
                    if !entry.is_draining() && *count < MAX_UNCLAIMED_LEASES {
                        *count += 1;
                        plan.hand_over.push(entry.lease);
                    }
                }
                (Some(_), _) => {}
                (None, Some(lease)) if lease.holder != self.id => {
                    let is_worker = snapshot.worker(lease.holder).is_some();
                    plan.is_moving |= is_wanted && is_worker && !self.members.is_empty();
                }
                // This worker is not using the shard. The lease is free, or is still this worker's
                // in the database because the shard was drained or the reply to an acquisition was
                // lost.
                (None, unused) => {
                    plan.is_moving |= is_wanted || unused.is_some();
                    plan.release.extend(unused);
                    plan.acquire.extend(is_wanted.then_some(shard));
                }
            }
        }
        plan
    }

    fn begin_handover(&mut self, lease: Lease) {
        let table = Arc::clone(&self.table);
        let started_at = Instant::now();
        let seconds = self.handover_duration.clone();
        let drained = table.drain(lease.shard, DRAIN_TIMEOUT);
        self.handovers.push(Box::pin(async move {
            drained.await;
            if table.remove(&lease, "released") && lease.shard != Shard::LEADER {
                seconds.observe(started_at.elapsed().as_secs_f64());
            }
        }));
    }
}

#[derive(Default)]
struct Plan {
    release: Vec<Lease>,
    acquire: Vec<Shard>,
    hand_over: Vec<Lease>,
    /// Whether any lease is being transferred to or from this worker.
    is_moving: bool,
}
