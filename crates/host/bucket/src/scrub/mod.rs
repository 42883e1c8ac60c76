//! Scrubbing: revalidates every stored version, recomputes the store's sums, and compares the store
//! with the bucket.
//!
//! A scrub scans the store in pages on a configurable number of threads, then reads every segment,
//! then every file chunk. It uses about 100 bytes of memory per version. Only [`repair_space`] and
//! [`repair_files`] write anything.

mod checker;
mod files;
mod progress;
mod repair;
mod report;
mod segment_scan;
mod store_scan;
mod version_index;
mod versions;

use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use store::{SegmentKey, Store};

use crate::client::Bucket;
use crate::error::BackupError;
use crate::segments::unrecorded_segments;

pub use progress::{ScrubProgress, ScrubThrottle};
pub use repair::{RepairReport, repair_files, repair_space};
pub use report::{
    FileFault, Inconsistency, InconsistencyKind, RepairSource, ScrubReport, SegmentFault,
};

/// The context that all phases of a scrub share.
#[derive(Clone, Copy)]
struct Scrubber<'a> {
    store: &'a Store,
    bucket: &'a Bucket,
    space: &'a ContentId,
    throttle: ScrubThrottle,
    progress: &'a ScrubProgress,
}

/// Scrubs a space, including its files. Returns `None` if the space is not hosted.
///
/// Concurrent writes are allowed. If the space changes during a scan, it is scanned again, and only
/// inconsistencies found in every scan are reported. Sums and totals are not reported for a space
/// that changes during every scan.
///
/// # Errors
/// The store or the bucket failed, or the database as a whole is corrupt.
pub fn scrub_space<'a>(
    store: &'a Store,
    bucket: &'a Bucket,
    space: &'a ContentId,
    throttle: ScrubThrottle,
    progress: &'a ScrubProgress,
) -> BoxFuture<'a, Result<Option<ScrubReport>, BackupError>> {
    Box::pin(async move {
        let scrubber = Scrubber {
            store,
            bucket,
            space,
            throttle,
            progress,
        };
        let Some(mut report) = scrubber.scrub_versions().await? else {
            return Ok(None);
        };
        if !report.is_restore_pending {
            scrubber.scrub_files(&mut report).await?;
            scrubber.scrub_unrecorded_segments(&mut report).await?;
        }
        // A missing or unreadable version could reference any file.
        if report.contains(InconsistencyKind::hides_versions) {
            report.orphaned_files.clear();
        }
        Ok(Some(report))
    })
}

/// Like [`scrub_space`], but checks only stored files and unrecorded segments. Uses no memory per
/// version or file.
///
/// # Errors
/// See [`scrub_space`].
pub fn scrub_files_only<'a>(
    store: &'a Store,
    bucket: &'a Bucket,
    space: &'a ContentId,
    throttle: ScrubThrottle,
    progress: &'a ScrubProgress,
) -> BoxFuture<'a, Result<ScrubReport, BackupError>> {
    Box::pin(async move {
        let scrubber = Scrubber {
            store,
            bucket,
            space,
            throttle,
            progress,
        };
        let mut report = ScrubReport::default();
        scrubber.scrub_stored_files(&mut report, |_| ()).await?;
        scrubber.scrub_unrecorded_segments(&mut report).await?;
        Ok(report)
    })
}

impl Scrubber<'_> {
    async fn scrub_unrecorded_segments(self, report: &mut ScrubReport) -> Result<(), BackupError> {
        let unrecorded = unrecorded_segments(self.store, self.bucket, self.space).await?;
        report.redundant_segments = unrecorded.redundant;
        for segment in unrecorded.newer {
            let kind = InconsistencyKind::SegmentNotInStore { segment };
            report.add(kind, RepairSource::Bucket);
        }
        for SegmentKey { writer, name, .. } in unrecorded.unreadable {
            let fault = SegmentFault::Corrupt;
            let kind = InconsistencyKind::Segment {
                writer,
                name,
                fault,
            };
            report.add(kind, RepairSource::Devices);
        }
        Ok(())
    }
}
