//! A front-end's cached map of shard owners, read from the database.
//!
//! A stale map can delay requests but cannot lose data, so the last one is kept while the database
//! is unavailable.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use front::{ConnectError, Directory, WorkerRef};
use link::FrontEnd;
use minca_record::content_id::ContentId;
use parking_lot::{Mutex, RwLock};
use store::{ClusterSnapshot, Shard, Store, StoreError, Topic, WorkerInfo};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::roles::Connector;
use crate::telemetry::metrics_server::NotReady;

/// Polling detects lost notifications and expired leases.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A hung connection must not freeze the map.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default, PartialEq)]
struct ShardMap {
    /// Indexed by shard.
    owners: Vec<Option<WorkerRef>>,
    workers: HashMap<WorkerRef, WorkerInfo>,
}

impl ShardMap {
    fn new(snapshot: &ClusterSnapshot, shards: u32) -> ShardMap {
        let mut workers = HashMap::new();
        let owners = (0..shards).map(|shard| {
            let info = &snapshot.owner(Shard(shard))?.info;
            let worker = WorkerRef::new(
                info.id.to_string(),
                info.address.as_deref().unwrap_or("local"),
            );
            workers
                .entry(worker.clone())
                .or_insert_with(|| info.clone());
            Some(worker)
        });
        ShardMap {
            owners: owners.collect(),
            workers,
        }
    }
}

#[derive(Default)]
struct Freshness {
    loaded_at: Option<Instant>,
    error: Option<String>,
}

pub(crate) struct ShardDirectory {
    store: Arc<Store>,
    connector: Connector,
    map: RwLock<ShardMap>,
    freshness: Mutex<Freshness>,
    max_age: Duration,
    changes: watch::Sender<()>,
    refresh_requested: Notify,
}

impl ShardDirectory {
    /// Loads the map. The returned task keeps it current.
    pub(crate) async fn start(
        store: Arc<Store>,
        connector: Connector,
        max_age: Duration,
    ) -> (Arc<ShardDirectory>, AbortOnDropHandle<()>) {
        let mut listener = store.listen(Topic::Cluster, POLL_INTERVAL);
        let directory = Arc::new(ShardDirectory {
            store,
            connector,
            map: RwLock::default(),
            freshness: Mutex::default(),
            max_age,
            changes: watch::Sender::new(()),
            refresh_requested: Notify::new(),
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
        let map = match snapshot.unwrap_or_else(timed_out) {
            Ok(snapshot) => ShardMap::new(&snapshot, self.store.shards()),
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
        *self.freshness.lock() = Freshness {
            loaded_at: Some(Instant::now()),
            error: None,
        };
        if *self.map.read() != map {
            *self.map.write() = map;
            self.changes.send_replace(());
        }
    }

    /// Fails once the map is older than `max_age`, so that new devices go to other front-ends.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        let freshness = self.freshness.lock();
        if freshness
            .loaded_at
            .is_some_and(|at| at.elapsed() < self.max_age)
        {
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
        self.map.read().workers.contains_key(worker)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn request_refresh(&self) {
        self.refresh_requested.notify_one();
    }

    async fn connect(&self, worker: &WorkerRef) -> Result<FrontEnd, ConnectError> {
        let info = self.map.read().workers.get(worker).cloned();
        let info = info.ok_or("the worker no longer owns a shard")?;
        Ok(self.connector.connect(&info).await?)
    }
}
