//! Starting and stopping a worker.

use std::sync::Arc;

use bucket::{Bucket, FlushPolicy};
use clock::unix_seconds;
use link::{LinkSender, ToFront, WorkerEnd};
use minca_record::did::Did;
use store::{Holder, InstrumentedStore, LeaderLease, RetentionClock, Shard, Store, StoreError};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant, timeout};

use crate::config::WorkerConfig;
use crate::connection::Router;
use crate::database::{Committer, MonitorMiddleware, StoreMonitor};
use crate::files::{FileCache, UploadBudget};
use crate::hosting::{Hosting, HostingContext, OpenSpaces};
use crate::jobs::{FlushQueue, Jobs, Pause, Queues, SpaceLocks, read_outbox};
use crate::memory::SpaceMemory;
use crate::metrics::WorkerMetrics;
use crate::scheduling::{AddressLimiter, CpuPool, FairSemaphore};
use crate::shards::{LeaseManager, Leases};
use crate::shared::Shared;
use crate::verify::NoteVerifier;

const COMMAND_QUEUE_CAPACITY: usize = 16;

/// How long a stop waits for the router to process the last messages of a link that is down.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a worker could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the worker could not register in the database: {0}")]
    Store(#[from] StoreError),
    #[error("cannot start the verification threads: {0}")]
    Threads(#[from] std::io::Error),
}

/// A worker's database handles.
pub struct Stores {
    /// Spaces and their versions.
    pub spaces: Arc<dyn Store>,
    /// `None` if the host does not offer subscriptions.
    pub hosting: Option<Hosting>,
}

impl From<Arc<dyn Store>> for Stores {
    fn from(spaces: Arc<dyn Store>) -> Stores {
        Stores {
            spaces,
            hosting: None,
        }
    }
}

/// A running worker. Dropping it skips the final flush; call [`Worker::stop`].
pub struct Worker {
    shared: Arc<Shared>,
    monitor: Arc<StoreMonitor>,
    leases: LeaseManager,
    /// `None` once stopped.
    tasks: Mutex<Option<Tasks>>,
}

/// The parts that a stop consumes.
struct Tasks {
    router: JoinHandle<()>,
    to_front: LinkSender<ToFront>,
    jobs: Jobs,
}

impl Worker {
    /// Registers the worker, acquires those of its shards that are free, and starts all tasks. It
    /// never waits for a shard. `node` is the host's DID, `holder` identifies this process, and `end`
    /// is the link to the front-ends.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(
        config: WorkerConfig,
        node: Did,
        holder: Holder,
        stores: Stores,
        bucket: Bucket,
        end: WorkerEnd,
        metrics: WorkerMetrics,
    ) -> Result<Worker, StartError> {
        let monitor = Arc::new(StoreMonitor::new(config.lease));
        let monitored = InstrumentedStore {
            store: Arc::clone(&stores.spaces),
            middleware: MonitorMiddleware(Arc::clone(&monitor)),
        };
        let store: Arc<dyn Store> = Arc::new(monitored);
        metrics.total_shards.set(store.shards().into());
        let retention = Arc::new(RetentionClock::new(Arc::clone(&store) as _, unix_seconds));
        // Before any deadline is set.
        retention.read().await?;
        let hosting = stores.hosting.map(|hosting| {
            HostingContext::new(hosting, Arc::clone(&monitor), Arc::clone(&retention))
        });
        let hosting = hosting.map(Arc::new);
        let (lease_sender, leases) = watch::channel(Leases::default());
        let pool = Arc::new(CpuPool::start(config.verify_threads, &metrics)?);
        let flush_queue = Arc::new(FlushQueue::new(FlushPolicy {
            max_age: config.flush_after,
            max_bytes: config.segment_bytes as u64,
        }));
        let committer = Committer::start(
            &store,
            &leases,
            &flush_queue,
            config.max_concurrent_commits,
            &metrics,
        );
        let memory = Arc::new(SpaceMemory::new(config.space_memory, &metrics));
        let (router, commands) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let shared = Arc::new(Shared {
            memory,
            queues: Queues::new(flush_queue),
            space_locks: SpaceLocks::default(),
            bulk_reads: FairSemaphore::new(config.max_concurrent_bulk_reads),
            address_limiter: AddressLimiter::new(config.cpu_micros_per_address),
            upload_budget: UploadBudget::new(config.file_memory),
            file_cache: FileCache::new(config.file_cache_bytes),
            pause: Pause::load(Arc::clone(&store), metrics.paused.clone()).await?,
            id: holder,
            config,
            node,
            store,
            bucket: bucket.with_deletion_log(metrics.deletions.clone()),
            retention,
            committer,
            pool,
            notes: NoteVerifier::default(),
            leases,
            metrics,
            router,
            open_spaces: OpenSpaces::default(),
            hosting,
            started: Instant::now(),
        });
        let leases = LeaseManager::start(
            Arc::clone(&shared),
            Arc::clone(&monitor),
            holder,
            lease_sender,
        );
        let leases = leases.await?;
        // Before any space opens, so that old changes disconnect no peer. The job retries a failure.
        let _ = read_outbox(&shared).await;
        let (to_front, from_front) = end.split();
        let router = Router::new(Arc::clone(&shared), to_front.clone());
        let tasks = Tasks {
            router: tokio::spawn(router.run(from_front, commands)),
            to_front,
            jobs: Jobs::start(&shared, &monitor, stores.spaces),
        };
        Ok(Worker {
            shared,
            monitor,
            leases,
            tasks: Mutex::new(Some(tasks)),
        })
    }

    /// Whether [`Worker::readiness`] passes.
    pub fn is_ready(&self) -> bool {
        self.readiness().is_ok()
    }

    /// Checks that heartbeats succeed and that the database is not failing persistently.
    /// A worker without shards is ready. The bucket is ignored, because commits do not depend on it.
    ///
    /// # Errors
    /// The cause, for the operator.
    pub fn readiness(&self) -> Result<(), String> {
        if let Some(cause) = self.monitor.persistent_failure() {
            return Err(cause);
        }
        if !self.leases.is_registered() || self.shared.leases.borrow().is_paused() {
            return Err(self
                .monitor
                .cause()
                .unwrap_or_else(|| "waiting to renew the database leases".to_owned()));
        }
        Ok(())
    }

    /// Whether this worker has a valid lease on `shard`.
    pub fn owns_shard(&self, shard: Shard) -> bool {
        self.shared.leases.borrow().lease_of(shard).is_some()
    }

    /// The leader lease while this worker holds it. Singleton jobs run under it.
    pub fn leadership(&self) -> watch::Receiver<Option<LeaderLease>> {
        self.leases.leadership()
    }

    /// Whether the router, a committer or the lease manager has died. Their state cannot be rebuilt,
    /// so the process must restart.
    pub fn has_failed(&self) -> bool {
        self.shared.router.is_closed()
            || self.shared.committer.has_failed()
            || self.leases.has_ended()
    }

    /// Whether bucket maintenance was paused when the database was last read.
    pub fn is_paused(&self) -> bool {
        self.shared.metrics.paused.get() == 1
    }

    /// Hands the shards over to the other workers and deregisters. The last worker flushes its
    /// shards before it releases them, unless a successor registers. Keep the link up until this
    /// returns, so that commits in flight are acknowledged.
    ///
    /// Returns whether every shard was either taken over or completely flushed.
    pub async fn stop(&self) -> bool {
        let Some(tasks) = self.tasks.lock().await.take() else {
            return false;
        };
        if tasks.to_front.is_down() {
            let _ = timeout(ROUTER_TIMEOUT, tasks.router).await;
        }
        self.leases.stop(tasks.jobs).await
    }
}
