//! Keeps the worker registered and its leases renewed. One database request does both, and it is
//! sent three times per lease duration.

use std::convert::Infallible;
use std::sync::Arc;

use parking_lot::Mutex;
use store::{OperationKind, Store, StoreError, WorkerInfo, WorkerLoad};
use tokio::time::{Duration, Instant, sleep_until};

use super::table::LeaseTable;
use crate::database::StoreMonitor;

/// How soon a failed heartbeat is retried. The delay is short, because failed heartbeats pause the
/// worker's leases, and its spaces then cannot read or write until a heartbeat renews those leases.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Heartbeat {
    store: Arc<Store>,
    monitor: Arc<StoreMonitor>,
    table: Arc<LeaseTable>,
    worker: WorkerInfo,
    load: Box<dyn Fn() -> WorkerLoad + Send + Sync>,
    state: Mutex<HeartbeatState>,
}

struct HeartbeatState {
    /// When the last successful heartbeat was sent.
    last_success: Instant,
    /// The time by which every other worker should have reconnected after a database outage.
    grace_until: Instant,
    has_lost_leases: bool,
}

impl Heartbeat {
    pub(super) fn new(
        store: Arc<Store>,
        monitor: Arc<StoreMonitor>,
        table: Arc<LeaseTable>,
        worker: WorkerInfo,
        load: impl Fn() -> WorkerLoad + Send + Sync + 'static,
    ) -> Heartbeat {
        let now = Instant::now();
        let state = Mutex::new(HeartbeatState {
            last_success: now,
            grace_until: now,
            has_lost_leases: false,
        });
        Heartbeat {
            store,
            monitor,
            table,
            worker,
            load: Box::new(load),
            state,
        }
    }

    pub(super) async fn run(&self) -> Infallible {
        let interval = self.table.ttl() / 3;
        let mut next = self.state.lock().last_success + interval;
        loop {
            sleep_until(next).await;
            next = Instant::now();
            match self
                .monitor
                .with_timeout(OperationKind::Lease, interval, self.send())
                .await
            {
                Ok(()) => next += interval,
                Err(_) => {
                    self.table.pause_expiring(interval);
                    next += interval.min(RETRY_INTERVAL);
                }
            }
        }
    }

    /// Sends one heartbeat and applies the reply.
    pub(super) async fn send(&self) -> Result<(), StoreError> {
        let sent = Instant::now();
        let ttl = self.table.ttl();
        let leases = self.table.all();
        let heartbeat = self
            .store
            .heartbeat(&self.worker, (self.load)(), &leases, ttl);
        let renewed = heartbeat.await?;
        self.table.renew(&renewed, sent);
        let missing = leases.iter().filter(|lease| !renewed.contains(lease));
        let lost = missing
            .filter(|lease| self.table.remove(lease, "lost"))
            .count();
        let mut state = self.state.lock();
        if lost > 0 {
            state.has_lost_leases = true;
            // Do not suspect a database outage here. Other workers took over the lost leases, which
            // they could do only while the database was reachable.
            tracing::warn!(
                leases = lost,
                "leases expired and were taken over by another process"
            );
        } else if sent > state.last_success + ttl / 2 {
            state.grace_until = Instant::now() + ttl / 3 + RETRY_INTERVAL;
        }
        state.last_success = sent;
        Ok(())
    }

    /// Whether another process has taken over a lease since the previous call.
    pub(super) fn take_has_lost_leases(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_lost_leases)
    }

    /// Whether the database was recently unreachable. If so, other workers' registrations may have
    /// expired because of the outage and not because they crashed.
    pub(super) fn suspects_outage(&self) -> bool {
        let state = self.state.lock();
        state.last_success.elapsed() > self.table.ttl() / 2 || Instant::now() < state.grace_until
    }

    /// Whether this worker's registration in the database is still unexpired, according to this
    /// process's clock.
    pub(super) fn is_registered(&self) -> bool {
        self.state.lock().last_success.elapsed() < self.table.ttl()
    }

    /// Releases all leases and removes the registration, waiting for at most `limit`.
    pub(super) async fn deregister(&self, limit: Duration) {
        let leases = self.table.all();
        for lease in &leases {
            self.table.remove(lease, "released");
        }
        let requests = async {
            self.store.hand_over_leases(&leases).await?;
            self.store.deregister(self.worker.id).await
        };
        let requests = self
            .monitor
            .with_timeout(OperationKind::Lease, limit, requests);
        if let Err(error) = requests.await {
            tracing::warn!(%error, "could not deregister the worker; its leases will expire");
        }
    }
}
