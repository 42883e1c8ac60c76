//! The lease manager's task, from registration to deregistration.

use std::sync::Arc;

use futures::future::join_all;
use store::{LeaderLease, Shard, Store, StoreError, WorkerInfo, WorkerLoad};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, timeout};

use super::balancer::Balancer;
use super::heartbeat::Heartbeat;
use super::table::LeaseTable;
use crate::database::StoreMonitor;
use crate::metrics::WorkerMetrics;

/// The timeout for each shutdown step that waits for the database.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The steps that a stopping worker runs, in the order of their declaration, while its leases are
/// still being renewed. If another worker can take the shards during `flush`, the stopping worker
/// tries to hand its shards to that worker, and repeats every step except `stop_backups`.
pub(crate) trait ShutdownSteps: Send + Sync + 'static {
    /// Waits for the shard's queued commits.
    fn settle_commits(&self, shard: Shard) -> impl Future<Output = ()> + Send;

    /// Stops the background jobs that the `flush` step does not need.
    fn stop_maintenance(&self) -> impl Future<Output = ()> + Send;

    /// Backs up the shards that this worker still owns, and returns whether that succeeded. The
    /// caller may cancel the future.
    fn flush(&self) -> impl Future<Output = bool> + Send;

    /// Stops the background jobs that `stop_maintenance` left running.
    fn stop_backups(&self) -> impl Future<Output = ()> + Send;
}

/// A handle to the task that acquires, renews and releases this worker's leases. Dropping the
/// handle releases the leases without a handover or a flush.
pub(crate) struct LeaseManager<S> {
    stop: mpsc::Sender<(S, oneshot::Sender<bool>)>,
    heartbeat: Arc<Heartbeat>,
    table: Arc<LeaseTable>,
    unhealthy_cause: watch::Receiver<Option<String>>,
    is_drain_suspended: watch::Receiver<bool>,
}

impl<S: ShutdownSteps> LeaseManager<S> {
    /// Registers `worker`, acquires the free shards that are assigned to it, and starts the task
    /// that manages the leases. Each heartbeat calls `load` and writes the result to the database.
    pub(crate) async fn start(
        store: Arc<Store>,
        monitor: Arc<StoreMonitor>,
        table: LeaseTable,
        worker: WorkerInfo,
        load: impl Fn() -> WorkerLoad + Send + Sync + 'static,
        metrics: &WorkerMetrics,
    ) -> Result<LeaseManager<S>, StoreError> {
        let id = worker.id;
        let table = Arc::new(table);
        let heartbeat = Heartbeat::new(store.clone(), monitor.clone(), table.clone(), worker, load);
        let heartbeat = Arc::new(heartbeat);
        let mut balancer = Balancer::new(
            store.clone(),
            monitor,
            table.clone(),
            heartbeat.clone(),
            id,
            metrics,
        );

        // Clear this worker's draining flag in the database. A worker that restarts within one
        // process reuses its id. If its previous run failed to deregister, the old registration is
        // still marked as draining, and the worker would be assigned no shards.
        store.set_draining(id, false).await?;
        heartbeat.send().await?;
        if let Err(error) = balancer.round().await {
            heartbeat.deregister(STEP_TIMEOUT).await;
            return Err(error);
        }

        let (stop, mut stop_requests) = mpsc::channel(1);
        let manager = LeaseManager::<S> {
            stop,
            heartbeat: heartbeat.clone(),
            table: table.clone(),
            unhealthy_cause: balancer.unhealthy_cause(),
            is_drain_suspended: balancer.is_drain_suspended(),
        };

        tokio::spawn(async move {
            let serve = async {
                let (steps, reply) = tokio::select! {
                    never = balancer.run() => match never {},
                    request = stop_requests.recv() => request?,
                };
                let is_clean = hand_over_or_flush(&table, &mut balancer, &steps).await;
                steps.stop_backups().await;
                Some((reply, is_clean))
            };
            let stopped = tokio::select! {
                never = heartbeat.run() => match never {},
                stopped = serve => stopped,
            };

            heartbeat.deregister(STEP_TIMEOUT).await;
            // Drop the store's handles before replying, because the caller may reopen the store as
            // soon as it has the reply.
            drop((balancer, heartbeat, table));
            if let Some((reply, is_clean)) = stopped {
                let _ = reply.send(is_clean);
            }
        });
        Ok(manager)
    }

    /// Hands over or flushes the shards, and deregisters the worker. Returns whether every shard
    /// was taken over or completely flushed. See [`crate::Worker::stop`].
    pub(crate) async fn stop(&self, steps: S) -> bool {
        let (reply, is_clean) = oneshot::channel();
        let _ = self.stop.send((steps, reply)).await;
        is_clean.await.unwrap_or(false)
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Option<LeaderLease>> {
        self.table.leadership()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.heartbeat.is_registered()
    }

    /// Why the worker takes no shards, if it is unhealthy.
    pub(crate) fn unhealthy_cause(&self) -> Option<String> {
        self.unhealthy_cause.borrow().clone()
    }

    pub(crate) fn drain_suspension(&self) -> watch::Receiver<bool> {
        self.is_drain_suspended.clone()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.stop.is_closed()
    }
}

/// Hands the shards over to other workers, and flushes any shard that none of them takes. Returns
/// whether every shard was either taken over or completely flushed.
async fn hand_over_or_flush(
    table: &LeaseTable,
    balancer: &mut Balancer,
    steps: &impl ShutdownSteps,
) -> bool {
    loop {
        let is_settled = balancer.leave().await;
        if !is_settled {
            tracing::warn!("the handover did not finish; check the database and the other workers");
        }

        close_spaces(table, steps).await;
        steps.stop_maintenance().await;
        tokio::select! {
            biased;
            is_flushed = steps.flush() => return is_flushed && is_settled,
            () = balancer.wait_for_successor() => {}
        }

        // Another worker can take the shards and flush them, so stop using the leases. The next
        // balancing round releases them in the database. If the other worker stops too, this worker
        // acquires them again.
        for lease in table.all() {
            table.remove(&lease, "released");
        }
    }
}

/// Closes the open spaces of all shards that this worker still owns, and waits for their commits.
/// This ensures that no version is acknowledged after the worker's last flush.
async fn close_spaces(table: &LeaseTable, steps: &impl ShutdownSteps) {
    let leases = table.all().into_iter();
    join_all(leases.map(|lease| table.drain(lease.shard, STEP_TIMEOUT))).await;
    let shards = table.shards().into_iter();
    let commits = join_all(shards.map(|shard| steps.settle_commits(shard)));
    let _ = timeout(STEP_TIMEOUT, commits).await;
}
