//! Feeds versions from the bucket to a space's engine.
//!
//! A subtask sends one batch at a time, so peers' versions wait for at most one batch. It first
//! restores the space, if necessary, and then periodically pulls other writers' segments.

use std::collections::HashSet;
use std::sync::Arc;

use bucket::{ListedSegment, SegmentEntry};
use engine::rows::RowQuery;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use store::{Lease, SegmentRow, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use super::pull::pull;
use super::restore::{RestoreScope, restore};
use crate::shared::Shared;

/// Versions per batch.
const BATCH_SIZE: usize = 1_000;

/// The delay before a failed restore resumes, if the space is still open.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Progress reported to the space's task.
#[derive(Debug)]
pub(super) enum BucketEvent {
    /// A batch to ingest. Call [`BucketReader::batch_ingested`] afterwards.
    Versions(Vec<Value>),
    /// The access history is complete, so peers can be admitted.
    AccessRestored,
    Restored,
    RestoreFailed,
}

/// Schedules a space's restore and pulls.
pub(super) struct BucketReader {
    /// The scope at which the restore resumes; `None` if no restore is needed.
    unrestored: Option<RestoreScope>,
    /// `None` if the host is the bucket's only writer.
    pull_interval: Option<Duration>,
    /// When the next subtask starts.
    due: Instant,
    task: Option<ReaderTask>,
    /// The ids of the batch being ingested, and its reply channel.
    pending_batch: Option<(Vec<ContentId>, oneshot::Sender<HashSet<ContentId>>)>,
}

struct ReaderTask {
    /// One task, which returns whether it succeeded and is aborted on drop. It is spawned so that
    /// its transactions never wait for the space to poll it.
    running: JoinSet<bool>,
    messages: mpsc::Receiver<TaskMessage>,
}

enum TaskMessage {
    Versions {
        versions: Vec<Value>,
        ids: Vec<ContentId>,
        /// Receives the ids of the refused versions.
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

    pub(super) fn needs_restore(&self) -> bool {
        self.unrestored.is_some()
    }

    /// Skips the retry delay of a failed restore.
    pub(super) fn retry_now(&mut self) {
        if self.needs_restore() {
            self.due = Instant::now();
        }
    }

    /// Cancel-safe.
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
                    let succeeded = matches!(ended, Some(Ok(true)));
                    match (self.unrestored, succeeded) {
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

    /// Resumes the subtask once each version of the batch is stored, waiting, dropped or refused.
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

/// The subtask's handle to its space.
pub(super) struct Feed {
    pub(super) shared: Arc<Shared>,
    pub(super) space: ContentId,
    pub(super) lease: Lease,
    to_space: mpsc::Sender<TaskMessage>,
}

/// The stored state of a segment's versions after ingestion.
#[derive(Debug, Default)]
pub(super) struct IngestOutcome {
    /// Stored, and the segment's copy is a sufficient backup.
    pub(super) stored: Vec<ContentId>,
    /// Whole in the segment, but stored as a stub.
    pub(super) dropped: Vec<ContentId>,
    /// A stub in both the segment and the store.
    pub(super) stubs: Vec<ContentId>,
    pub(super) missing: Vec<ContentId>,
}

impl Feed {
    /// Ingests versions and returns their stored state, or `None` if the space's task has ended.
    /// Refused copies are omitted: the store may have a genuine version with the same id, which
    /// this segment does not back up.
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
            let mut claimed: Vec<SegmentEntry> =
                batch.iter().filter_map(SegmentEntry::from_json).collect();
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

    pub(super) async fn report_access_restored(&self) {
        // If the space's task has ended, the next batch detects it.
        let _ = self.to_space.send(TaskMessage::AccessRestored).await;
    }

    /// Looks up versions of a segment, by the ids they claim.
    async fn look_up(
        &self,
        claimed: &[SegmentEntry],
        ingested: &mut IngestOutcome,
    ) -> Result<(), StoreError> {
        let query = RowQuery {
            versions: claimed.iter().map(|claimed| claimed.id).collect(),
            ..RowQuery::default()
        };
        let rows = self.shared.store.read(&self.space, &query).await?;
        for claimed in claimed {
            let Some(row) = rows.versions.get(&claimed.id) else {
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

    /// Records a fully ingested segment. Stubs that a peer has filled in since the lookup are
    /// flushed again, because the segment lacks their bodies.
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
        let query = RowQuery {
            versions: ingested.stubs,
            ..RowQuery::default()
        };
        let rows = shared.store.read(space, &query).await?;
        let filled = rows.versions.iter().filter(|(_, row)| row.whole);
        let filled: Vec<ContentId> = filled.map(|(id, _)| *id).collect();
        if !filled.is_empty() {
            shared
                .store
                .requeue_for_flush(lease, space, &filled)
                .await?;
            shared.queues.flush.record_commit(*space, 0);
        }
        Ok(())
    }
}
