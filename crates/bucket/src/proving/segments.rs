//! Going through the segments that the store knows of.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::SegmentRow;

use super::checking::Checker;
use super::copies::Copies;
use super::difference::{SegmentFault, What};
use super::{Pace, Progress};
use crate::bucket::Bucket;
use crate::error::BucketError;

/// Segments fetched ahead of the one that is looked through.
const AHEAD: usize = 3;

/// A segment at fault, and the versions it is to have.
pub(super) struct AtFault {
    pub(super) what: What,
    pub(super) versions: Vec<ContentId>,
}

/// The bucket's side of a proof.
pub(super) struct Segments<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) space: &'a ContentId,
    pub(super) checker: &'a Arc<Checker>,
    pub(super) copies: Copies,
    pub(super) at_fault: Vec<AtFault>,
}

impl Segments<'_> {
    /// Holds each segment against the store's copies.
    pub(super) async fn go_through(
        &mut self,
        rows: Vec<SegmentRow>,
        pace: Pace,
        progress: &Progress,
    ) -> Result<(), BucketError> {
        let (bucket, space) = (self.bucket, self.space);
        let fetched = rows.into_iter().map(|row| fetch(bucket, space, row));
        let mut fetched = futures::stream::iter(fetched).buffered(AHEAD);
        let mut began = Instant::now();
        while let Some((mut row, bytes)) = fetched.try_next().await? {
            let fault = match bytes {
                Ok(bytes) => self.hold(&mut row, bytes).await?,
                Err(fault) => {
                    self.copies.lost(&row.versions);
                    Some(fault)
                }
            };
            self.at_fault.extend(fault.map(|fault| AtFault {
                what: What::Segment {
                    writer: row.writer,
                    name: row.name,
                    fault,
                },
                versions: row.versions,
            }));
            progress.add_segment();
            pace.rest(began).await;
            began = Instant::now();
        }
        Ok(())
    }

    async fn hold(
        &mut self,
        row: &mut SegmentRow,
        bytes: Bytes,
    ) -> Result<Option<SegmentFault>, BucketError> {
        let is_as_long = bytes.len() as u64 == row.bytes;
        let checker = Arc::clone(self.checker);
        let versions = std::mem::take(&mut row.versions);
        let mut copies = std::mem::take(&mut self.copies);
        let holding = tokio::task::spawn_blocking(move || {
            let space = checker.space;
            let has_all =
                checker.with_vetter(|vetter| copies.hold(&versions, &bytes, space, vetter));
            (copies, versions, has_all)
        });
        let has_all;
        (self.copies, row.versions, has_all) =
            holding.await.map_err(|_| BucketError::BadSegment)?;
        Ok(match has_all {
            false => Some(SegmentFault::Versions),
            true => (!is_as_long).then_some(SegmentFault::Length),
        })
    }
}

/// A segment's bytes, or what is wrong with it.
async fn fetch(
    bucket: &Bucket,
    space: &ContentId,
    row: SegmentRow,
) -> Result<(SegmentRow, Result<Bytes, SegmentFault>), BucketError> {
    let Some(name) = SegmentName::parse(&row.name) else {
        return Ok((row, Err(SegmentFault::Gone)));
    };
    match bucket.get_segment(space, &row.writer, &name).await {
        Ok(bytes) => Ok((row, Ok(bytes))),
        Err(BucketError::NotFound) => Ok((row, Err(SegmentFault::Gone))),
        Err(BucketError::BadSegment) => Ok((row, Err(SegmentFault::Damaged))),
        Err(error) => Err(error),
    }
}
