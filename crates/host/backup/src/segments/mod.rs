//! Segments, the immutable objects that back up a space's versions (05 §16.3, §16.4).
//!
//! A flush writes new segments, and compaction rewrites them. This file has the
//! operations on single segments.

mod budget;
pub(crate) mod compact;
mod entry;
mod flush;
mod flush_policy;
mod segmenter;
mod unrecorded;

use bytes::Bytes;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::segment::SegmentName;
use store::SegmentKey;

use crate::error::BucketError;
use crate::host_bucket::{DeletionKind, HostBucket, MAX_OBJECT_BYTES, ReadOutcome};
use crate::keys::{self, WriterId};

pub use budget::SegmentBudget;
pub use compact::{Compaction, CompactionStats};
pub use entry::SegmentEntry;
pub use flush::{FlushStats, PendingSegment, flush_space};
pub use flush_policy::{FlushBacklog, FlushPolicy};
pub use minca_record::segment::parse_segment;
pub(crate) use segmenter::{PackedSegment, Segmenter, encode_version};
pub(crate) use unrecorded::unrecorded_segments_within;
pub use unrecorded::{UnrecordedSegments, unrecorded_segments};

/// The size limit of a segment, in bytes. A larger object counts as corrupt and is not read into
/// memory.
pub const MAX_SEGMENT_BYTES: u64 = MAX_OBJECT_BYTES;

/// Versions per store query.
const READ_BATCH_SIZE: usize = 1_000;

/// A segment found in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSegment {
    /// The store writer that wrote the segment.
    pub writer: WriterId,
    /// The object name, which includes the counter.
    pub name: SegmentName,
    /// Size in bytes.
    pub bytes: u64,
    /// The modification time in Unix seconds, as reported by the bucket. Use it only to choose the
    /// order in which segments are read.
    pub modified_at: i64,
}

impl From<&ListedSegment> for SegmentKey {
    fn from(segment: &ListedSegment) -> SegmentKey {
        SegmentKey {
            writer: segment.writer,
            counter: segment.name.counter,
            name: segment.name.to_string(),
        }
    }
}

impl HostBucket {
    /// Writes a segment under its store writer's prefix and returns its name. The name depends only
    /// on the counter and the content, so the write is idempotent (05 §16.3).
    pub async fn put_segment(
        &self,
        space: &ContentId,
        writer: &WriterId,
        counter: u64,
        bytes: impl Into<Bytes>,
    ) -> Result<SegmentName, BucketError> {
        let bytes = bytes.into();
        let name = SegmentName::new(counter, &bytes);
        self.checkpoint().await?;
        self.put_hedged(&keys::segment(space, writer, &name.to_string()), bytes)
            .await?;
        Ok(name)
    }

    /// Reads a segment. Fails with [`BucketError::CorruptSegment`] if the content does not match
    /// the hash in the name, even after retries (05 §16.4).
    pub async fn get_segment(
        &self,
        space: &ContentId,
        writer: &WriterId,
        name: &SegmentName,
    ) -> Result<Bytes, BucketError> {
        let key = keys::segment(space, writer, &name.to_string());
        let verify = |bytes: Bytes| name.matches(&bytes).then_some(bytes);
        match self
            .objects()
            .get_parsed(&key, MAX_SEGMENT_BYTES, verify)
            .await?
        {
            ReadOutcome::Valid(bytes) => Ok(bytes),
            ReadOutcome::Missing => Err(BucketError::NotFound),
            ReadOutcome::Corrupt => Err(BucketError::CorruptSegment),
        }
    }

    /// Lists a space's segments, sorted by writer and name. Ignores other objects.
    pub async fn list_segments(
        &self,
        space: &ContentId,
    ) -> Result<Vec<ListedSegment>, BucketError> {
        let segments = self
            .objects()
            .list_parsed(&keys::space(space), |key, object| {
                let (writer, name) = key.split_once('/')?;
                Some(ListedSegment {
                    writer: hex::decode_exact(writer)?,
                    name: SegmentName::parse(name)?,
                    bytes: object.size,
                    modified_at: object.last_modified.timestamp(),
                })
            });
        let mut segments: Vec<ListedSegment> = segments.try_collect().await?;
        segments.sort_by_key(|segment| (segment.writer, segment.name.to_string()));
        Ok(segments)
    }

    /// Deletes segments, ignoring missing ones.
    pub async fn delete_segments(
        &self,
        space: &ContentId,
        segments: &[SegmentKey],
    ) -> Result<(), BucketError> {
        let count = segments.len();
        let segments = segments
            .iter()
            .map(|segment| keys::segment(space, &segment.writer, &segment.name));
        self.delete_all(segments, &keys::space(space)).await?;
        self.deletions().record(DeletionKind::Segment, count);
        Ok(())
    }

    /// Reads every segment of a space.
    ///
    /// # Errors
    /// [`BucketError::CorruptSegment`] if one is corrupt or has an unknown format, or any bucket
    /// error.
    pub async fn check_segments(&self, space: &ContentId) -> Result<(), BucketError> {
        for segment in self.list_segments(space).await? {
            let bytes = self
                .get_segment(space, &segment.writer, &segment.name)
                .await?;
            parse_segment(&bytes).ok_or(BucketError::CorruptSegment)?;
        }
        Ok(())
    }
}
