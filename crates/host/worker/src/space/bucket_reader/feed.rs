//! Passes a segment's versions to the space's task, and then checks which of them were stored. This
//! code runs in the separate task that restores the space or pulls its segments.

use std::collections::HashSet;
use std::sync::Arc;

use backup::{HostBucket, ListedSegment, SegmentEntry};
use jobs::Queue;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use prometheus::{IntCounter, IntCounterVec};
use rows::RowQuery;
use store::{Lease, SegmentRow, Store, StoreError};
use tokio::sync::{mpsc, oneshot};

use crate::flush_queue::FlushQueue;
use crate::metrics::WorkerMetrics;
use crate::scheduling::CpuPool;

/// The most versions that are sent to the space's task at once.
const BATCH_SIZE: usize = 1_000;

/// The dependencies of restores and pulls.
pub(crate) struct BucketSource {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) pool: Arc<CpuPool>,
    pub(super) flush_queue: Arc<FlushQueue>,
    /// The queue of the job that copies other writers' files.
    pub(super) file_copies: Queue<ContentId>,
    /// The scrub job's queue. A scrub may be waiting to check the result of a restore.
    pub(super) scrubs: Queue<ContentId>,
    pub(super) segments_lost: IntCounter,
    pub(super) segments_pulled: IntCounterVec,
}

impl BucketSource {
    pub(crate) fn new(
        store: Arc<Store>,
        bucket: HostBucket,
        pool: Arc<CpuPool>,
        flush_queue: Arc<FlushQueue>,
        file_copies: Queue<ContentId>,
        scrubs: Queue<ContentId>,
        metrics: &WorkerMetrics,
    ) -> BucketSource {
        BucketSource {
            store,
            bucket: bucket.for_bulk_jobs(),
            pool,
            flush_queue,
            file_copies,
            scrubs,
            segments_lost: metrics.segments_lost.clone(),
            segments_pulled: metrics.segments_pulled.clone(),
        }
    }
}

/// A message from the bucket reader's subtask to the space's task.
pub(super) enum TaskMessage {
    Versions {
        versions: Vec<Value>,
        ids: Vec<ContentId>,
        /// Receives the ids of the refused versions.
        done: oneshot::Sender<HashSet<ContentId>>,
    },
    AccessRestored,
    VersionsRestored,
}

/// The handle through which a restore or a pull feeds versions to the space's task.
pub(super) struct SegmentFeed {
    pub(super) source: Arc<BucketSource>,
    pub(super) space: ContentId,
    pub(super) lease: Lease,
    to_space: mpsc::Sender<TaskMessage>,
}

/// Groups the ids of a segment's versions by what the store holds for them after the segment was
/// ingested.
#[derive(Debug, Default)]
pub(super) struct IngestOutcome {
    /// The versions that are in the store and that the segment backs up. If the store has a
    /// version's body but the segment has only its stub, the segment is not a full backup of that
    /// version, so the version is left out. A version that deletes a record is included even in
    /// that case.
    pub(super) stored: Vec<ContentId>,
    /// The versions that have a body in the segment, but are stored as stubs.
    pub(super) dropped: Vec<ContentId>,
    /// The versions that are stubs both in the segment and in the store.
    pub(super) stubs: Vec<ContentId>,
    pub(super) missing: Vec<ContentId>,
}

impl SegmentFeed {
    pub(super) fn new(
        source: Arc<BucketSource>,
        space: ContentId,
        lease: Lease,
    ) -> (SegmentFeed, mpsc::Receiver<TaskMessage>) {
        let (to_space, messages) = mpsc::channel(1);
        let feed = SegmentFeed {
            source,
            space,
            lease,
            to_space,
        };
        (feed, messages)
    }

    /// Sends `versions` to the space's task for ingestion, and returns what the store then holds
    /// for each of them. Returns `None` if the space's task has ended.
    ///
    /// Refused versions are left out of the result. The store may have a genuine version with the
    /// same id, and the refused copy must not count as a backup of that version.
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
        // Sending fails only if the space's task has ended. Ignore that here, because the restore
        // gets the same failure when it sends its next batch, and stops then.
        let _ = self.to_space.send(TaskMessage::AccessRestored).await;
    }

    pub(super) async fn report_versions_restored(&self) {
        let _ = self.to_space.send(TaskMessage::VersionsRestored).await;
    }

    /// Reads the stored rows for the ids that a segment's entries claim, and adds each entry to the
    /// matching lists of `ingested`.
    async fn look_up(
        &self,
        claimed: &[SegmentEntry],
        ingested: &mut IngestOutcome,
    ) -> Result<(), StoreError> {
        let query = RowQuery {
            versions: claimed.iter().map(|claimed| claimed.id).collect(),
            ..RowQuery::default()
        };
        let rows = self.source.store.read(&self.space, &query).await?;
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

    /// Records a fully ingested segment in the database. A version may be a stub in the segment,
    /// and a peer may have sent its body since `ingested` was computed. Such a version is queued to
    /// be flushed again, because the segment lacks its body.
    pub(super) async fn record_segment(
        &self,
        segment: &ListedSegment,
        ingested: IngestOutcome,
    ) -> Result<(), StoreError> {
        let SegmentFeed {
            source,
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
        source.store.record_segment(lease, space, &row).await?;
        if ingested.stubs.is_empty() {
            return Ok(());
        }
        let query = RowQuery {
            versions: ingested.stubs,
            ..RowQuery::default()
        };
        let rows = source.store.read(space, &query).await?;
        let filled = rows.versions.iter().filter(|(_, row)| row.whole);
        let filled: Vec<ContentId> = filled.map(|(id, _)| *id).collect();
        if !filled.is_empty() {
            source
                .store
                .requeue_for_flush(lease, space, &filled)
                .await?;
            source.flush_queue.record_commit(*space, 0);
        }
        Ok(())
    }
}

/// Sorts segments approximately in the order in which they were written, so that a version's
/// dependencies usually come before it.
pub(super) fn sort_by_write_time(segments: &mut [ListedSegment]) {
    segments.sort_by_key(|segment| (segment.modified_at, segment.writer, segment.name.counter));
}
