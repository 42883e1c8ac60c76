//! Applies the control changes that any process commits through [`store::Control`].
//!
//! Separate jobs disconnect the peers of changed spaces, serve `bucket flush` and apply
//! `bucket pause`. A job that waits for the bucket or for a busy space therefore does not delay the
//! other two. A request stays in the database until it has been applied.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{ChangeKind, Holder, Listener, SpaceChange, Store, StoreError, Topic};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::flush::Flusher;
use super::pause::Pause;
use super::scan::ScanQueue;
use crate::connection::RouterHandle;
use crate::parked::ParkedSockets;
use crate::shards::LeaseWatch;
use crate::space::{DisconnectCause, OpenSpaces};

/// How often the outbox is polled, which bounds the delay that a lost notification causes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often the database is polled for `bucket flush` and `bucket pause` requests. The interval
/// can be long, because the operator's command repeats its notification while it waits for the
/// result. Polling matters only if that command was interrupted.
const MAINTENANCE_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The number of outbox rows that are read at a time. The rows of a space that is queued for a
/// disconnect stay in the outbox until the disconnect is done. `Outbox::read` adds room for such
/// rows to this number, so that they do not crowd out new rows.
const PAGE_SIZE: usize = 512;

/// Returns the settings of the job `name`, which applies control changes. A failed attempt is
/// retried sooner than the next poll of the outbox.
fn control_job(name: &'static str) -> Job {
    Job::new(name).backoff(POLL_INTERVAL / 8, POLL_INTERVAL / 2)
}

/// Starts a job that triggers `queue` once at the start, and again whenever `listener` reports a
/// possible change in the database.
pub(super) fn spawn_listener(runner: &Runner, listener: Listener, queue: &Queue) {
    let listener = Arc::new(Mutex::new(listener));
    runner.spawn_periodic(
        control_job("control_listener"),
        Duration::ZERO,
        (listener, queue.clone()),
        |(listener, queue)| async move {
            queue.trigger(());
            listener.lock().await.changed().await;
            Ok(())
        },
    );
}

/// Applies the changes to spaces that the database's outbox holds for this worker's shards.
pub(super) struct Outbox {
    pub(super) store: Arc<Store>,
    pub(super) worker: Holder,
    pub(super) open_spaces: OpenSpaces,
    pub(super) parked: Arc<ParkedSockets>,
    pub(super) router: RouterHandle,
    pub(super) disconnects: Queue<ContentId>,
    pub(super) metadata: ScanQueue,
    pub(super) restore: ScanQueue,
    pub(super) delete_space: ScanQueue,
    pub(super) passes: ScanQueue,
    pub(super) suspend: ScanQueue,
}

impl Outbox {
    pub(super) fn spawn(self, runner: &Runner, queue: &Queue) {
        let outbox = Arc::new(self);
        spawn_listener(
            runner,
            outbox.store.listen(Topic::Control, POLL_INTERVAL),
            queue,
        );
        let job = control_job("disconnect").concurrency(16);
        let job = job.timeout(Duration::from_secs(15));
        runner.spawn(job, &outbox.disconnects, outbox.clone(), Self::disconnect);
        let read = |outbox: Arc<Outbox>, ()| async move { Ok(outbox.read().await?) };
        runner.spawn(control_job("outbox"), queue, outbox, read);
    }

    /// Reads a page of changes from the outbox. If a change affects an open space, that space is
    /// queued for the job that disconnects its peers. For all other changes, this method triggers
    /// the background jobs that they need and deletes them from the outbox.
    pub(super) async fn read(&self) -> Result<Next, StoreError> {
        let limit = PAGE_SIZE + self.disconnects.scan_limit();
        let changes = self.store.pending_changes(self.worker, None, limit);
        let changes = changes.await?;
        let has_more = changes.len() == limit;
        let (stale, current): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .partition(|change| self.open_spaces.is_affected(change));
        for change in stale {
            self.disconnects.trigger(change.space);
        }
        self.complete(&current).await?;
        Ok(match has_more {
            true if current.is_empty() => Next::After(Duration::from_millis(50)),
            true => Next::Continue,
            false => Next::Done,
        })
    }

    /// Applies the outbox's pending changes to one open space, and deletes them from the outbox.
    /// The space's peers are disconnected if a change has made the state of the space's task
    /// outdated.
    async fn disconnect(self: Arc<Self>, space: ContentId) -> Result<Next, Error> {
        let store = &self.store;
        let changes = store
            .pending_changes(self.worker, Some(space), PAGE_SIZE)
            .await?;
        // Every pending change of a space carries the space's current hosting state, so it is
        // enough to apply one change of each kind. The operator's changes go first, because the
        // first disconnect determines the close code that the peers receive.
        let mut ordered: Vec<_> = changes.iter().collect();
        ordered.sort_by_key(|change| std::cmp::Reverse(change.kind as u8));
        ordered.dedup_by_key(|change| change.kind);
        for change in ordered {
            let cause = match (change.kind, change.state) {
                (ChangeKind::Reset, Some(_)) => DisconnectCause::RestoreNeeded,
                (ChangeKind::ReadKey, Some(state)) => DisconnectCause::ReadKey(state.read_key),
                (_, state) => DisconnectCause::HostingState(state),
            };
            if self.open_spaces.is_affected(change) {
                self.router.disconnect(space, cause).await;
            }
        }
        self.complete(&changes).await?;
        Ok(Next::Done)
    }

    /// Wakes parked sockets and triggers the jobs that `changes` need, then deletes the changes
    /// from the outbox. A trigger that is lost in a crash or handover does no harm, because the
    /// shard's next owner scans the database and finds the pending work there.
    async fn complete(&self, changes: &[SpaceChange]) -> Result<(), StoreError> {
        if changes.is_empty() {
            return Ok(());
        }
        for change in changes {
            self.parked.wake(&change.space);
            let shard = self.store.shard_of(&change.space);
            self.metadata.scan(shard);
            match change.state {
                Some(_) => self.restore.scan(shard),
                None => self.delete_space.scan(shard),
            }
            if change
                .state
                .is_some_and(|state| state.policy.is_carry_space)
            {
                self.passes.scan(shard);
                self.suspend.scan(shard);
            }
        }
        let ids: Vec<_> = changes.iter().map(|change| change.id).collect();
        self.store.complete_changes(&ids).await
    }
}

/// Applies the operator's `bucket flush`, `bucket pause` and `bucket resume` commands.
pub(super) struct MaintenanceRequests {
    pub(super) store: Arc<Store>,
    pub(super) worker: Holder,
    pub(super) leases: LeaseWatch,
    pub(super) flusher: Arc<Flusher>,
    pub(super) pause: Arc<Pause>,
}

impl MaintenanceRequests {
    pub(super) fn spawn(self, runner: &Runner, flushes: &Queue) {
        let requests = Arc::new(self);
        let pauses = Queue::default();
        for queue in [flushes, &pauses] {
            let listener = requests
                .store
                .listen(Topic::Maintenance, MAINTENANCE_POLL_INTERVAL);
            spawn_listener(runner, listener, queue);
        }
        let job = control_job("flush_request");
        runner.spawn(job, flushes, Arc::clone(&requests), Self::flush);
        runner.spawn(control_job("pause"), &pauses, requests, Self::follow_pause);
    }

    /// Serves the pending `bucket flush` requests for this worker's shards, and records the
    /// results.
    async fn flush(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let store = &self.store;
        let mut requests = store.flush_status().await?;
        let leases = self.leases.current().clone();
        requests.retain(|request| {
            request.attempted < request.requested && leases.valid_lease(request.shard).is_some()
        });
        if requests.is_empty() {
            return Ok(Next::Done);
        }
        let is_flushed = self.flusher.flush_all().await;
        if !self.leases.current().is_uninterrupted_since(&leases) {
            // A lease was interrupted, for example by a handover. Record no failure: each shard's
            // current owner serves the request again.
            return Ok(Next::Done);
        }
        for request in &requests {
            store.finish_flush(request, is_flushed).await?;
        }
        Ok(Next::Done)
    }

    /// Reloads from the database whether an operator's `bucket pause` is in effect, and records
    /// there that this worker has seen that state. The worker acknowledges a pause only after its
    /// running maintenance steps have finished.
    async fn follow_pause(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let store = &self.store;
        let state = self.pause.reload().await?;
        let unacknowledged = store.workers_pending_pause_ack(state.version).await?;
        if !unacknowledged.contains(&self.worker) {
            return Ok(Next::Done);
        }
        // Wait for the running maintenance steps with a timeout, so that a hung step cannot keep
        // this job from noticing an operator's `bucket resume`.
        if state.is_paused && timeout(POLL_INTERVAL, self.pause.drain()).await.is_err() {
            return Ok(Next::Continue);
        }
        store.acknowledge_pause(self.worker, state.version).await?;
        Ok(Next::Done)
    }
}
