//! The front-end's view of the cluster.

use async_trait::async_trait;
use link::FrontEnd;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::watch;

/// Identifies a worker process. The address alone does not, because addresses are reused.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WorkerRef {
    id: Arc<str>,
    address: Arc<str>,
}

impl WorkerRef {
    /// The front-end only compares and logs `id` and `address`.
    pub fn new(id: impl Into<Arc<str>>, address: impl Into<Arc<str>>) -> Self {
        Self {
            id: id.into(),
            address: address.into(),
        }
    }

    /// The worker's id in the registry.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The address that the worker advertises.
    pub fn address(&self) -> &str {
        &self.address
    }
}

/// The cause of a failed [`Directory::connect`]. It is logged.
pub type ConnectError = Box<dyn std::error::Error + Send + Sync>;

/// A cached shard map, and the means to reach its workers.
///
/// An implementation refreshes the map periodically, and keeps the last one if that fails.
/// The synchronous methods must not block.
#[async_trait]
pub trait Directory: Send + Sync {
    /// The owner of the space's shard, if it has one. Must not depend on whether the space exists.
    fn owner(&self, space: &ContentId) -> Option<WorkerRef>;

    /// Whether the worker owns any shard.
    fn has_shards(&self, worker: &WorkerRef) -> bool;

    /// The live workers. The front-end connects to all of them, so that a worker is known to be
    /// reachable before it takes shards.
    fn workers(&self) -> Vec<WorkerRef>;

    /// Called when a session with the worker begins or ends.
    fn set_connected(&self, _worker: &WorkerRef, _is_connected: bool) {}

    /// Signals after each change of ownership or of the live workers.
    fn changes(&self) -> watch::Receiver<()>;

    /// Asks for an early refresh. Called at most four times a second.
    fn request_refresh(&self);

    /// Makes one attempt to open a session.
    ///
    /// # Errors
    ///
    /// If the worker is unreachable. The front-end retries with backoff.
    async fn connect(&self, worker: &WorkerRef) -> Result<FrontEnd, ConnectError>;
}

/// A [`Directory`] that routes every space over one existing session, and cannot reconnect.
#[derive(Debug)]
pub struct SingleWorker(Mutex<Option<FrontEnd>>);

impl SingleWorker {
    /// Routes to the worker at the other end of `link`.
    pub fn new(link: FrontEnd) -> Self {
        Self(Mutex::new(Some(link)))
    }
}

#[async_trait]
impl Directory for SingleWorker {
    fn owner(&self, _: &ContentId) -> Option<WorkerRef> {
        Some(WorkerRef::new("single", "local"))
    }

    fn has_shards(&self, _: &WorkerRef) -> bool {
        true
    }

    fn workers(&self) -> Vec<WorkerRef> {
        vec![WorkerRef::new("single", "local")]
    }

    fn changes(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }

    fn request_refresh(&self) {}

    async fn connect(&self, _: &WorkerRef) -> Result<FrontEnd, ConnectError> {
        Ok(self.0.lock().take().ok_or("the only session has ended")?)
    }
}
