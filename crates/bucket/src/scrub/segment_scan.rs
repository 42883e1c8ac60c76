//! Scrub phase that compares each recorded segment with the stored versions.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::SegmentRow;

use super::checker::VersionChecker;
use super::inconsistency::{InconsistencyKind, SegmentFault};
use super::version_index::VersionIndex;
use super::{ScrubProgress, ScrubThrottle};
use crate::bucket::Bucket;
use crate::error::BucketError;

const PREFETCH_SEGMENTS: usize = 3;

/// A faulty segment and the versions recorded for it.
pub(super) struct FaultySegment {
    pub(super) kind: InconsistencyKind,
    pub(super) versions: Vec<ContentId>,
}

/// The state of a scan over a space's segments.
pub(super) struct SegmentScan<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) space: &'a ContentId,
    pub(super) checker: &'a Arc<VersionChecker>,
    pub(super) index: VersionIndex,
    pub(super) faulty: Vec<FaultySegment>,
}

impl SegmentScan<'_> {
    /// Compares each segment with the version index.
    pub(super) async fn run(
        &mut self,
        rows: Vec<SegmentRow>,
        throttle: ScrubThrottle,
        progress: &ScrubProgress,
    ) -> Result<(), BucketError> {
        let (bucket, space) = (self.bucket, self.space);
        let fetched = rows.into_iter().map(|row| fetch(bucket, space, row));
        let mut fetched = futures::stream::iter(fetched).buffered(PREFETCH_SEGMENTS);
        let mut started_at = Instant::now();
        while let Some((mut row, bytes)) = fetched.try_next().await? {
            let fault = match bytes {
                Ok(bytes) => self.compare(&mut row, bytes).await?,
                Err(fault) => {
                    self.index.record_unreadable(&row.versions);
                    Some(fault)
                }
            };
            self.faulty.extend(fault.map(|fault| FaultySegment {
                kind: InconsistencyKind::Segment {
                    writer: row.writer,
                    name: row.name,
                    fault,
                },
                versions: row.versions,
            }));
            progress.add_segment();
            throttle.pause(started_at).await;
            started_at = Instant::now();
        }
        Ok(())
    }

    async fn compare(
        &mut self,
        row: &mut SegmentRow,
        bytes: Bytes,
    ) -> Result<Option<SegmentFault>, BucketError> {
        let length_matches = bytes.len() as u64 == row.bytes;
        let checker = Arc::clone(self.checker);
        let versions = std::mem::take(&mut row.versions);
        let mut index = std::mem::take(&mut self.index);
        let comparison = tokio::task::spawn_blocking(move || {
            let space = checker.space;
            let has_all = checker.with_validator(|validator| {
                index.compare_segment(&versions, &bytes, space, validator)
            });
            (index, versions, has_all)
        });
        let has_all;
        (self.index, row.versions, has_all) =
            comparison.await.map_err(|_| BucketError::CorruptSegment)?;
        Ok(match has_all {
            false => Some(SegmentFault::Versions),
            true => (!length_matches).then_some(SegmentFault::Length),
        })
    }
}

/// Reads a segment, returning a fault if it is missing or corrupt.
async fn fetch(
    bucket: &Bucket,
    space: &ContentId,
    row: SegmentRow,
) -> Result<(SegmentRow, Result<Bytes, SegmentFault>), BucketError> {
    let Some(name) = SegmentName::parse(&row.name) else {
        return Ok((row, Err(SegmentFault::Missing)));
    };
    match bucket.get_segment(space, &row.writer, &name).await {
        Ok(bytes) => Ok((row, Ok(bytes))),
        Err(BucketError::NotFound) => Ok((row, Err(SegmentFault::Missing))),
        Err(BucketError::CorruptSegment) => Ok((row, Err(SegmentFault::Corrupt))),
        Err(error) => Err(error),
    }
}
