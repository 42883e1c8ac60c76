//! A front-end's cached map of shard owners, read from the database.
//!
//! A stale map can delay requests but cannot lose data, so the last one is kept while the database
//! is unavailable.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use front::{ConnectError, Directory, WorkerRef};
use link::FrontEnd;
use minca_record::content_id::ContentId;
use parking_lot::{Mutex, RwLock};
use prometheus::IntGauge;
use store::{ClusterSnapshot, ProcessReport, Shard, Store, StoreError, Topic, WorkerInfo};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;
use worker::{Fault, Hysteresis};

use super::health::Health;
use super::transport::Connector;
use crate::telemetry::metrics_server::NotReady;

/// Polling detects lost notifications and expired leases.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A hung connection must not freeze the map.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default, PartialEq)]
struct ShardMap {
    /// Indexed by shard.
    owners: Vec<Option<WorkerRef>>,
    /// All live workers.
    workers: HashMap<WorkerRef, WorkerInfo>,
}

impl ShardMap {
    fn new(snapshot: &ClusterSnapshot, shards: u32) -> ShardMap {
        let to_ref = |info: &WorkerInfo| {
            let address = info.address.as_deref().unwrap_or("local");
            WorkerRef::new(info.id.to_string(), address)
        };
        let owners = (0..shards).map(|shard| Some(to_ref(&snapshot.owner(Shard(shard))?.info)));
        let workers = snapshot.workers.iter().map(|worker| &worker.info);
        ShardMap {
            owners: owners.collect(),
            workers: workers.map(|info| (to_ref(info), info.clone())).collect(),
        }
    }
}

struct Freshness {
    loaded_at: Option<Instant>,
    error: Option<String>,
    /// Whether this front-end is unready because of its links or its own fault.
    isolation: Hysteresis,
    /// Why it was last isolated.
    cause: String,
    /// Whether another front-end served better then. If not, a wait would prolong the outage.
    has_substitute: bool,
    /// Until the process has been without a fault once, a fault takes effect at once.
    is_new: bool,
}

const NO_OWNER: &str = "no worker owns a shard: the workers are stopped or cannot write to the \
    database; `holdfast doctor` checks both";
const NO_LINK: &str =
    "this front-end cannot reach workers that own shards; see `holdfast admin cluster`";

pub(crate) struct ShardDirectory {
    store: Arc<Store>,
    connector: Connector,
    map: RwLock<ShardMap>,
    freshness: Mutex<Freshness>,
    max_age: Duration,
    changes: watch::Sender<()>,
    refresh_requested: Notify,
    health: watch::Sender<Health>,
    unreachable_shards: IntGauge,
}

impl ShardDirectory {
    /// Loads the map. The returned task keeps it current.
    pub(crate) async fn start(
        store: Arc<Store>,
        connector: Connector,
        max_age: Duration,
        health: watch::Sender<Health>,
        unreachable_shards: IntGauge,
    ) -> (Arc<ShardDirectory>, AbortOnDropHandle<()>) {
        health.send_modify(|health| health.links = Some(BTreeSet::new()));
        let mut listener = store.listen(Topic::Cluster, POLL_INTERVAL);

        let directory = Arc::new(ShardDirectory {
            store,
            connector,
            map: RwLock::default(),
            freshness: Mutex::new(Freshness {
                loaded_at: None,
                error: None,
                isolation: Hysteresis::new(max_age, max_age),
                cause: String::new(),
                is_new: true,
                has_substitute: false,
            }),
            max_age,
            changes: watch::Sender::new(()),
            refresh_requested: Notify::new(),
            health,
            unreachable_shards,
        });

        directory.refresh().await;
        let refreshed = Arc::clone(&directory);
        let task = tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = listener.changed() => {}
                    () = refreshed.refresh_requested.notified() => {}
                }
                refreshed.refresh().await;
            }
        });
        (directory, AbortOnDropHandle::new(task))
    }

    async fn refresh(&self) {
        let snapshot = tokio::time::timeout(QUERY_TIMEOUT, self.store.cluster_snapshot()).await;
        let timed_out = |_| Err(StoreError::Unavailable("the query timed out".to_owned()));
        let snapshot = match snapshot.unwrap_or_else(timed_out) {
            Ok(snapshot) => snapshot,
            Err(error) => {
                let is_first = self
                    .freshness
                    .lock()
                    .error
                    .replace(error.to_string())
                    .is_none();
                // A worker in this process reports outages itself.
                if is_first && !self.connector.has_local_worker() {
                    tracing::warn!(%error, "cannot refresh the shard map; using the cached one");
                }
                return;
            }
        };

        self.observe(&snapshot);
        let map = ShardMap::new(&snapshot, self.store.shards());
        if *self.map.read() != map {
            *self.map.write() = map;
            self.changes.send_replace(());
        }
    }

    /// Records whether this front-end serves no shard, misses one that it is expected to reach, or
    /// has a fault that another front-end does not have.
    fn observe(&self, snapshot: &ClusterSnapshot) {
        let own = ProcessReport {
            links: self.health.borrow().links.clone(),
            ..ProcessReport::default()
        };
        let owners = (0..self.store.shards()).filter_map(|shard| snapshot.owner(Shard(shard)));
        let (reached, missed): (Vec<_>, Vec<_>) = owners
            .map(|owner| owner.info.id)
            .partition(|id| own.reaches(*id));
        self.unreachable_shards
            .set(instrumentation::gauge_value(missed.len()));
        let expected = snapshot.reachable_workers();
        let is_isolated = reached.is_empty() || expected.iter().any(|id| missed.contains(id));
        let is_better = |other: &ProcessReport| missed.iter().any(|id| other.reaches(*id));

        let mut freshness = self.freshness.lock();
        (freshness.loaded_at, freshness.error) = (Some(Instant::now()), None);
        let fault = snapshot.own_fault(self.connector.local_id());
        freshness.is_new &= fault.is_some();
        let fault = fault.filter(|(rank, _)| {
            snapshot.processes.iter().any(|(id, other)| {
                let fault = other.worst_fault();
                let is_fitter = (freshness.is_new && fault.is_none())
                    || snapshot.proven_rank(*id, fault) < *rank;
                is_fitter && other.links.is_some() && expected.iter().all(|id| other.reaches(*id))
            })
        });
        let observed = if is_isolated || fault.is_some() {
            Fault::Local
        } else {
            Fault::Absent
        };
        freshness.isolation.observe(observed);
        if let Some((_, cause)) = fault {
            (freshness.cause, freshness.has_substitute) = (cause, !freshness.is_new);
            if freshness.is_new {
                freshness.isolation.leave();
            }
        } else if is_isolated {
            freshness.cause = if missed.is_empty() { NO_OWNER } else { NO_LINK }.to_owned();
            freshness.has_substitute = snapshot.fronts().any(is_better);
        } else if !freshness.has_substitute || snapshot.fronts().count() == 1 {
            freshness.isolation.end_wait();
        }
    }

    /// Fails once the map is older than `max_age`, or this front-end has recently been isolated for
    /// that long, so that new devices go to other front-ends. Shorter gaps only make handshakes
    /// wait.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        let freshness = self.freshness.lock();
        if freshness
            .loaded_at
            .is_some_and(|at| at.elapsed() < self.max_age)
        {
            if freshness.isolation.is_out_of_service() {
                return Err(NotReady(freshness.cause.clone()));
            }
            return Ok(());
        }
        let cause = freshness
            .error
            .as_deref()
            .unwrap_or("the database is not responding");
        Err(NotReady(format!("the shard map is outdated: {cause}")))
    }
}

#[async_trait]
impl Directory for ShardDirectory {
    fn owner(&self, space: &ContentId) -> Option<WorkerRef> {
        let shard = self.store.shard_of(space);
        self.map.read().owners.get(shard.0 as usize)?.clone()
    }

    fn has_shards(&self, worker: &WorkerRef) -> bool {
        self.map
            .read()
            .owners
            .iter()
            .flatten()
            .any(|owner| owner == worker)
    }

    fn workers(&self) -> Vec<WorkerRef> {
        self.map.read().workers.keys().cloned().collect()
    }

    fn set_connected(&self, worker: &WorkerRef, is_connected: bool) {
        self.health.send_modify(|health| {
            let links = health.links.get_or_insert_default();
            if is_connected {
                links.insert(worker.id().to_owned());
            } else {
                links.remove(worker.id());
            }
        });
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn request_refresh(&self) {
        self.refresh_requested.notify_one();
    }

    async fn connect(&self, worker: &WorkerRef) -> Result<FrontEnd, ConnectError> {
        let info = self.map.read().workers.get(worker).cloned();
        let info = info.ok_or("the worker is no longer registered")?;
        Ok(self.connector.connect(&info).await?)
    }
}
