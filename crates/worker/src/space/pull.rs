//! Ingests the segments that other clients write to a shared bucket while a space is open (05
//! §14.5, §16.4 "Pull").
//!
//! Their versions are judged and relayed like a peer's. A segment is read again only if some of its
//! versions were not stored. Other writers' objects are never changed or deleted.

use std::collections::HashSet;

use bucket::{BucketError, FlushError, ListedSegment, forget_missing_segments, own_writers};
use minca_record::segment::segment_versions;
use store::SegmentKey;

use super::bucket_reader::Feed;
use super::restore::sort_by_write_time;

/// Larger segments are skipped. Equals the limit on a peer's message.
const MAX_SEGMENT_BYTES: u64 = 16 << 20;

/// Ingests all new segments of other writers. Returns false after a store or bucket error.
pub(super) async fn pull(feed: &Feed) -> bool {
    match pull_all(feed).await {
        Ok(()) => true,
        // The monitor logs store errors, and the next pull retries.
        Err(FlushError::Store(_)) => false,
        Err(FlushError::Bucket(error)) => {
            tracing::warn!(%error, "other writers' segments could not be pulled from the bucket");
            false
        }
    }
}

async fn pull_all(feed: &Feed) -> Result<(), FlushError> {
    let Feed { shared, space, .. } = feed;
    // List first: the host marks its own store writers before they write a segment.
    let mut listed = shared.bucket.list_segments(space).await?;
    let own = own_writers(&*shared.store, &shared.bucket, space, 0).await?;
    listed.retain(|segment| !own.contains_key(&segment.writer));
    let mut known = shared.store.segment_keys(space).await?;
    known.retain(|segment| !own.contains_key(&segment.writer));
    let present: HashSet<SegmentKey> = listed.iter().map(SegmentKey::from).collect();
    let missing = known.iter().filter(|key| !present.contains(key)).cloned();
    let missing: HashSet<SegmentKey> = missing.collect();
    if !missing.is_empty() {
        forget_missing_segments(&*shared.store, &shared.bucket, &feed.lease, space, missing)
            .await?;
        shared.queues.flush.record_commit(*space, 0);
    }
    // If a writer reused a counter, the first segment read under it wins.
    known.retain(|segment| present.contains(segment));
    let mut known: HashSet<_> = known.iter().map(|key| (key.writer, key.counter)).collect();
    sort_by_write_time(&mut listed);
    for segment in &listed {
        if known.contains(&(segment.writer, segment.name.counter)) {
            continue;
        }
        let outcome = pull_segment(feed, segment).await?;
        if outcome == "ok" {
            known.insert((segment.writer, segment.name.counter));
        }
        let pulled = shared.metrics.segments_pulled.with_label_values(&[outcome]);
        pulled.inc();
    }
    Ok(())
}

/// Ingests a segment and returns the metric's `result` label.
async fn pull_segment(feed: &Feed, segment: &ListedSegment) -> Result<&'static str, FlushError> {
    let Feed { shared, space, .. } = feed;
    if segment.bytes > MAX_SEGMENT_BYTES {
        return Ok("too_large");
    }
    let read = shared
        .bucket
        .get_segment(space, &segment.writer, &segment.name);
    let bytes = match read.await {
        Ok(bytes) => bytes,
        // Partly written or synced, or since compacted by its writer.
        Err(BucketError::CorruptSegment | BucketError::NotFound) => return Ok("damaged"),
        Err(error) => return Err(error.into()),
    };
    let _guard = shared.queues.flush.begin_pull(*space);
    let ingested = match feed.ingest(segment_versions(&bytes)).await? {
        Some(ingested) if ingested.missing.is_empty() => ingested,
        _ => return Ok("deferred"),
    };
    feed.record_segment(segment, ingested).await?;
    Ok("ok")
}
