//! Versions that come from the bucket beside those of peers: a task reads them there and hands them
//! to the space's task, some at a time, so that peers' own never wait for more than these.
//!
//! First the space is read back, if it is lost, and from then on what other clients write there
//! is pulled now and then.

use std::collections::HashSet;
use std::sync::Arc;

use bucket::{Came, ListedSegment};
use engine::rows::Wanted;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use store::{Lease, SegmentRow, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use super::pull::pull;
use super::restore::{RestoreScope, restore};
use crate::shared::Shared;

/// Versions taken in at once.
const BATCH_SIZE: usize = 1_000;

/// What could not be read back is gone on with after so long, if somebody is here.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What the space's task hears of it.
#[derive(Debug)]
pub(super) enum BucketEvent {
    /// To be taken in; [`FromBucket::taken_in`] is to follow.
    Versions(Vec<Value>),
    /// The space's access history is back: it is known who may read and write.
    AccessRestored,
    /// All of the space is back.
    Restored,
    /// It can't be read back now, or not all of it.
    RestoreFailed,
}

/// What is read of a space, and how far that is.
pub(super) struct BucketReader {
    /// What is yet to be read back of it, if anything.
    unrestored: Option<RestoreScope>,
    /// How often others' segments are looked for; `None` where nobody else writes to the bucket.
    pull_interval: Option<Duration>,
    /// When the next task is to begin.
    due: Instant,
    task: Option<ReaderTask>,
    /// What was taken in last, and whom to tell once it is done with.
    pending_batch: Option<(Vec<ContentId>, oneshot::Sender<HashSet<ContentId>>)>,
}

struct ReaderTask {
    /// One task: it may be amid a transaction when nobody looks here. It ends with this, and says
    /// whether it did all it was to do.
    running: JoinSet<bool>,
    messages: mpsc::Receiver<TaskMessage>,
}

/// What the task says that reads.
enum TaskMessage {
    Versions {
        versions: Vec<Value>,
        ids: Vec<ContentId>,
        /// Told which copies were refused.
        done: oneshot::Sender<HashSet<ContentId>>,
    },
    AccessRestored,
}

impl BucketReader {
    pub(super) fn new(needs_restore: bool, pull_interval: Option<Duration>) -> BucketReader {
        BucketReader {
            unrestored: needs_restore.then_some(RestoreScope::Access),
            pull_interval,
            due: Instant::now(),
            task: None,
            pending_batch: None,
        }
    }

    /// Whether there is more of the space in the bucket that is to be read back.
    pub(super) fn needs_restore(&self) -> bool {
        self.unrestored.is_some()
    }

    /// Somebody comes: what failed is tried again at once.
    pub(super) fn retry_now(&mut self) {
        if self.needs_restore() {
            self.due = Instant::now();
        }
    }

    /// Waits for what comes next. Not waited for any more, it goes on where it was the next time.
    pub(super) async fn next(
        &mut self,
        shared: &Arc<Shared>,
        space: ContentId,
        lease: Lease,
    ) -> BucketEvent {
        if self.unrestored.is_none() && self.pull_interval.is_none() {
            return std::future::pending().await;
        }
        loop {
            let Some(task) = &mut self.task else {
                tokio::time::sleep_until(self.due).await;
                self.task = Some(ReaderTask::start(shared, space, lease, self.unrestored));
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
                        self.unrestored = Some(RestoreScope::All);
                        return BucketEvent::AccessRestored;
                    }
                },
                ended = task.running.join_next() => {
                    self.task = None;
                    let is_done = matches!(ended, Some(Ok(true)));
                    match (self.unrestored, is_done) {
                        (Some(_), true) => {
                            self.unrestored = None;
                            self.due = Instant::now();
                            return BucketEvent::Restored;
                        }
                        (Some(_), false) => {
                            self.due = Instant::now() + RETRY_INTERVAL;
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

    /// Each version taken in last is stored by now, waits for others, had no room to, or was
    /// refused.
    pub(super) fn batch_ingested(&mut self, was_refused: impl Fn(&ContentId) -> bool) {
        if let Some((ids, done)) = self.pending_batch.take() {
            let _ = done.send(ids.into_iter().filter(was_refused).collect());
        }
    }
}

impl ReaderTask {
    fn start(
        shared: &Arc<Shared>,
        space: ContentId,
        lease: Lease,
        unrestored: Option<RestoreScope>,
    ) -> ReaderTask {
        let (to_space, messages) = mpsc::channel(1);
        let feed = Feed {
            shared: Arc::clone(shared),
            space,
            lease,
            to_space,
        };
        let mut running = JoinSet::new();
        match unrestored {
            Some(scope) => running.spawn(async move { restore(&feed, scope).await }),
            None => running.spawn(async move { pull(&feed).await }),
        };
        ReaderTask { running, messages }
    }
}

/// What the task has that reads, of which space.
pub(super) struct Feed {
    pub(super) shared: Arc<Shared>,
    pub(super) space: ContentId,
    pub(super) lease: Lease,
    to_space: mpsc::Sender<TaskMessage>,
}

/// What the store has of versions that came in a segment.
#[derive(Debug, Default)]
pub(super) struct IngestOutcome {
    /// They are held as they came.
    pub(super) stored: Vec<ContentId>,
    /// They came with a body that isn't kept.
    pub(super) dropped: Vec<ContentId>,
    /// They came without a body, and are held without one.
    pub(super) stubs: Vec<ContentId>,
    /// They aren't there.
    pub(super) missing: Vec<ContentId>,
}

impl Feed {
    /// Has versions taken in, and says what the store has of them then. Of a copy that was refused
    /// it may have the genuine one, which the segment doesn't hold: of these nothing is said.
    /// `None` where the space's task ends.
    pub(super) async fn ingest(
        &self,
        versions: Vec<Value>,
    ) -> Result<Option<IngestOutcome>, StoreError> {
        let mut ingested = IngestOutcome::default();
        let mut versions = versions.into_iter();
        loop {
            let batch: Vec<Value> = versions.by_ref().take(BATCH_SIZE).collect();
            if batch.is_empty() {
                return Ok(Some(ingested));
            }
            let mut claimed: Vec<Came> = batch.iter().filter_map(Came::read).collect();
            let (done, reply) = oneshot::channel();
            let next = TaskMessage::Versions {
                versions: batch,
                ids: claimed.iter().map(|claimed| claimed.id).collect(),
                done,
            };
            if self.to_space.send(next).await.is_err() {
                return Ok(None);
            }
            let Ok(refused) = reply.await else {
                return Ok(None);
            };
            claimed.retain(|claimed| !refused.contains(&claimed.id));
            self.look_up(&claimed, &mut ingested).await?;
        }
    }

    /// Says that the space's access history is back.
    pub(super) async fn report_access_restored(&self) {
        // Where the space's task ends, the next version says so.
        let _ = self.to_space.send(TaskMessage::AccessRestored).await;
    }

    /// Looks up versions of a segment, by the ids they claim.
    async fn look_up(
        &self,
        claimed: &[Came],
        ingested: &mut IngestOutcome,
    ) -> Result<(), StoreError> {
        let wanted = Wanted {
            versions: claimed.iter().map(|claimed| claimed.id).collect(),
            ..Wanted::default()
        };
        let found = self.shared.store.read(&self.space, &wanted).await?;
        for claimed in claimed {
            let Some(row) = found.versions.get(&claimed.id) else {
                ingested.missing.push(claimed.id);
                continue;
            };
            if claimed.is_whole || row.deleted || !row.whole {
                ingested.stored.push(claimed.id);
            }
            match (claimed.is_whole, row.whole) {
                (true, false) => ingested.dropped.push(claimed.id),
                (false, false) => ingested.stubs.push(claimed.id),
                (_, true) => {}
            }
        }
        Ok(())
    }

    /// Notes a segment whose versions are all held. What a peer brought the body of since they were
    /// looked up is written anew: the segment hasn't that.
    pub(super) async fn record_segment(
        &self,
        segment: &ListedSegment,
        ingested: IngestOutcome,
    ) -> Result<(), StoreError> {
        let Feed {
            shared,
            space,
            lease,
            ..
        } = self;
        let row = SegmentRow {
            writer: segment.writer,
            counter: segment.name.counter,
            name: segment.name.to_string(),
            bytes: segment.bytes,
            versions: ingested.stored,
        };
        shared.store.record_segment(lease, space, &row).await?;
        if ingested.stubs.is_empty() {
            return Ok(());
        }
        let wanted = Wanted {
            versions: ingested.stubs,
            ..Wanted::default()
        };
        let found = shared.store.read(space, &wanted).await?;
        let filled = found.versions.iter().filter(|(_, row)| row.whole);
        let filled: Vec<ContentId> = filled.map(|(id, _)| *id).collect();
        if !filled.is_empty() {
            shared.store.segment_again(lease, space, &filled).await?;
            shared.queues.flush.committed(*space, 0);
        }
        Ok(())
    }
}
