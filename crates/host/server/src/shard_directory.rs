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

use crate::roles::{Connector, Health};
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

#[derive(Default)]
struct Freshness {
    loaded_at: Option<Instant>,
    error: Option<String>,
    /// Why devices are better served elsewhere, and since when there has been a reason.
    isolation: Option<(&'static str, Instant)>,
}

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
            freshness: Mutex::default(),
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
        let isolation = self.isolation(&snapshot);
        let mut freshness = self.freshness.lock();
        let since = freshness
            .isolation
            .map_or_else(Instant::now, |(_, since)| since);
        *freshness = Freshness {
            loaded_at: Some(Instant::now()),
            error: None,
            isolation: isolation.map(|cause| (cause, since)),
        };
        drop(freshness);
        let map = ShardMap::new(&snapshot, self.store.shards());
        if *self.map.read() != map {
            *self.map.write() = map;
            self.changes.send_replace(());
        }
    }

    /// Whether this front-end serves no shard, or fewer than another one does.
    fn isolation(&self, snapshot: &ClusterSnapshot) -> Option<&'static str> {
        let own = ProcessReport {
            links: self.health.borrow().links.clone(),
            ..ProcessReport::default()
        };
        let reached = snapshot.shards_reached_by(&own);
        let owned = (0..self.store.shards()).filter_map(|shard| snapshot.owner(Shard(shard)));
        let owned = owned.count();
        (self.unreachable_shards).set(instrumentation::gauge_value(owned - reached));
        let is_better = |other| snapshot.shards_reached_by(other) > reached;
        if owned == 0 {
            Some("no worker owns a shard: start one, or see `holdfast admin cluster`")
        } else if reached == 0 || snapshot.fronts().any(is_better) {
            Some(
                "this front-end cannot reach workers that own shards; see `holdfast admin cluster`",
            )
        } else {
            None
        }
    }

    /// Fails once the map is older than `max_age`, or this front-end has been isolated for that long,
    /// so that new devices go to other front-ends. Shorter gaps only make handshakes wait.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        let freshness = self.freshness.lock();
        if (freshness.loaded_at).is_some_and(|at| at.elapsed() < self.max_age) {
            return match freshness.isolation {
                Some((cause, since)) if since.elapsed() > self.max_age => {
                    Err(NotReady(cause.to_owned()))
                }
                _ => Ok(()),
            };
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
