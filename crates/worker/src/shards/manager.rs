//! The lease manager's task, from registration to deregistration.

use std::sync::Arc;

use futures::future::join_all;
use store::{Holder, LeaderLease, OperationKind, StoreError, WorkerInfo};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, timeout};

use super::balancer::Balancer;
use super::heartbeat::Heartbeat;
use super::leases::Leases;
use super::table::LeaseTable;
use crate::database::StoreMonitor;
use crate::jobs::{Jobs, flush_all};
use crate::shared::Shared;

/// Bounds each step of a shutdown that waits for the database.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the task. Dropping it releases the leases without a handover or flush.
pub(crate) struct LeaseManager {
    stop: mpsc::Sender<(Jobs, oneshot::Sender<bool>)>,
    heartbeat: Arc<Heartbeat>,
    table: Arc<LeaseTable>,
}

impl LeaseManager {
    /// Registers the worker as `id` and acquires those of its shards that are free. `leases` is the
    /// sender of `shared.leases`.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn start(
        shared: Arc<Shared>,
        monitor: Arc<StoreMonitor>,
        id: Holder,
        leases: watch::Sender<Leases>,
    ) -> Result<LeaseManager, StoreError> {
        let worker = WorkerInfo {
            id,
            name: shared.config.name.clone(),
            address: shared.config.link_address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let table = Arc::new(LeaseTable::new(shared.clone(), leases));
        let heartbeat = Heartbeat::new(shared.clone(), monitor.clone(), table.clone(), worker);
        let heartbeat = Arc::new(heartbeat);
        let mut balancer = Balancer::new(
            shared.clone(),
            monitor.clone(),
            table.clone(),
            heartbeat.clone(),
            id,
        );
        // A restart within one process reuses the id, and may have failed to deregister.
        shared.store.set_draining(id, false).await?;
        heartbeat.send().await?;
        if let Err(error) = balancer.round().await {
            deregister(&shared, &monitor, &table, id).await;
            return Err(error);
        }
        let (stop, mut stop_requests) = mpsc::channel(1);
        let manager = LeaseManager {
            stop,
            heartbeat: heartbeat.clone(),
            table: table.clone(),
        };
        tokio::spawn(async move {
            let serve = async {
                let (jobs, reply) = tokio::select! {
                    never = balancer.run() => match never {},
                    request = stop_requests.recv() => request?,
                };
                let is_clean = hand_over_or_flush(&shared, &table, &mut balancer, &jobs).await;
                jobs.stop_backups().await;
                Some((reply, is_clean))
            };
            let stopped = tokio::select! {
                never = heartbeat.run() => match never {},
                stopped = serve => stopped,
            };
            deregister(&shared, &monitor, &table, id).await;
            // The caller may reopen the store as soon as it has the reply.
            drop((balancer, heartbeat, table, shared));
            if let Some((reply, is_clean)) = stopped {
                let _ = reply.send(is_clean);
            }
        });
        Ok(manager)
    }

    /// See [`crate::Worker::stop`].
    pub(crate) async fn stop(&self, jobs: Jobs) -> bool {
        let (reply, is_clean) = oneshot::channel();
        let _ = self.stop.send((jobs, reply)).await;
        is_clean.await.unwrap_or(false)
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Option<LeaderLease>> {
        self.table.leadership()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.heartbeat.is_registered()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.stop.is_closed()
    }
}

/// Returns whether every shard was either taken over or completely flushed.
async fn hand_over_or_flush(
    shared: &Shared,
    table: &LeaseTable,
    balancer: &mut Balancer,
    jobs: &Jobs,
) -> bool {
    loop {
        let is_settled = balancer.leave().await;
        if !is_settled {
            tracing::warn!("the handover did not finish; check the database and the other workers");
        }
        close_spaces(shared, table).await;
        jobs.stop_maintenance(shared).await;
        tokio::select! {
            biased;
            is_flushed = flush_all(shared) => return is_flushed && is_settled,
            () = balancer.wait_for_successor(), if is_settled => {}
        }
        // The next round releases the leases. If the successor stops too, they come back.
        for lease in table.all() {
            table.remove(&lease, "released");
        }
    }
}

/// Drains all remaining shards, so that nothing is acknowledged after the final flush.
async fn close_spaces(shared: &Shared, table: &LeaseTable) {
    let leases = table.all();
    join_all(
        leases
            .iter()
            .map(|lease| table.drain(lease.shard, STEP_TIMEOUT)),
    )
    .await;
    let shards = shared.shards().into_iter();
    let commits = join_all(shards.map(|shard| shared.committer.settle(shard)));
    let _ = timeout(STEP_TIMEOUT, commits).await;
}

async fn deregister(shared: &Shared, monitor: &StoreMonitor, table: &LeaseTable, id: Holder) {
    let leases = table.all();
    for lease in &leases {
        table.remove(lease, "released");
    }
    let requests = async {
        shared.store.release_leases(&leases).await?;
        shared.store.deregister(id).await
    };
    if let Err(error) = monitor
        .with_timeout(OperationKind::Lease, STEP_TIMEOUT, requests)
        .await
    {
        tracing::warn!(%error, "could not deregister the worker; its leases will expire");
    }
}
