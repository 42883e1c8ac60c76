//! Backs up committed versions to the bucket, one segment per run.
//!
//! A space gets a segment as soon as it has enough bytes to fill one. When its oldest commit reaches
//! `flush_after`, or on request, it is drained up to a high-water mark: the newest version pending at
//! that moment. Later commits start a new timer, so they never prolong a flush.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bucket::{FlushBacklog, FlushPolicy, FlushStats, flush_space};
use clock::unix_seconds;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use instrumentation::{record_result, span};
use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use store::{Lease, Shard, StoreError};
use tokio::sync::Semaphore;
use tokio::time::{Duration, Instant, timeout};
use tracing::Instrument;

use super::MIN_INTERVAL;
use super::breaker::CircuitBreaker;
use crate::config::WorkerConfig;
use crate::shards::while_valid;
use crate::shared::Shared;
use crate::system::random_id;

/// Each run holds one segment in memory. Compaction and deletion together lock fewer spaces than
/// this, so runs waiting for their locks cannot take every slot.
const CONCURRENCY: usize = 8;

/// Bounds memory: a version larger than a segment (up to 15 MiB) is uploaded whole.
const OVERSIZED_CONCURRENCY: usize = 2;

/// [`flush_all`] gives up after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Tracks the spaces with unflushed commits and schedules their runs.
pub(crate) struct FlushQueue {
    policy: FlushPolicy,
    state: Mutex<State>,
    spaces: Queue<ContentId>,
    breaker: CircuitBreaker,
    oversized: Semaphore,
    shards: Queue<Shard>,
}

#[derive(Default)]
struct State {
    pending: HashMap<ContentId, Pending>,
    pulling: HashSet<ContentId>,
    /// Shards that have not been scanned since their lease was acquired or resumed.
    unscanned: HashSet<Shard>,
}

#[derive(Default)]
struct Pending {
    /// Commits since the last drain began.
    commits: FlushBacklog,
    is_drain_requested: bool,
    /// Changes only after a successful run, so a failure or panic loses nothing.
    drain: Option<Slice>,
}

/// The work of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slice {
    /// Write one segment, because this many bytes are pending.
    Full(u64),
    /// Write the next segment up to this version number, which the first run reads.
    Drain(Option<u64>),
}

/// Suspends a space's size trigger until dropped: pulled versions are already in the bucket.
pub(crate) struct PullGuard<'a> {
    queue: &'a FlushQueue,
    space: ContentId,
}

impl Drop for PullGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.pulling.remove(&self.space);
        self.queue.reschedule(&mut state, self.space);
    }
}

impl FlushQueue {
    pub(crate) fn new(policy: FlushPolicy) -> FlushQueue {
        FlushQueue {
            policy,
            state: Mutex::default(),
            spaces: Queue::default(),
            breaker: CircuitBreaker::new(policy.max_age.min(Duration::from_secs(10))),
            oversized: Semaphore::new(OVERSIZED_CONCURRENCY),
            shards: Queue::default(),
        }
    }

    /// Records that a commit added `bytes` to a space.
    pub(crate) fn record_commit(&self, space: ContentId, bytes: u64) {
        let mut state = self.state.lock();
        let pending = state.pending.entry(space).or_default();
        pending
            .commits
            .record_commit(bytes, Instant::now().into_std());
        self.reschedule(&mut state, space);
    }

    /// Flushes the space's pending versions without waiting for their age or size limit.
    pub(crate) fn expedite(&self, space: ContentId) {
        self.request_drain(space);
        self.spaces.trigger(space);
    }

    /// Marks a space as ingesting other writers' segments.
    pub(crate) fn begin_pull(&self, space: ContentId) -> PullGuard<'_> {
        self.state.lock().pulling.insert(space);
        PullGuard { queue: self, space }
    }

    pub(super) fn breaker(&self) -> &CircuitBreaker {
        &self.breaker
    }

    pub(super) fn scan(&self, shard: Shard) {
        self.state.lock().unscanned.insert(shard);
        self.shards.trigger(shard);
    }

    fn request_drain(&self, space: ContentId) {
        self.state
            .lock()
            .pending
            .entry(space)
            .or_default()
            .is_drain_requested = true;
    }

    fn policy(&self, ignores_size: bool) -> FlushPolicy {
        let bytes = if ignores_size {
            u64::MAX
        } else {
            self.policy.max_bytes
        };
        FlushPolicy {
            max_bytes: bytes,
            ..self.policy
        }
    }

    /// Schedules the space's next run, or forgets the space if it needs none.
    fn reschedule(&self, state: &mut State, space: ContentId) {
        let Some(pending) = state.pending.get(&space) else {
            return;
        };
        let (policy, now) = (
            self.policy(state.pulling.contains(&space)),
            Instant::now().into_std(),
        );
        if let Some(due) = pending.commits.due_at(&policy, now) {
            self.spaces
                .schedule(space, due.saturating_duration_since(now));
        } else if pending.drain.is_none() && !pending.is_drain_requested {
            state.pending.remove(&space);
        }
    }

    fn next_slice(&self, space: ContentId) -> Option<Slice> {
        let mut state = self.state.lock();
        let (policy, now) = (
            self.policy(state.pulling.contains(&space)),
            Instant::now().into_std(),
        );
        let pending = state.pending.get_mut(&space)?;
        let is_old = pending.commits.is_due(&self.policy(true), now);
        if pending.is_drain_requested || (is_old && pending.drain.is_none()) {
            *pending = Pending::default();
            pending.drain = Some(Slice::Drain(None));
        }
        let is_full = pending.commits.is_due(&policy, now);
        pending
            .drain
            .or(is_full.then_some(Slice::Full(pending.commits.bytes())))
    }

    /// Records a successful run: the pending bytes it covered, and the mark of an unfinished drain.
    fn finish(&self, space: ContentId, bytes: u64, mark: Option<u64>) -> Next {
        let mut state = self.state.lock();
        if let Some(pending) = state.pending.get_mut(&space) {
            pending.commits.record_flush(bytes);
            pending.drain = mark.map(|_| Slice::Drain(mark));
        }
        self.reschedule(&mut state, space);
        mark.map_or(Next::Done, |_| Next::Continue)
    }
}

/// The settings of a job that writes backups.
pub(super) fn backup_job(name: &'static str, config: &WorkerConfig) -> Job {
    let max_backoff = config
        .flush_after
        .clamp(MIN_INTERVAL, Duration::from_secs(15));
    Job::new(name)
        .concurrency(CONCURRENCY)
        .backoff(Duration::from_secs(5), max_backoff)
        // Longer than the bucket client's own timeouts, which give more specific errors.
        .timeout(Duration::from_secs(300))
}

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queue, job) = (&shared.queues.flush, backup_job("flush", &shared.config));
    runner.spawn(job, &queue.spaces, Arc::clone(shared), flush);
    runner.spawn(
        Job::new("flush_scan"),
        &queue.shards,
        Arc::clone(shared),
        scan,
    );
}

/// Finds pending versions that the queue does not track. A previous owner's are flushed at once:
/// restarting their timer at every handover could postpone them indefinitely.
async fn scan(shared: Arc<Shared>, shard: Shard) -> Result<Next, Error> {
    let Some(lease) = shared.lease_of(shard) else {
        return Ok(Next::Done);
    };
    let spaces = shared.store.spaces_to_flush(shard, usize::MAX).await?;
    let queue = &shared.queues.flush;
    let is_inherited = queue.state.lock().unscanned.remove(&shard) && lease.term > 1;
    for space in spaces {
        match is_inherited {
            true => queue.expedite(space),
            false => queue.record_commit(space, 0),
        }
    }
    Ok(Next::After(
        shared.config.flush_after.max(Duration::from_secs(60)),
    ))
}

async fn flush(shared: Arc<Shared>, space: ContentId) -> Result<Next, Error> {
    let queue = &shared.queues.flush;
    let _lock = shared.space_locks.lock(space).await;
    let Some(lease) = shared.lease_for(&space) else {
        queue.state.lock().pending.remove(&space);
        return Ok(Next::Done);
    };
    // A commit may have changed the read key.
    shared.queues.metadata.spaces().trigger(space);
    let Some(slice) = queue.next_slice(space) else {
        return Ok(queue.finish(space, 0, None));
    };
    let backlog = shared.store.flush_backlog(&space).await?;
    let _permit = match backlog.is_some_and(|backlog| backlog.first_bytes > queue.policy.max_bytes)
    {
        true => Some(queue.oversized.acquire().await?),
        false => None,
    };
    let write = Box::pin(write_segment(&shared, &lease, space));
    let Some(flushed) = while_valid(&shared.leases, lease, write)
        .await
        .transpose()?
    else {
        // The next run checks the lease again.
        return Ok(Next::Continue);
    };
    Ok(match slice {
        Slice::Full(_) if flushed.has_more => queue.finish(space, flushed.bytes, None),
        Slice::Full(bytes) => queue.finish(space, bytes, None),
        Slice::Drain(mark) => {
            let mark = mark.or(backlog.map(|backlog| backlog.last));
            let remaining = shared.store.flush_backlog(&space).await?;
            let is_unreached = |mark: &u64| remaining.is_some_and(|backlog| backlog.first <= *mark);
            queue.finish(space, 0, mark.filter(is_unreached))
        }
    })
}

async fn write_segment(
    shared: &Shared,
    lease: &Lease,
    space: ContentId,
) -> Result<FlushStats, Error> {
    let (store, bucket) = (&*shared.store, &shared.bucket);
    let (now, size) = (unix_seconds(), shared.config.segment_bytes);
    let writer = random_id()?;
    let write = async {
        match flush_space(store, bucket, lease, &space, writer, now, size).await {
            // The space was deleted while it was queued.
            Err(bucket::FlushError::Store(StoreError::NotHosted)) => Ok(FlushStats::default()),
            result => result,
        }
    };
    let span = span!(None, "flush");
    let write = Box::pin(write.instrument(span.clone()));
    let flushed = shared.queues.flush.breaker.call(bucket, write).await;
    let flushed = flushed.inspect_err(|_| record_result(&span, "error", true))?;
    shared.metrics.segments_written.inc_by(flushed.segments);
    Ok(flushed)
}

/// Backs up everything committed before this call, with one attempt per space. Returns false if a
/// space failed or stalled, or a lease was paused or ended. The jobs keep retrying either way.
pub(crate) async fn flush_all(shared: &Shared) -> bool {
    let (store, queues) = (&shared.store, &shared.queues);
    let leases = shared.leases.borrow().clone();
    queues.flush.breaker.close();
    let mut runs = FuturesUnordered::new();
    for shard in shared.shards() {
        // The store middleware logs errors.
        let Ok(pending_metadata) = store.pending_metadata_backups(shard, usize::MAX).await else {
            return false;
        };
        runs.extend(
            pending_metadata
                .iter()
                .map(|pending| queues.metadata.spaces().run_now(pending.row.space)),
        );
        let Ok(unflushed) = store.spaces_to_flush(shard, usize::MAX).await else {
            return false;
        };
        for space in unflushed {
            queues.flush.request_drain(space);
            runs.push(queues.flush.spaces.run_now(space));
        }
    }
    let mut is_complete = true;
    loop {
        let segments = shared.metrics.segments_written.get();
        match timeout(STALL_TIMEOUT, runs.next()).await {
            Ok(None) => break,
            Ok(Some(true)) => {}
            // If the whole bucket is down, do not wait for each space to fail in turn.
            Ok(Some(false)) if queues.flush.breaker.outage().is_some() => return false,
            Ok(Some(false)) => is_complete = false,
            Err(_) if shared.metrics.segments_written.get() > segments => {}
            Err(_) => {
                tracing::warn!(
                    pending = runs.len(),
                    "flush is making no progress; check the bucket"
                );
                return false;
            }
        }
    }
    is_complete && shared.leases.borrow().is_uninterrupted_since(&leases)
}

#[cfg(test)]
mod tests {
    use super::*;

    const AFTER: Duration = Duration::from_secs(300);

    fn queue() -> (FlushQueue, ContentId) {
        let policy = FlushPolicy {
            max_age: AFTER,
            max_bytes: 100,
        };
        (FlushQueue::new(policy), ContentId::of(b"space"))
    }

    #[tokio::test(start_paused = true)]
    async fn pulling_suspends_the_size_trigger_but_not_the_timer() {
        let (queue, space) = queue();
        let guard = queue.begin_pull(space);
        queue.record_commit(space, 100);
        assert_eq!(queue.next_slice(space), None);
        drop(guard);
        assert_eq!(queue.next_slice(space), Some(Slice::Full(100)));
        let _guard = queue.begin_pull(space);
        tokio::time::advance(AFTER).await;
        assert_eq!(queue.next_slice(space), Some(Slice::Drain(None)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_remainder_of_a_full_segment_keeps_its_deadline() {
        let (queue, space) = queue();
        queue.record_commit(space, 150);
        tokio::time::advance(AFTER / 2).await;
        queue.finish(space, 100, None);
        assert_eq!(queue.next_slice(space), None);
        tokio::time::advance(AFTER / 2).await;
        assert_eq!(queue.next_slice(space), Some(Slice::Drain(None)));
        queue.finish(space, 0, None);
        assert!(queue.state.lock().pending.is_empty());
    }
}
