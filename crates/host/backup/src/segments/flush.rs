//! Flushes versions from the store to the bucket as segments (05 §16.4 "Push").

use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use rows::StoredVersion;
use store::{Lease, SegmentKey, SegmentReplacement, SegmentRow, Store};

use super::segmenter::{PackedSegment, Segmenter};
use crate::error::BackupError;
use crate::host_bucket::HostBucket;
use crate::keys::WriterId;
use crate::metadata::ensure_marked_writer;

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
    /// The sequence number of the oldest version that is still waiting for a flush, if any.
    pub next: Option<u64>,
}

/// Writes one segment of a space's unflushed versions, as the store writer of the lease term. The
/// segment has at most `segment_bytes`, unless it contains a single larger version. Repeat while
/// [`FlushStats::has_more`] is set to flush everything. Damaged rows leave the flush queue, and the
/// next scrub reports them.
///
/// `new_writer_id` is 16 random bytes, used if the term has no store writer yet. `now` is in Unix
/// seconds.
///
/// The segment is recorded in the database only after it is uploaded, so a crash in between loses
/// nothing. The retry writes to the same object name if the versions and the lease term are
/// unchanged. Otherwise it creates a harmless duplicate, which compaction removes.
pub async fn flush_space(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    new_writer_id: WriterId,
    now: u64,
    segment_bytes: usize,
) -> Result<FlushStats, BackupError> {
    let versions = store
        .versions_to_flush(lease, space, segment_bytes, &|| ())
        .await?;
    let pending = PendingSegment::pack(&versions, segment_bytes);
    drop(versions);
    pending
        .write(store, bucket, lease, space, new_writer_id, now)
        .await
}

/// A segment that is packed but not yet uploaded. It splits [`flush_space`] into two calls, so that
/// the caller can account for the segment's memory in between.
pub struct PendingSegment(Option<PackedSegment>);

impl PendingSegment {
    /// Packs as many of a space's unflushed versions as fit in one segment. The rest wait for the
    /// next flush, so that only the last segment of a backlog is small.
    pub fn pack(versions: &[StoredVersion], segment_bytes: usize) -> PendingSegment {
        let mut segmenter = Segmenter::new(segment_bytes);
        let full = versions.iter().find_map(|version| segmenter.push(version));
        PendingSegment(full.or_else(|| segmenter.finish()))
    }

    /// Returns the size of the segment in bytes, or 0 if there was nothing to flush.
    pub fn bytes(&self) -> u64 {
        self.0
            .as_ref()
            .map_or(0, |segment| segment.bytes.len() as u64)
    }

    /// Uploads and records the segment. The arguments are those of [`flush_space`].
    pub async fn write(
        self,
        store: &Store,
        bucket: &HostBucket,
        lease: &Lease,
        space: &ContentId,
        new_writer_id: WriterId,
        now: u64,
    ) -> Result<FlushStats, BackupError> {
        let Some(segment) = self.0 else {
            return Ok(FlushStats::default());
        };
        let writer = ensure_marked_writer(store, bucket, lease, space, new_writer_id, now).await?;
        let counter = writer.last_counter + 1;
        let row = upload_segment(store, bucket, lease, space, writer.id, counter, segment).await?;
        store.record_segment(lease, space, &row).await?;
        let next = store
            .flush_backlog(space)
            .await?
            .map(|backlog| backlog.first);
        Ok(FlushStats {
            segments: 1,
            versions: row.versions.len() as u64,
            bytes: row.bytes,
            has_more: next.is_some(),
            next,
        })
    }
}

/// Uploads a segment and returns the row that the caller must record.
///
/// Before the upload, the segment is queued for deletion in the database, and recording the row
/// later removes it from that queue. The reason is that an upload can create the object and still
/// report a failure, in which case no row is recorded. The queue entry ensures that such an object
/// is deleted, even if a stale listing of the bucket does not show it.
pub(super) async fn upload_segment(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    writer: WriterId,
    counter: u64,
    segment: PackedSegment,
) -> Result<SegmentRow, BackupError> {
    let row = SegmentRow {
        writer,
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
        .put_segment(space, &writer, counter, segment.bytes)
        .await?;
    Ok(row)
}
