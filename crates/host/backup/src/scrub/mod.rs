//! Scrubbing: compares the store with the bucket, and checks each of them.
//!
//! One algorithm serves spaces of every size. A *step* checks a bounded part of a space, and a
//! *slice* is as many steps as a byte budget allows. A *pass* takes the steps of [`ScrubPosition`]
//! in order. Concurrent writes are allowed: a step that finds something is repeated, and only what
//! both attempts found is reported.
//!
//! A *full* pass reads everything. An *incremental* pass reads only the objects that `survey` has
//! found to be new, replaced or missing. If it finds anything, a full pass follows.
//!
//! Only `repair` writes anything. `cursor` decides when a scrub needs another pass.

mod changes;
pub(crate) mod checker;
mod cursor;
mod files;
mod findings;
pub(crate) mod metadata;
mod repair;
mod report;
mod resources;
mod segments;
mod survey;
mod versions;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{KeptSpace, Store, StoreError};
use tokio::time::{Duration, Instant};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::{HostBucket, ReadAttempts, failed_object};
use crate::keys::WriterId;
use changes::Changes;
use checker::VersionChecker;

pub use cursor::{ScrubCursor, ScrubResult};
pub use findings::{Difference, Findings};
pub use repair::{Repair, RepairOutcome};
pub use report::{
    FileFault, Inconsistency, InconsistencyKind, RepairSource, ScrubReport, SegmentFault,
};
pub use resources::ScrubResources;
pub use survey::{CompletedChecks, Survey, survey_space};

/// The number of bytes that a scrub's rate limit charges for one request or one signature check;
/// see [`ScrubThrottle::bytes_per_second`].
const REQUEST_BYTES: u64 = 64 << 10;

/// A position in a scrub's pass over a space, which says what the next step checks. A pass goes
/// through the variants in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubPosition {
    /// Checks the space's row, its counters, its metadata backup and its store writers.
    #[default]
    Metadata,
    /// Checks the versions and sums of one collection. The first field is a collection number: the
    /// step takes the first collection with at least that number. The second field is the timestamp
    /// and id at which the first run to check starts, or `None` to start at the beginning of the
    /// collection.
    Versions(i64, Option<(u64, [u8; 32])>),
    /// Looks for versions that the space lacks, but that exist in its quarantined rows or in
    /// segments that the database does not record.
    Unrestored,
    /// Checks that the database either lists each version in a segment or has queued it for a
    /// flush. The check starts after this version id, or at the first version for `None`.
    Coverage(Option<[u8; 32]>),
    /// Checks the first recorded segment at or after this store writer and counter.
    Segments(WriterId, u64),
    /// Checks a batch of files after this file id, or the space's first batch for `None`.
    Files(Option<[u8; 32]>),
    /// Looks for files that are in the bucket but not recorded as stored in the database.
    UnrecordedFiles,
}

impl ScrubPosition {
    /// Whether the step validates database rows. Such a step can also run while the space is being
    /// restored.
    fn checks_rows(self) -> bool {
        matches!(self, Self::Metadata | Self::Versions(..))
    }

    /// Returns the first position of the next variant, or `None` at the end of a pass.
    fn next_phase(self) -> Option<ScrubPosition> {
        Some(match self {
            Self::Metadata => Self::Versions(0, None),
            Self::Versions(..) => Self::Unrestored,
            Self::Unrestored => Self::Coverage(None),
            Self::Coverage(_) => Self::Segments([0; 16], 0),
            Self::Segments(..) => Self::Files(None),
            Self::Files(_) => Self::UnrecordedFiles,
            Self::UnrecordedFiles => return None,
        })
    }
}

/// Limits the resources that a scrub uses.
#[derive(Clone, Copy, Debug)]
pub struct ScrubThrottle {
    /// The number of validation threads. At least one is used.
    pub threads: usize,
    /// The rate limit for reads. Each request and each signature check counts as an additional 64
    /// KiB.
    pub bytes_per_second: u64,
    /// The amount of work that one call of `Scrubber::slice` may do, in bytes as counted for
    /// `bytes_per_second`. The call returns after the check that uses up this budget.
    pub slice_bytes: u64,
}

impl ScrubThrottle {
    /// Returns a throttle that uses all cores and never sleeps. With it, one call of
    /// `Scrubber::slice` checks about 60,000 versions.
    pub fn unlimited() -> ScrubThrottle {
        ScrubThrottle {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            bytes_per_second: u64::MAX,
            slice_bytes: 4 << 30,
        }
    }
}

/// Runs one slice of a space's scrub, that is, as many checks as the throttle's byte budget allows.
pub struct Scrubber<'a> {
    store: &'a Store,
    bucket: &'a HostBucket,
    space: &'a ContentId,
    throttle: ScrubThrottle,
    resources: Arc<ScrubResources>,
    started_at: Instant,
    /// The work done so far: the bytes read, plus a fixed charge for each request and signature
    /// check. See [`ScrubThrottle::bytes_per_second`].
    cost: AtomicU64,
    /// Validates versions. It is loaded on first use, because loading replays the access history.
    checker: Option<Arc<VersionChecker>>,
    checked: CompletedChecks,
    /// What the pass reads, if it is incremental.
    changes: Option<Changes>,
    /// The findings of the current step.
    report: ScrubReport,
}

impl<'a> Scrubber<'a> {
    /// Creates a scrubber for one slice (a bounded part) of the scrub of `space`. Reads nothing
    /// yet.
    pub fn new(
        store: &'a Store,
        bucket: &'a HostBucket,
        space: &'a ContentId,
        throttle: ScrubThrottle,
    ) -> Scrubber<'a> {
        Scrubber {
            store,
            bucket,
            space,
            throttle,
            resources: ScrubResources::new(throttle.threads),
            started_at: Instant::now(),
            cost: AtomicU64::new(0),
            checker: None,
            checked: CompletedChecks::default(),
            changes: None,
            report: ScrubReport::default(),
        }
    }

    /// Makes the scrubber skip the checks in `checked`, which come from [`survey_space`].
    pub fn after_survey(self, checked: CompletedChecks) -> Scrubber<'a> {
        Scrubber { checked, ..self }
    }

    /// Makes the scrubber share `resources` with the scrubbers of other spaces. Each scrubber keeps
    /// its own rate limit.
    pub fn sharing(self, resources: &Arc<ScrubResources>) -> Scrubber<'a> {
        let resources = Arc::clone(resources);
        Scrubber { resources, ..self }
    }

    /// Scrubs from `position` until the budget of [`ScrubThrottle::slice_bytes`] is used up.
    /// [`ScrubReport::next`] says where to continue. Returns `None` if the space is not hosted,
    /// suspended or retained.
    ///
    /// # Errors
    /// The store or the bucket as a whole failed.
    pub fn slice(
        mut self,
        position: ScrubPosition,
    ) -> BoxFuture<'a, Result<Option<ScrubReport>, BackupError>> {
        Box::pin(async move {
            let mut total = ScrubReport {
                next: Some(position),
                ..ScrubReport::default()
            };
            if self.checked.unchanged_data {
                self.changes = Some(Changes::load(self.store, self.bucket, self.space).await?);
            }

            // A large space keeps its turn for the whole slice, because the slice caches the
            // space's access history.
            let resources = Arc::clone(&self.resources);
            let mut turn = None;
            while let Some(position) = total.next
                && *self.cost.get_mut() < self.throttle.slice_bytes.max(1)
            {
                let Some(row) = self.store.kept_space(self.space).await? else {
                    return Ok(None);
                };
                if row.needs_restore {
                    total.is_restore_pending = true;
                    total.next = None;
                } else {
                    if turn.is_none() {
                        turn = resources.admit_space(&row).await;
                    }
                    let position = self
                        .changes
                        .as_ref()
                        .map_or(position, |changes| changes.next_position(position));
                    total.append(self.confirmed_step(position, &row).await?);
                }
            }
            Ok(Some(total))
        })
    }

    /// Validates the space's database rows, and stops at the first step that finds damage in them.
    /// Problems in the bucket are not reported.
    ///
    /// # Errors
    /// The store or the bucket as a whole failed.
    pub async fn find_damaged_rows(mut self) -> Result<ScrubReport, BackupError> {
        let mut report = ScrubReport {
            next: Some(ScrubPosition::default()),
            ..ScrubReport::default()
        };
        while report.inconsistencies.is_empty()
            && let Some(position) = report.next.filter(|next| next.checks_rows())
            && let Some(row) = self.store.kept_space(self.space).await?
        {
            report = self.confirmed_step(position, &row).await?;
            report.remove(|kind| !kind.is_row_damage() && *kind != InconsistencyKind::Constitution);
        }
        Ok(report)
    }

    /// Runs the check at `position`. If it finds anything, runs it again and keeps only the
    /// findings that occurred both times, because a concurrent write can look like an
    /// inconsistency.
    async fn confirmed_step(
        &mut self,
        position: ScrubPosition,
        row: &KeptSpace,
    ) -> Result<ScrubReport, BackupError> {
        let mut report = self.step(position, row).await?;
        let is_in_doubt = report.kinds().any(|kind| !kind.is_failed_read());
        if is_in_doubt || !report.orphaned_files.is_empty() {
            // Discard the version checker, so that the second attempt reloads the access history. A
            // finding may be due to an access change that was committed after the history was
            // loaded.
            self.checker = None;
            let again = match self.store.kept_space(self.space).await? {
                Some(now) if now.needs_restore == row.needs_restore => {
                    self.step(position, &now).await?
                }
                _ => ScrubReport::default(),
            };
            let confirmed: HashSet<_> = again.kinds().collect();
            report.remove(|kind| kind.is_failed_read() || !confirmed.contains(kind));
            // A failed read needs no confirmation, and may have kept a finding from recurring.
            for kind in again.kinds().filter(|kind| kind.is_failed_read()) {
                report.add(kind.clone(), RepairSource::Unrepairable);
            }
            let confirmed: HashSet<_> = again.orphaned_files.iter().collect();
            report
                .orphaned_files
                .retain(|file| confirmed.contains(file));
            // A new file can push others out of the second attempt's batch. Do not skip those.
            if let (Some(ScrubPosition::Files(first)), Some(ScrubPosition::Files(second))) =
                (report.next, again.next)
            {
                report.next = Some(ScrubPosition::Files(first.min(second)));
            }
        }
        Ok(report)
    }

    async fn step(
        &mut self,
        position: ScrubPosition,
        row: &KeptSpace,
    ) -> Result<ScrubReport, BackupError> {
        let mut attempts = ReadAttempts::new(self.bucket);
        let next = loop {
            match Box::pin(self.check(position, row)).await {
                Err(BackupError::Store(StoreError::NotHosted)) => break None,
                // Rows that cannot be decoded must not keep the other steps from running.
                Err(BackupError::Store(StoreError::Corrupt(_))) => {
                    self.report
                        .add(InconsistencyKind::Totals, RepairSource::Bucket);
                    break None;
                }
                Err(BackupError::Bucket(error)) => {
                    let retry = Box::pin(attempts.retry_after(error)).await;
                    if self.report_failure(retry)?.is_none() {
                        break self.position_after_failure(position).await?;
                    }
                    self.report = ScrubReport::default();
                }
                next => break next?,
            }
        };
        self.report.next = next.or(position.next_phase());
        Ok(std::mem::take(&mut self.report))
    }

    /// Returns the result of a read, or `None` after it has reported that the object fails.
    ///
    /// # Errors
    /// The bucket as a whole failed.
    fn report_failure<T>(
        &mut self,
        read: Result<T, BucketError>,
    ) -> Result<Option<T>, BucketError> {
        let Err(BucketError::ObjectFailed(failure)) = &read else {
            return read.map(Some);
        };
        let object = failed_object(failure);
        let kind = InconsistencyKind::FailedRead { object };
        self.report.add(kind, RepairSource::Unrepairable);
        Ok(None)
    }

    /// Returns where the phase continues after an object has failed the check at `position`. Only
    /// the segments have a check each. A failing file does not fail the check of its batch.
    async fn position_after_failure(
        &self,
        position: ScrubPosition,
    ) -> Result<Option<ScrubPosition>, StoreError> {
        let ScrubPosition::Segments(writer, counter) = position else {
            return Ok(None);
        };
        let failed = self.store.next_segment(self.space, (writer, counter));
        Ok(failed
            .await?
            .map(|row| ScrubPosition::Segments(row.writer, row.counter + 1)))
    }

    /// Runs the check at `position`. Returns the next position within the same phase (variant), or
    /// `None` if the phase is complete.
    async fn check(
        &mut self,
        position: ScrubPosition,
        row: &KeptSpace,
    ) -> Result<Option<ScrubPosition>, BackupError> {
        match position {
            ScrubPosition::Metadata => self.check_metadata(row).await.map(|()| None),
            ScrubPosition::Versions(collection, from) => {
                self.check_versions(row, collection, from).await
            }
            ScrubPosition::Unrestored => self.check_unrestored(row).await.map(|()| None),
            ScrubPosition::Coverage(after) => self.check_coverage(after).await,
            ScrubPosition::Segments(writer, counter) => self.check_segment((writer, counter)).await,
            ScrubPosition::Files(after) => self.check_next_files(after).await,
            ScrubPosition::UnrecordedFiles if self.checked.files => Ok(None),
            ScrubPosition::UnrecordedFiles => {
                self.check_unrecorded_files(row, None).await.map(|()| None)
            }
        }
    }

    /// Adds `bytes` and one request to the slice's cost, and sleeps as long as the rate limit
    /// requires.
    async fn pace(&self, bytes: u64) {
        let added = bytes + REQUEST_BYTES;
        let cost = self.cost.fetch_add(added, Ordering::Relaxed) + added;
        let seconds = cost as f64 / self.throttle.bytes_per_second.max(1) as f64;
        let due = self.started_at + Duration::from_secs_f64(seconds);
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
    }
}

/// Scrubs a whole space in one call, without a rate limit, and collects all findings in memory. The
/// result and the errors are those of [`Scrubber::slice`].
pub async fn scrub_space(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
) -> Result<Option<ScrubReport>, BackupError> {
    let throttle = ScrubThrottle {
        slice_bytes: u64::MAX,
        ..ScrubThrottle::unlimited()
    };
    Scrubber::new(store, bucket, space, throttle)
        .slice(ScrubPosition::default())
        .await
}
