//! Decides when each space is flushed to the bucket. The flush job does the writing.
//!
//! A segment is written as soon as a space has enough unflushed bytes to fill one. When the space's
//! oldest commit reaches the age `flush_after`, or on request, the space is *drained*: it is
//! flushed up to a high-water mark, the newest version pending at that moment. Later commits start
//! a new timer, so they never prolong a drain.
//!
//! Timers are rounded down, so that spaces become due together and share backup batches.

use std::collections::{HashMap, HashSet};

use backup::{FlushBacklog, FlushPolicy};
use jobs::{Next, Queue};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use store::Shard;
use tokio::time::{Duration, Instant};

/// `flush_after` is divided into this many ticks, and each flush timer is rounded down to a tick. A
/// flush is therefore early by at most one tick.
const TICKS_PER_FLUSH_DELAY: u32 = 10;

/// Tracks the spaces with unflushed commits, and schedules the flush job's runs for them.
pub(crate) struct FlushQueue {
    policy: FlushPolicy,
    /// The time of the first tick.
    epoch: Instant,
    state: Mutex<State>,
    spaces: Queue<ContentId>,
    shards: Queue<Shard>,
}

#[derive(Default)]
struct State {
    pending: HashMap<ContentId, PendingFlush>,
    pulling: HashSet<ContentId>,
    /// The shards that the flush job has not scanned for unflushed spaces since their lease was
    /// acquired or resumed.
    unscanned: HashSet<Shard>,
}

#[derive(Default)]
struct PendingFlush {
    /// The age and size of the commits that were made since the last drain began. A drain flushes
    /// everything that was unflushed at its start.
    commits: FlushBacklog,
    is_drain_requested: bool,
    /// The drain in progress, if any. A drain flushes everything that was unflushed at its start.
    /// Only a successful run of the flush job advances or ends the drain, so a failure or panic
    /// loses nothing.
    drain: Option<FlushWork>,
}

/// What one run of the flush job must write for a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlushWork {
    /// Write one segment, because enough data is pending to fill it. The value is the pending
    /// bytes.
    Full(u64),
    /// Write the next segment of a drain, which flushes all versions up to a fixed version number.
    /// The value is that number. It is `None` until the drain's first run has read it from the
    /// store.
    Drain(Option<u64>),
}

/// Marks a space as pulling other writers' segments. While this guard exists, the size of the
/// space's commits does not trigger a flush, because the pulled versions are already in the bucket.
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
            epoch: Instant::now(),
            state: Mutex::default(),
            spaces: Queue::default(),
            shards: Queue::default(),
        }
    }

    /// Records that a commit added `bytes` to a space.
    pub(crate) fn record_commit(&self, space: ContentId, bytes: u64) {
        let mut state = self.state.lock();
        let pending = state.pending.entry(space).or_default();
        pending
            .commits
            .record_commit(bytes, self.last_tick().into_std());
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

    /// The spaces that are due for a run of the flush job.
    pub(crate) fn spaces(&self) -> &Queue<ContentId> {
        &self.spaces
    }

    /// Returns the queue of the shards that the flush job must scan for spaces with unflushed
    /// versions.
    pub(crate) fn shards(&self) -> &Queue<Shard> {
        &self.shards
    }

    /// Triggers the first scan of a shard whose lease was acquired or resumed.
    pub(crate) fn scan(&self, shard: Shard) {
        self.state.lock().unscanned.insert(shard);
        self.shards.trigger(shard);
    }

    /// Records that the shard was scanned. Returns whether this was its first scan since
    /// [`FlushQueue::scan`] was called.
    pub(crate) fn mark_scanned(&self, shard: Shard) -> bool {
        self.state.lock().unscanned.remove(&shard)
    }

    /// Forgets a space whose shard has no valid lease.
    pub(crate) fn forget(&self, space: ContentId) {
        self.state.lock().pending.remove(&space);
    }

    /// Makes the flush job's next run for the space start flushing all unflushed versions, whatever
    /// their age or size. This call does not trigger that run.
    pub(crate) fn request_drain(&self, space: ContentId) {
        self.state
            .lock()
            .pending
            .entry(space)
            .or_default()
            .is_drain_requested = true;
    }

    fn last_tick(&self) -> Instant {
        let now = Instant::now();
        let period = self.policy.max_age / TICKS_PER_FLUSH_DELAY;
        let since = (now - self.epoch).as_nanos().checked_rem(period.as_nanos());
        now - Duration::from_nanos_u128(since.unwrap_or(0))
    }

    /// Returns a copy of the flush policy under which only the age of commits, and not their size,
    /// makes a flush due.
    fn age_only_policy(&self) -> FlushPolicy {
        FlushPolicy {
            max_bytes: u64::MAX,
            ..self.policy
        }
    }

    /// Returns the flush policy for a space. While the space is pulling other writers' segments,
    /// only the age of its commits makes a flush due, and not their size.
    fn policy_for(&self, state: &State, space: ContentId) -> FlushPolicy {
        if state.pulling.contains(&space) {
            self.age_only_policy()
        } else {
            self.policy
        }
    }

    /// Schedules the space's next flush run, or forgets the space if nothing is left to flush.
    fn reschedule(&self, state: &mut State, space: ContentId) {
        let Some(pending) = state.pending.get(&space) else {
            return;
        };
        let policy = self.policy_for(state, space);
        let now = Instant::now().into_std();
        if let Some(due) = pending.commits.due_at(&policy, now) {
            self.spaces
                .schedule(space, due.saturating_duration_since(now));
        } else if pending.drain.is_none() && !pending.is_drain_requested {
            state.pending.remove(&space);
        }
    }

    /// Returns what the flush run that starts now must write for the space, or `None` if nothing is
    /// due.
    pub(crate) fn next_work(&self, space: ContentId) -> Option<FlushWork> {
        let mut state = self.state.lock();
        let policy = self.policy_for(&state, space);
        let now = Instant::now().into_std();
        let pending = state.pending.get_mut(&space)?;
        let is_old = pending.commits.is_due(&self.age_only_policy(), now);
        if pending.is_drain_requested || (is_old && pending.drain.is_none()) {
            *pending = PendingFlush::default();
            pending.drain = Some(FlushWork::Drain(None));
        }
        let is_full = pending.commits.is_due(&policy, now);
        pending
            .drain
            .or(is_full.then_some(FlushWork::Full(pending.commits.bytes())))
    }

    /// Records a successful flush run that wrote `bytes` of the unflushed data. If the run was
    /// flushing all versions up to a version number and has not reached it yet, `mark` is that
    /// number. Otherwise `mark` is `None`. Returns whether the job must run again.
    pub(crate) fn finish(&self, space: ContentId, bytes: u64, mark: Option<u64>) -> Next {
        let mut state = self.state.lock();
        if let Some(pending) = state.pending.get_mut(&space) {
            pending.commits.record_flush(bytes);
            pending.drain = mark.map(|_| FlushWork::Drain(mark));
        }
        self.reschedule(&mut state, space);
        mark.map_or(Next::Done, |_| Next::Continue)
    }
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
        assert_eq!(queue.next_work(space), None);
        drop(guard);
        assert_eq!(queue.next_work(space), Some(FlushWork::Full(100)));
        let _guard = queue.begin_pull(space);
        tokio::time::advance(AFTER).await;
        assert_eq!(queue.next_work(space), Some(FlushWork::Drain(None)));
    }

    #[tokio::test(start_paused = true)]
    async fn spaces_written_at_about_the_same_time_become_due_together() {
        let (queue, _) = queue();
        let spaces = [0, 1, 2].map(|number| ContentId::of(&[number]));
        for space in spaces {
            queue.record_commit(space, 1);
            tokio::time::advance(AFTER / 15).await;
        }
        tokio::time::advance(AFTER - AFTER / 5).await;
        assert_eq!(
            spaces.map(|space| queue.next_work(space).is_some()),
            [true, true, false]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_remainder_of_a_full_segment_keeps_its_deadline() {
        let (queue, space) = queue();
        queue.record_commit(space, 150);
        tokio::time::advance(AFTER / 2).await;
        queue.finish(space, 100, None);
        assert_eq!(queue.next_work(space), None);
        tokio::time::advance(AFTER / 2).await;
        assert_eq!(queue.next_work(space), Some(FlushWork::Drain(None)));
        queue.finish(space, 0, None);
        assert!(queue.state.lock().pending.is_empty());
    }
}
