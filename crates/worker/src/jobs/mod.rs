//! The worker's background jobs, for the shards it owns.
//!
//! The database records all pending work. Scans and local commits put it into in-memory queues keyed
//! by space, so a slow or failing space occupies one slot of one job and nothing else.

mod breaker;
mod compact;
mod control;
mod flush;
mod gc;
mod lag;
mod locks;
mod metadata;
mod passes;
mod pause;
mod restore;
mod scan;
mod scrub;
mod stale_space;

use std::sync::Arc;

use jobs::{Job, Queue, Runner};
use store::{Shard, Store};
use tokio::time::{Duration, timeout};

use crate::database::StoreMonitor;
use crate::shared::Shared;

pub(crate) use control::read_outbox;
pub(crate) use flush::{FlushQueue, flush_all};
pub(crate) use locks::SpaceLocks;
pub(crate) use pause::Pause;
use scan::ScanQueue;

/// Keeps a delay derived from a setting of zero from causing a busy loop.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// How long shutdown waits for running compaction and deletion steps before cancelling them.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The queues through which the rest of the worker triggers jobs.
pub(crate) struct Queues {
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) metadata: ScanQueue,
    pub(crate) restore: ScanQueue,
    pub(crate) passes: ScanQueue,
    pub(crate) delete_space: ScanQueue,
    control: control::ControlQueues,
    delete_files: ScanQueue,
    prune: ScanQueue,
    expire: Queue<Shard>,
    compact: ScanQueue,
    scrub: ScanQueue,
    metadata_repair: Queue<metadata::Repair>,
    pub(crate) expire_uploads: Queue,
}

impl Queues {
    pub(crate) fn new(flush: Arc<FlushQueue>) -> Queues {
        Queues {
            flush,
            metadata: ScanQueue::default(),
            restore: ScanQueue::default(),
            passes: ScanQueue::default(),
            delete_space: ScanQueue::default(),
            control: Default::default(),
            delete_files: ScanQueue::default(),
            prune: ScanQueue::default(),
            expire: Queue::default(),
            compact: ScanQueue::default(),
            scrub: ScanQueue::default(),
            metadata_repair: Queue::default(),
            expire_uploads: Queue::default(),
        }
    }

    /// Finds the pending work of a shard whose lease was just acquired or resumed.
    pub(crate) fn scan(&self, shard: Shard) {
        self.control.scan();
        self.flush.scan(shard);
        self.metadata.scan(shard);
        self.restore.scan(shard);
        self.passes.scan(shard);
        self.delete_space.scan(shard);
        self.delete_files.scan(shard);
        self.prune.scan(shard);
        self.expire.trigger(shard);
        self.compact.scan(shard);
        self.scrub.scan(shard);
    }
}

/// The running jobs. Dropping this cancels them.
pub(crate) struct Jobs {
    /// The jobs that the final flush needs.
    backup: Runner,
    maintenance: Runner,
}

impl Jobs {
    /// `raw_store` is the store without the middleware that reports to `monitor`.
    pub(crate) fn start(
        shared: &Arc<Shared>,
        monitor: &Arc<StoreMonitor>,
        raw_store: Arc<dyn Store>,
    ) -> Jobs {
        let backup = Runner::new(shared.metrics.jobs.clone());
        flush::spawn(&backup, shared);
        metadata::spawn(&backup, shared);
        let maintenance = Runner::new(shared.metrics.jobs.clone());
        compact::spawn(&maintenance, shared);
        gc::spawn(&maintenance, shared);
        control::spawn(&maintenance, shared);
        passes::spawn(&maintenance, shared);
        lag::spawn(&maintenance, shared);
        restore::spawn(&maintenance, shared);
        scrub::spawn(&maintenance, shared);
        let (job, context) = (Job::new("database_probe"), (Arc::clone(monitor), raw_store));
        maintenance.spawn_periodic(
            job,
            monitor.probe_interval(),
            context,
            |(monitor, store)| async move {
                monitor.probe(&*store).await;
                Ok(())
            },
        );
        Jobs {
            backup,
            maintenance,
        }
    }

    /// Stops the jobs that the final flush does not need. Idempotent.
    pub(crate) async fn stop_maintenance(&self, shared: &Shared) {
        let _ = timeout(SHUTDOWN_GRACE, shared.pause.shut_down()).await;
        self.maintenance.stop().await;
    }

    pub(crate) async fn stop_backups(&self) {
        self.backup.stop().await;
    }
}

/// How often to scan for work that becomes due after `delay`.
fn scan_interval(delay: Duration) -> Duration {
    (delay / 4).clamp(MIN_INTERVAL, Duration::from_secs(3_600))
}
