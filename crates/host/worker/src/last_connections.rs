//! Records when a device last connected to each space, for the use of support staff.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use store::Store;

/// How long the spaces to which devices connect are collected in memory before one statement
/// records their connections in the database.
const WRITE_DELAY: Duration = Duration::from_secs(2);

const BATCH_SIZE: usize = 1_000;

/// The most spaces whose latest connection may wait to be written to the database. The limit bounds
/// memory while the database is unavailable.
const MAX_PENDING: usize = 100_000;

/// The spaces whose latest connection is not in the database yet.
pub(crate) struct LastConnections {
    store: Arc<Store>,
    pending: Mutex<BTreeSet<ContentId>>,
    queue: Queue,
}

impl LastConnections {
    pub(crate) fn new(store: Arc<Store>) -> Arc<LastConnections> {
        Arc::new(LastConnections {
            store,
            pending: Mutex::default(),
            queue: Queue::default(),
        })
    }

    /// Starts the job that writes the time of each space's latest connection to the database.
    pub(crate) fn spawn(self: &Arc<Self>, runner: &Runner) {
        let job = Job::new("record_connections");
        runner.spawn(job, &self.queue, Arc::clone(self), Self::write);
    }

    /// Notes that a device has connected to `space`.
    pub(crate) fn record(&self, space: ContentId) {
        let mut pending = self.pending.lock();
        if pending.is_empty() {
            self.queue.schedule((), WRITE_DELAY);
        }
        if pending.len() < MAX_PENDING {
            pending.insert(space);
        }
    }

    async fn write(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let batch: Vec<_> = self
            .pending
            .lock()
            .iter()
            .take(BATCH_SIZE)
            .copied()
            .collect();
        self.store.record_connections(&batch).await?;
        let mut pending = self.pending.lock();
        pending.retain(|space| batch.binary_search(space).is_err());
        Ok(match pending.len() {
            0 => Next::Done,
            1..BATCH_SIZE => Next::After(WRITE_DELAY),
            _ => Next::Continue,
        })
    }
}
