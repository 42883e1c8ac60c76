//! Feeds versions from the bucket to a space's engine.
//!
//! A separate task (the subtask) reads the bucket. It first restores the space, if necessary, and
//! then periodically pulls other writers' segments. It sends the engine one batch of versions at a
//! time, so a version from a peer waits behind at most one such batch.

mod feed;
mod pull;
mod restore;

use std::collections::HashSet;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use store::Lease;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use super::RestoreOutcome;

pub(crate) use feed::BucketSource;
use feed::{SegmentFeed, TaskMessage};
use pull::pull;
use restore::{RestoreScope, restore};

/// The delay before a failed restore resumes, if the space is still open.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Progress reported to the space's task.
#[derive(Debug)]
pub(super) enum BucketEvent {
    /// A batch to ingest. Call [`BucketReader::batch_ingested`] afterwards.
    Versions(Vec<Value>),
    /// The access history is complete, so peers can be admitted.
    AccessRestored,
    /// Only the files remain.
    VersionsRestored,
    Restored,
    RestoreFailed,
}

/// Schedules a space's restore and pulls.
pub(super) struct BucketReader {
    source: Arc<BucketSource>,
    space: ContentId,
    lease: Lease,
    /// Which versions the next restore attempt starts with: the access history, or all versions.
    /// `None` if no restore is needed.
    restore_scope: Option<RestoreScope>,
    /// The time between pulls of other writers' segments. `None` if the host is the bucket's only
    /// writer.
    pull_interval: Option<Duration>,
    /// When the next restore attempt or pull starts.
    due: Instant,
    task: Option<ReaderTask>,
    /// The ids of the versions that the engine is ingesting from the bucket, and the channel on
    /// which to report which of them were refused. `None` if no batch is being ingested.
    pending_batch: Option<(Vec<ContentId>, oneshot::Sender<HashSet<ContentId>>)>,
    /// One sender for each caller that waits for the restore. Each caller is sent the outcome when
    /// the restore ends. If the restore fails, the senders are dropped instead.
    restore_waiters: Vec<oneshot::Sender<RestoreOutcome>>,
}

struct ReaderTask {
    /// The task that runs the restore or pull, and returns whether it succeeded. The `JoinSet`
    /// aborts the task when dropped. The work runs in its own task so that an open database
    /// transaction never has to wait for the space's task to poll it.
    running: JoinSet<bool>,
    messages: mpsc::Receiver<TaskMessage>,
}

impl BucketReader {
    pub(super) fn new(
        source: Arc<BucketSource>,
        space: ContentId,
        lease: Lease,
        needs_restore: bool,
        pull_interval: Option<Duration>,
    ) -> BucketReader {
        BucketReader {
            source,
            space,
            lease,
            restore_scope: needs_restore.then_some(RestoreScope::Access),
            pull_interval,
            due: Instant::now(),
            task: None,
            pending_batch: None,
            restore_waiters: Vec::new(),
        }
    }

    pub(super) fn needs_restore(&self) -> bool {
        self.restore_scope.is_some()
    }

    /// Skips the retry delay of a failed restore.
    pub(super) fn retry_now(&mut self) {
        if self.needs_restore() {
            self.due = Instant::now();
        }
    }

    /// Signals `done` once the space needs no restore, and skips any retry delay.
    pub(super) fn request_restore(&mut self, done: oneshot::Sender<RestoreOutcome>) {
        self.retry_now();
        self.restore_waiters.push(done);
        if !self.needs_restore() {
            self.notify_waiters(RestoreOutcome::Restored);
        }
    }

    /// Sends `outcome` to the callers that wait for the restore. Call this after
    /// [`BucketEvent::Restored`], and before a disconnect closes the space.
    pub(super) fn notify_waiters(&mut self, outcome: RestoreOutcome) {
        for done in self.restore_waiters.drain(..) {
            let _ = done.send(outcome);
        }
    }

    /// Starts the subtask when it is due, and waits for its next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> BucketEvent {
        if self.restore_scope.is_none() && self.pull_interval.is_none() {
            return std::future::pending().await;
        }
        loop {
            let Some(task) = &mut self.task else {
                tokio::time::sleep_until(self.due).await;
                self.task = Some(self.start_task());
                continue;
            };

            tokio::select! {
                biased;
                Some(message) = task.messages.recv() => match message {
                    TaskMessage::Versions { versions, ids, done } => {
                        self.pending_batch = Some((ids, done));
                        return BucketEvent::Versions(versions);
                    }
                    TaskMessage::AccessRestored => {
                        self.restore_scope = Some(RestoreScope::All);
                        return BucketEvent::AccessRestored;
                    }
                    TaskMessage::VersionsRestored => return BucketEvent::VersionsRestored,
                },
                ended = task.running.join_next() => {
                    self.task = None;
                    let succeeded = matches!(ended, Some(Ok(true)));
                    match (self.restore_scope, succeeded) {
                        (Some(_), true) => {
                            self.restore_scope = None;
                            self.due = Instant::now();
                            return BucketEvent::Restored;
                        }
                        (Some(_), false) => {
                            self.due = Instant::now() + RETRY_INTERVAL;
                            self.restore_waiters.clear();
                            return BucketEvent::RestoreFailed;
                        }
                        (None, _) => {
                            self.due = Instant::now() + self.pull_interval.unwrap_or(RETRY_INTERVAL);
                        }
                    }
                }
            }
        }
    }

    /// Tells the subtask which versions of the current batch were refused, which lets it continue.
    /// Call this once every version of the batch is stored, waiting, dropped or refused.
    pub(super) fn batch_ingested(&mut self, was_refused: impl Fn(&ContentId) -> bool) {
        if let Some((ids, done)) = self.pending_batch.take() {
            let _ = done.send(ids.into_iter().filter(was_refused).collect());
        }
    }

    fn start_task(&self) -> ReaderTask {
        let (feed, messages) = SegmentFeed::new(Arc::clone(&self.source), self.space, self.lease);
        let mut running = JoinSet::new();
        match self.restore_scope {
            Some(scope) => running.spawn(async move { restore(&feed, scope).await }),
            None => running.spawn(async move { pull(&feed).await }),
        };
        ReaderTask { running, messages }
    }
}
