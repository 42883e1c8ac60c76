//! Flushes versions from the store to the bucket as segments (05 §16.4 "Push").

use std::collections::BTreeMap;

use engine::rows::StoredVersion;
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::{Lease, SegmentKey, SegmentReplacement, SegmentRow, Store, StoreError, StoreWriter};

use crate::bucket::Bucket;
use crate::error::BucketError;
use crate::keys::WriterId;
use crate::segmenter::{PackedSegment, Segmenter};

/// The result of one flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushStats {
    /// Segments written: 1, or 0 if nothing was pending.
    pub segments: u64,
    /// Versions written.
    pub versions: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Whether versions are still pending, because they did not fit or were committed concurrently.
    pub has_more: bool,
}

/// The failure of an operation that uses both the store and the bucket. Completed writes remain,
/// and a retry continues from there.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// The store failed, or the lease has expired.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// A space and the lease that authorizes writing to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeasedSpace<'a> {
    pub(crate) lease: &'a Lease,
    pub(crate) space: &'a ContentId,
}

/// Writes one segment of a space's unflushed versions, as the store writer of the lease term. The
/// segment has at most `segment_bytes`, unless it contains a single larger version. Repeat while
/// [`FlushStats::has_more`] is set to flush everything.
///
/// `new_writer_id` is 16 random bytes, used if the term has no store writer yet. `now` is in Unix
/// seconds.
///
/// The segment is recorded in the store after it is written, so a crash in between loses nothing.
/// The retry reuses the name if the versions and the term are unchanged. Otherwise it creates a
/// harmless duplicate, which compaction removes.
pub async fn flush_space(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    new_writer_id: [u8; 16],
    now: u64,
    segment_bytes: usize,
) -> Result<FlushStats, FlushError> {
    let versions = store.unflushed_versions(space, segment_bytes).await?;
    if versions.is_empty() {
        store.refresh_flush_state(lease, space).await?;
        return Ok(FlushStats::default());
    }
    let target = LeasedSpace { lease, space };
    let writer = ensure_marked_writer(store, bucket, target, new_writer_id, now).await?;

    let mut stats = FlushStats::default();
    if let Some(segment) = first_segment(&versions, segment_bytes) {
        drop(versions);
        write_and_record(store, bucket, target, &writer, segment, &mut stats).await?;
    }
    stats.has_more = store.flush_backlog(space).await?.is_some();
    Ok(stats)
}

/// Packs as many versions as fit in one segment. The rest wait for the next flush, so that only the
/// last segment of a backlog is small.
fn first_segment(versions: &[StoredVersion], segment_bytes: usize) -> Option<PackedSegment> {
    let mut segmenter = Segmenter::new(segment_bytes);
    for version in versions {
        if let Some(full) = segmenter.push(version) {
            return Some(full);
        }
    }
    segmenter.finish()
}

/// Returns the store writer of the lease term, writing its marker first if necessary.
/// `new_writer_id` and `now` are as in [`flush_space`].
///
/// # Errors
/// [`FlushError`].
pub async fn store_writer(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    new_writer_id: [u8; 16],
    now: u64,
) -> Result<[u8; 16], FlushError> {
    let target = LeasedSpace { lease, space };
    let writer = ensure_marked_writer(store, bucket, target, new_writer_id, now).await?;
    Ok(writer.id)
}

/// Returns the store writer of the lease term, after ensuring that the bucket has its marker.
pub(crate) async fn ensure_marked_writer(
    store: &dyn Store,
    bucket: &Bucket,
    target: LeasedSpace<'_>,
    new_writer_id: [u8; 16],
    now: u64,
) -> Result<StoreWriter, FlushError> {
    let writer = store
        .store_writer(target.lease, target.space, new_writer_id)
        .await?;
    if !writer.announced {
        bucket
            .put_writer_marker(target.space, &writer.id, now)
            .await?;
        store
            .mark_writer_announced(target.lease, target.space, writer.id)
            .await?;
    }
    Ok(writer)
}

/// The host's own store writers of a space: those with a marker in the bucket, plus those recorded
/// in the store whose marker is not listed. Values are the marker times in Unix seconds, or `now`
/// for an unlisted marker.
pub async fn own_writers(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    now: u64,
) -> Result<BTreeMap<WriterId, u64>, FlushError> {
    let mut own = bucket.marked_writers(space).await?;
    for writer in store.store_writers(space).await? {
        own.entry(writer).or_insert(now);
    }
    Ok(own)
}

async fn write_and_record(
    store: &dyn Store,
    bucket: &Bucket,
    target: LeasedSpace<'_>,
    writer: &StoreWriter,
    segment: PackedSegment,
    stats: &mut FlushStats,
) -> Result<(), FlushError> {
    let counter = writer.last_counter + 1;
    let row = upload_segment(store, bucket, target, writer, counter, segment).await?;
    store
        .record_segment(target.lease, target.space, &row)
        .await?;
    stats.segments += 1;
    stats.versions += row.versions.len() as u64;
    stats.bytes += row.bytes;
    Ok(())
}

/// Uploads a segment and returns the row that the caller must record.
///
/// Until then, the segment is queued for deletion in the store. Otherwise it could leak, if the PUT
/// takes effect but reports a failure and listings lag.
pub(crate) async fn upload_segment(
    store: &dyn Store,
    bucket: &Bucket,
    LeasedSpace { lease, space }: LeasedSpace<'_>,
    writer: &StoreWriter,
    counter: u64,
    segment: PackedSegment,
) -> Result<SegmentRow, FlushError> {
    let row = SegmentRow {
        writer: writer.id,
        counter,
        name: SegmentName::new(counter, &segment.bytes).to_string(),
        bytes: segment.bytes.len() as u64,
        versions: segment.versions,
    };
    let pending_deletion = SegmentReplacement {
        old: vec![SegmentKey::from(&row)],
        ..SegmentReplacement::default()
    };
    store
        .replace_segments(lease, space, &pending_deletion)
        .await?;
    bucket
        .put_segment(space, &writer.id, counter, segment.bytes)
        .await?;
    Ok(row)
}
