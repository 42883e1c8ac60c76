//! When which space's segments are rewritten, some while after it is worth it; which space is
//! deleted, as soon as that was asked for, or once nobody has asked for the space for long enough;
//! and whose files are that no version names any more. One at a time, between what is written to
//! the bucket.

use std::collections::VecDeque;
use std::sync::Arc;

use bucket::{Compaction, FlushError, delete_dropped_files, delete_space};
use minca_record::content_id::ContentId;
use store::{Shard, StoreError};
use tokio::time::{Duration, Instant, sleep_until};

use crate::flush::{fresh_id, seconds_since_1970};
use crate::hosting::{begin_deleting_given_up, narrow, spaces_to_narrow};
use crate::shared::Shared;

/// Spaces looked up at once in each shard.
const AT_ONCE: usize = 64;

/// The store is asked at least so often what is worth compacting.
const LOOK_EVERY: Duration = Duration::from_secs(3_600);

/// Whether everything was read back is looked at so often.
const WAIT_FOR_RESTORE: Duration = Duration::from_secs(60);

/// See the module's documentation.
pub(crate) struct Housekeeping {
    shared: Arc<Shared>,
    found: VecDeque<Task>,
    next_look: Instant,
}

/// What is to be done with a space.
#[derive(Debug)]
enum Task {
    Compact(ContentId),
    /// With a compaction that was begun.
    GoOn(Box<Compaction>),
    Delete(ContentId),
    /// All but `sys.*` of one that is held for nothing else.
    Narrow(ContentId),
    /// Files of its that no version names any more.
    DeleteFiles(ContentId),
}

/// What could not be done, and is looked for again some time later.
struct Failed;

impl Housekeeping {
    /// It looks at once what an earlier process was to delete.
    pub(crate) fn new(shared: Arc<Shared>) -> Housekeeping {
        Housekeeping {
            shared,
            found: VecDeque::new(),
            next_look: Instant::now(),
        }
    }

    /// Waits until there is something to do, and it may be done.
    pub(crate) async fn is_due(&self) {
        if self.found.is_empty() {
            sleep_until(self.next_look).await;
        }
        self.shared.pause.is_over().await;
    }

    /// Does the next step with a space, or looks for some.
    pub(crate) async fn go_on(&mut self) {
        let shared = Arc::clone(&self.shared);
        let Some(_leave) = shared.pause.leave().await else {
            return;
        };
        let Some(task) = self.found.pop_front() else {
            self.put_off();
            self.look().await;
            return;
        };
        let done = match task {
            Task::Compact(space) => self.compact(space).await,
            Task::GoOn(compaction) => self.go_on_with(compaction).await,
            Task::Delete(space) => self.delete(space).await,
            Task::Narrow(space) => self.narrow(space).await,
            Task::DeleteFiles(space) => self.delete_files(space).await,
        };
        match done {
            // One with more to do has its next step after all others.
            Ok(more) => self.found.extend(more),
            Err(Failed) => self.put_off(),
        }
    }

    /// Looks at once: there is a space to delete, or another shard.
    pub(crate) fn look_now(&mut self) {
        self.next_look = Instant::now();
    }

    fn put_off(&mut self) {
        // Half a day's wait is looked at each hour, a test's of nothing at once.
        let every = (self.shared.config.compact_after / 4).min(LOOK_EVERY);
        self.next_look = Instant::now() + every.max(Duration::from_millis(10));
    }

    async fn look(&mut self) {
        let shared = Arc::clone(&self.shared);
        let shards: Vec<_> = shared.held.borrow().shards().collect();
        let store = &shared.store;
        for shard in shards {
            let Ok(lost) = store.spaces_to_restore(shard, 1).await else {
                return;
            };
            let given_up = self.begin_deleting_given_up(shard).await;
            let to_narrow = self.spaces_to_narrow(shard).await;
            // Nothing is deleted while not all is back (08 §15): a version that comes back may
            // name a file that nothing names now.
            let (deleted, with_files) = match lost.is_empty() {
                true => (
                    store.spaces_to_delete(shard, AT_ONCE).await,
                    store.spaces_with_dropped_files(shard, AT_ONCE).await,
                ),
                false => {
                    self.next_look = self.next_look.min(Instant::now() + WAIT_FOR_RESTORE);
                    (Ok(Vec::new()), Ok(Vec::new()))
                }
            };
            let (Ok(deleted), Ok(with_files)) = (deleted, with_files) else {
                return;
            };
            let waited = self.shared.config.compact_after;
            let Ok(spaces) = store.spaces_to_compact(shard, waited, AT_ONCE).await else {
                return;
            };
            let lengths = [
                spaces.len(),
                deleted.len(),
                with_files.len(),
                given_up,
                to_narrow.len(),
            ];
            if lengths.contains(&AT_ONCE) {
                self.next_look = Instant::now();
            }
            self.found.extend(deleted.into_iter().map(Task::Delete));
            self.found.extend(to_narrow.into_iter().map(Task::Narrow));
            self.found.extend(spaces.into_iter().map(Task::Compact));
            let with_files = with_files.into_iter();
            self.found.extend(with_files.map(Task::DeleteFiles));
        }
    }

    /// Has spaces deleted that nobody has asked for since long enough ago; says how many there were.
    async fn begin_deleting_given_up(&mut self, shard: Shard) -> usize {
        let lease = self.shared.held.borrow().lease_of(shard);
        let (Some(carrying), Some(lease)) = (&self.shared.carrying, lease) else {
            return 0;
        };
        match begin_deleting_given_up(carrying, &lease, AT_ONCE).await {
            Ok(Some(count)) => count,
            Ok(None) => {
                self.next_look = self.next_look.min(Instant::now() + WAIT_FOR_RESTORE);
                0
            }
            // Said elsewhere, and tried at the next look. The rest is to be done all the same.
            Err(_) => 0,
        }
    }

    async fn spaces_to_narrow(&self, shard: Shard) -> Vec<ContentId> {
        let lease = self.shared.held.borrow().lease_of(shard);
        let (Some(carrying), Some(lease)) = (&self.shared.carrying, lease) else {
            return Vec::new();
        };
        // Said elsewhere where it fails, and tried at the next look.
        let found = spaces_to_narrow(carrying, &lease, AT_ONCE).await;
        found.unwrap_or_default()
    }

    async fn narrow(&self, space: ContentId) -> Result<Option<Task>, Failed> {
        let (Some(carrying), Some(lease)) = (&self.shared.carrying, self.shared.lease_for(&space))
        else {
            return Ok(None);
        };
        let is_done = narrow(carrying, &lease, &space).await;
        let is_done = is_done.map_err(|error| {
            if !is_told(&FlushError::Store(error)) {
                tracing::error!(
                    "records that nobody asks for could not be removed; tried again later"
                );
            }
            Failed
        })?;
        Ok((!is_done).then_some(Task::Narrow(space)))
    }

    async fn delete(&self, space: ContentId) -> Result<Option<Task>, Failed> {
        let Some(lease) = self.shared.lease_for(&space) else {
            return Ok(None);
        };
        let (store, bucket) = (&*self.shared.store, &self.shared.bucket);
        let deleted = delete_space(store, bucket, &lease, &space, seconds_since_1970());
        // A large one takes long. What is left of it is found again.
        let Some(deleted) = self.shared.pause.unless_paused(deleted).await else {
            return Ok(Some(Task::Delete(space)));
        };
        let is_deleted = deleted.map_err(|error| {
            if !is_told(&error) {
                tracing::error!(%error, "a space could not be deleted; tried again later");
            }
            Failed
        })?;
        self.shared.metrics.deleted.inc_by(u64::from(is_deleted));
        Ok(None)
    }

    async fn delete_files(&self, space: ContentId) -> Result<Option<Task>, Failed> {
        let Some(lease) = self.shared.lease_for(&space) else {
            return Ok(None);
        };
        let (store, bucket) = (&*self.shared.store, &self.shared.bucket);
        let deleted = delete_dropped_files(store, bucket, &lease, &space).await;
        let has_more = deleted.map_err(|error| {
            if !is_told(&error) {
                tracing::error!(%error, "files that nothing names could not be deleted; tried again later");
            }
            Failed
        })?;
        Ok(has_more.then_some(Task::DeleteFiles(space)))
    }

    async fn compact(&self, space: ContentId) -> Result<Option<Task>, Failed> {
        let Some(lease) = self.shared.lease_for(&space) else {
            return Ok(None);
        };
        let (store, bucket) = (&*self.shared.store, &self.shared.bucket);
        let (now, segment_bytes) = (seconds_since_1970(), self.shared.config.segment_bytes);
        let plan = Compaction::plan(store, bucket, &lease, &space, now, segment_bytes);
        let compaction = plan.await.map_err(|error| self.not_compacted(&error))?;
        if compaction.unknown > 0 {
            tracing::warn!(
                segments = compaction.unknown,
                "the bucket holds what the database lacks of a space: `holdfast restore --all` has it read back"
            );
        }
        self.go_on_with(Box::new(compaction)).await
    }

    async fn go_on_with(&self, mut compaction: Box<Compaction>) -> Result<Option<Task>, Failed> {
        let (space, lease) = compaction.place();
        if self.shared.lease_for(&space) != Some(lease) {
            return Ok(None);
        }
        let fresh = fresh_id().ok_or(Failed)?;
        let (store, bucket) = (&*self.shared.store, &self.shared.bucket);
        let step = compaction.step(store, bucket, fresh, seconds_since_1970());
        let done = step.await.map_err(|error| self.not_compacted(&error))?;
        let metrics = &self.shared.metrics;
        metrics.segments.inc_by(done.written);
        if done.more {
            return Ok(Some(Task::GoOn(compaction)));
        }
        metrics.compactions.with_label_values(&["done"]).inc();
        Ok(None)
    }

    fn not_compacted(&self, error: &FlushError) -> Failed {
        let failed = self
            .shared
            .metrics
            .compactions
            .with_label_values(&["failed"]);
        failed.inc();
        if !is_told(error) {
            tracing::error!(%error, "a space's segments could not be rewritten; tried again later");
        }
        Failed
    }
}

/// Whether it is told of elsewhere: a store that doesn't answer, a lease that is over.
fn is_told(error: &FlushError) -> bool {
    matches!(
        error,
        FlushError::Store(StoreError::Unavailable(_) | StoreError::Aborted(_) | StoreError::Fenced)
    )
}
