//! A front-end with a shard map and workers that the test controls.

use super::*;
use async_trait::async_trait;
use front::{ConnectError, WorkerRef};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::watch;

/// Gives each space its own shard. All workers share one address.
#[derive(Default)]
pub struct FakeDirectory {
    owners: Mutex<HashMap<ContentId, WorkerRef>>,
    links: Mutex<HashMap<String, link::FrontEnd>>,
    changes: watch::Sender<()>,
    pub refreshes: AtomicUsize,
    pub connects: AtomicUsize,
}

#[async_trait]
impl Directory for FakeDirectory {
    fn owner(&self, space: &ContentId) -> Option<WorkerRef> {
        self.owners.lock().get(space).cloned()
    }

    fn has_shards(&self, worker: &WorkerRef) -> bool {
        self.owners.lock().values().any(|owner| owner == worker)
    }

    fn workers(&self) -> Vec<WorkerRef> {
        self.owners.lock().values().cloned().collect()
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn request_refresh(&self) {
        self.refreshes.fetch_add(1, Relaxed);
    }

    async fn connect(&self, worker: &WorkerRef) -> Result<link::FrontEnd, ConnectError> {
        self.connects.fetch_add(1, Relaxed);
        tokio::task::yield_now().await;
        Ok(self.links.lock().remove(worker.id()).ok_or("refused")?)
    }
}

pub struct Cluster {
    pub address: SocketAddr,
    pub metrics: FrontMetrics,
    pub directory: Arc<FakeDirectory>,
    pub handle: FrontHandle,
}

impl Cluster {
    pub async fn start(change: impl FnOnce(&mut FrontConfig)) -> Self {
        let directory = Arc::new(FakeDirectory::default());
        let (address, handle, metrics) = start_front(change, directory.clone()).await;
        Self {
            address,
            metrics,
            directory,
            handle,
        }
    }

    /// Makes worker `id` accept one session.
    pub fn worker(&self, id: &str, behavior: Behavior) -> Worker {
        let (front, worker) = link::pair();
        self.directory.links.lock().insert(id.to_owned(), front);
        Worker::start(worker, behavior)
    }

    pub fn assign(&self, space: ContentId, owner: Option<&str>) {
        let owners = &self.directory.owners;
        match owner {
            Some(id) => owners.lock().insert(space, WorkerRef::new(id, "worker:1")),
            None => owners.lock().remove(&space),
        };
        self.directory.changes.send_replace(());
    }

    pub async fn dial(&self, space: ContentId) -> Client {
        Client::upgrade(self.address, &format!("/peer?space={space}")).await
    }

    pub async fn join(&self, space: ContentId) -> Client {
        let mut client = self.dial(space).await;
        client.log_in(&space, 2, Some(&read_key())).await;
        client
    }

    pub fn failures(&self, reason: &str) -> u64 {
        self.metrics
            .link_failures
            .with_label_values(&[reason])
            .get()
    }
}
