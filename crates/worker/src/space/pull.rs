//! Taking in what other clients write to the bucket, as in a folder they share, while a space is
//! in use (05 §14.5, §16.4 "Pull").
//!
//! A segment of a store writer that isn't the host's own is read once; its versions go through
//! the engine like a peer's, and on to peers. It is read again later where some of them wait for
//! others. Nothing that another client wrote is ever changed or deleted.

use std::collections::HashSet;

use bucket::{BucketError, FlushError, ListedSegment, forget_missing_segments, own_writers};
use minca_record::segment::read_segment;
use store::SegmentKey;

use super::bucket_reader::Feed;
use super::restore::sort_by_write_time;

/// No larger segment of another's is read: as much as a peer may say in one message.
const MAX_SEGMENT_BYTES: u64 = 16 << 20;

/// Has all taken in that others wrote since the last time. False where some of it could not be.
pub(super) async fn pull(feed: &Feed) -> bool {
    match pull_all(feed).await {
        Ok(()) => true,
        // The store's failures are said elsewhere; and all is tried again later.
        Err(FlushError::Store(_)) => false,
        Err(FlushError::Bucket(error)) => {
            tracing::warn!(%error, "what others wrote of a space could not be read from the bucket");
            false
        }
    }
}

async fn pull_all(feed: &Feed) -> Result<(), FlushError> {
    let Feed { shared, space, .. } = feed;
    // In this order: a store writer of the host's own has its mark before its first segment.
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
        shared.queues.flush.committed(*space, 0);
    }
    // A store writer has one segment under a counter. If not, its first to be read is that one.
    known.retain(|segment| present.contains(segment));
    let mut known: HashSet<_> = known.iter().map(|it| (it.writer, it.counter)).collect();
    sort_by_write_time(&mut listed);
    for segment in &listed {
        if known.contains(&(segment.writer, segment.name.counter)) {
            continue;
        }
        let outcome = pull_segment(feed, segment).await?;
        if outcome == "read" {
            known.insert((segment.writer, segment.name.counter));
        }
        let pulled = shared.metrics.pulled.with_label_values(&[outcome]);
        pulled.inc();
    }
    Ok(())
}

/// Takes a segment in; says how that went.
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
        // Half written or half delivered, or compacted by whoever wrote it.
        Err(BucketError::BadSegment | BucketError::NotFound) => return Ok("damaged"),
        Err(error) => return Err(error.into()),
    };
    let _pulled = shared.queues.flush.pulling(*space);
    let ingested = match feed.ingest(read_segment(&bytes)).await? {
        Some(ingested) if ingested.missing.is_empty() => ingested,
        _ => return Ok("waits"),
    };
    feed.record_segment(segment, ingested).await?;
    Ok("read")
}
