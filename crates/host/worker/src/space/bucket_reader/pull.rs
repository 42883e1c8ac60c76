//! Ingests the segments that other clients write to a shared bucket while a space is open (05
//! §14.5, §16.4 "Pull").
//!
//! Their versions are judged and relayed like a peer's. A segment is read again only if some of its
//! versions were not stored. Other writers' objects are never changed or deleted.

use std::collections::HashSet;

use backup::{BackupError, ListedSegment, Writers, forget_missing_segments};
use bucket::BucketError;
use minca_record::segment::segment_versions;
use store::SegmentKey;

use super::feed::{SegmentFeed, sort_by_write_time};

/// The largest segment that is pulled; larger segments are skipped. It equals the size limit of a
/// peer's message.
const MAX_SEGMENT_BYTES: u64 = 16 << 20;

/// The result of pulling one segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PullOutcome {
    Ingested,
    /// Some versions wait for a dependency, so the segment will be read again.
    Deferred,
    Damaged,
    TooLarge,
}

impl PullOutcome {
    fn label(self) -> &'static str {
        match self {
            PullOutcome::Ingested => "ok",
            PullOutcome::Deferred => "deferred",
            PullOutcome::Damaged => "damaged",
            PullOutcome::TooLarge => "too_large",
        }
    }
}

/// Ingests all new segments of other writers. Returns false after a store or bucket error.
pub(super) async fn pull(feed: &SegmentFeed) -> bool {
    match pull_all(feed).await {
        Ok(()) => true,
        // The store monitor has already logged the error, and the next pull tries again.
        Err(BackupError::Store(_)) => false,
        Err(BackupError::Bucket(error)) => {
            tracing::warn!(%error, "other writers' segments could not be pulled from the bucket");
            false
        }
    }
}

async fn pull_all(feed: &SegmentFeed) -> Result<(), BackupError> {
    let SegmentFeed { source, space, .. } = feed;
    // List the segments before reading the writer markers. The host writes a store writer's marker
    // before that writer's first segment. In this order, every listed segment of the host has a
    // marker that is read, so none is mistaken for another writer's segment.
    let mut listed = source.bucket.list_segments(space).await?;
    let writers = Writers::read(&source.store, &source.bucket, space).await?;
    listed.retain(|segment| writers.may_pull(&segment.writer, segment.name.counter));
    let mut known = source.store.segment_keys(space).await?;
    known.retain(|segment| writers.may_pull(&segment.writer, segment.counter));
    let present: HashSet<SegmentKey> = listed.iter().map(SegmentKey::from).collect();
    let missing = known.iter().filter(|key| !present.contains(key)).cloned();
    let missing: HashSet<SegmentKey> = missing.collect();
    if !missing.is_empty() {
        forget_missing_segments(&source.store, &source.bucket, &feed.lease, space, missing).await?;
        source.flush_queue.record_commit(*space, 0);
    }
    // A store writer numbers its segments with a counter. If two of its segments have the same
    // number, keep the one that was ingested first and skip the other.
    known.retain(|segment| present.contains(segment));
    let mut known: HashSet<_> = known.iter().map(|key| (key.writer, key.counter)).collect();
    sort_by_write_time(&mut listed);
    for segment in &listed {
        if known.contains(&(segment.writer, segment.name.counter)) {
            continue;
        }
        let outcome = pull_segment(feed, segment).await?;
        if outcome == PullOutcome::Ingested {
            known.insert((segment.writer, segment.name.counter));
        }
        let pulled = source.segments_pulled.with_label_values(&[outcome.label()]);
        pulled.inc();
    }
    Ok(())
}

async fn pull_segment(
    feed: &SegmentFeed,
    segment: &ListedSegment,
) -> Result<PullOutcome, BackupError> {
    let SegmentFeed { source, space, .. } = feed;
    if segment.bytes > MAX_SEGMENT_BYTES {
        return Ok(PullOutcome::TooLarge);
    }
    let read = source
        .bucket
        .get_segment(space, &segment.writer, &segment.name);
    let bytes = match read.await {
        Ok(bytes) => bytes,
        // The segment is incomplete because it is still being written or copied, or it is gone
        // because its writer has compacted it since the listing.
        Err(BucketError::CorruptSegment | BucketError::NotFound) => {
            return Ok(PullOutcome::Damaged);
        }
        Err(error) => return Err(error.into()),
    };
    let _guard = source.flush_queue.begin_pull(*space);
    let ingested = match feed.ingest(segment_versions(&bytes)).await? {
        Some(ingested) if ingested.missing.is_empty() => ingested,
        _ => return Ok(PullOutcome::Deferred),
    };
    feed.record_segment(segment, ingested).await?;
    Ok(PullOutcome::Ingested)
}
