//! Scrubbing: revalidates every stored version, recomputes the store's sums, and compares the store
//! with the bucket.
//!
//! A scrub scans the store in pages on a configurable number of threads, then reads every segment,
//! then every file chunk. It uses about 100 bytes of memory per version. Only [`repair_space`] and
//! [`repair_files`] write anything.

mod checker;
mod files;
mod inconsistency;
mod repair;
mod segment_scan;
mod store_scan;
mod version_index;

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use engine::Judge;
use engine::rows::StoredVersion;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::version::join;
use store::{SegmentRow, SpaceCounters, Store, StoreError, StoredFile};

use crate::bucket::Bucket;
use crate::error::BucketError;
use crate::flush::FlushError;
use crate::reconciliation::unrecorded_segments;
use checker::VersionChecker;
use files::{scrub_files, scrub_stored_files};
use segment_scan::{FaultySegment, SegmentScan};
use store_scan::StoreScan;
use version_index::VersionIndex;

pub use files::repair_files;
pub use inconsistency::{FileFault, Inconsistency, InconsistencyKind, RepairSource, SegmentFault};
pub use repair::{RepairReport, repair_space};

/// The maximum number of scans of a space that is being written concurrently.
const MAX_SCANS: usize = 3;

/// The result of scrubbing a space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Stored versions checked.
    pub versions: u64,
    /// Recorded segments read.
    pub segments: u64,
    /// Unrecorded segments whose versions are all in the store. Compaction deletes them.
    pub redundant_segments: u64,
    /// Stored files read.
    pub files: u64,
    /// Total size of those files.
    pub file_bytes: u64,
    /// Complete files that the host wrote but no version references, for example because the
    /// version was deleted just before the database was lost. [`repair_files`] queues them for
    /// deletion.
    pub orphaned_files: Vec<StoredFile>,
    /// The problems found.
    pub inconsistencies: Vec<Inconsistency>,
    /// Whether the space was skipped because it is waiting to be restored.
    pub is_restore_pending: bool,
}

impl ScrubReport {
    /// Whether the bucket has versions that the store lacks. The space must be restored before any
    /// other repair, because its rows are stale.
    pub fn needs_restore(&self) -> bool {
        let mut inconsistencies = self.inconsistencies.iter();
        inconsistencies
            .any(|found| matches!(found.kind, InconsistencyKind::SegmentNotInStore { .. }))
    }
}

/// Live counters of a running scrub.
#[derive(Debug, Default)]
pub struct ScrubProgress {
    versions: AtomicU64,
    segments: AtomicU64,
    file_bytes: AtomicU64,
}

impl ScrubProgress {
    /// Versions checked so far.
    pub fn versions(&self) -> u64 {
        self.versions.load(Ordering::Relaxed)
    }

    /// Segments read so far.
    pub fn segments(&self) -> u64 {
        self.segments.load(Ordering::Relaxed)
    }

    /// Bytes of files read so far.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    fn add_file_bytes(&self, bytes: u64) {
        self.file_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn add_version(&self) {
        self.versions.fetch_add(1, Ordering::Relaxed);
    }

    fn add_segment(&self) {
        self.segments.fetch_add(1, Ordering::Relaxed);
    }
}

/// Limits the resources that a scrub uses.
#[derive(Clone, Copy, Debug)]
pub struct ScrubThrottle {
    /// The number of validation threads. At least one is used.
    pub threads: usize,
    /// After each page, the scrub sleeps for this multiple of the time that the page took.
    pub sleep_factor: u32,
}

impl ScrubThrottle {
    /// Uses all cores and never sleeps.
    pub fn unlimited() -> ScrubThrottle {
        ScrubThrottle {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            sleep_factor: 0,
        }
    }

    /// Sleeps in proportion to the time since `started_at`.
    async fn pause(self, started_at: Instant) {
        if self.sleep_factor > 0 {
            tokio::time::sleep(started_at.elapsed() * self.sleep_factor).await;
        }
    }
}

/// Scrubs a space, including its files. Returns `None` if the space is not hosted.
///
/// Concurrent writes are allowed. If the space changes during a scan, it is scanned again, and only
/// inconsistencies found in every scan are reported. Sums and totals are not reported for a space
/// that changes during every scan.
///
/// # Errors
/// The store or the bucket failed, or the database as a whole is corrupt.
pub async fn scrub_space(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
) -> Result<Option<ScrubReport>, FlushError> {
    let scrubbed = scrub_versions(store, bucket, space, throttle, progress).await?;
    let Some(mut report) = scrubbed else {
        return Ok(None);
    };
    if !report.is_restore_pending {
        scrub_files(store, bucket, space, throttle, progress, &mut report).await?;
        check_unrecorded_segments(store, bucket, space, &mut report).await?;
    }
    // A missing or unreadable version could reference any file.
    if report
        .inconsistencies
        .iter()
        .any(|found| found.kind.hides_versions())
    {
        report.orphaned_files.clear();
    }
    Ok(Some(report))
}

async fn check_unrecorded_segments(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    report: &mut ScrubReport,
) -> Result<(), FlushError> {
    let unrecorded = unrecorded_segments(store, bucket, space).await?;
    report.redundant_segments = unrecorded.redundant;
    let newer = unrecorded.newer.into_iter().map(|segment| Inconsistency {
        kind: InconsistencyKind::SegmentNotInStore { segment },
        repair_source: RepairSource::Bucket,
    });
    let unreadable = unrecorded
        .unreadable
        .into_iter()
        .map(|segment| Inconsistency {
            kind: InconsistencyKind::Segment {
                writer: segment.writer,
                name: segment.name,
                fault: SegmentFault::Corrupt,
            },
            repair_source: RepairSource::Devices,
        });
    report.inconsistencies.extend(newer.chain(unreadable));
    Ok(())
}

/// Like [`scrub_space`], but checks only stored files and unrecorded segments. Uses no memory per
/// version or file.
///
/// # Errors
/// See [`scrub_space`].
pub async fn scrub_files_only(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
) -> Result<ScrubReport, FlushError> {
    let mut report = ScrubReport::default();
    scrub_stored_files(
        store,
        bucket,
        space,
        throttle,
        progress,
        &mut report,
        |_| (),
    )
    .await?;
    check_unrecorded_segments(store, bucket, space, &mut report).await?;
    Ok(report)
}

/// Like [`scrub_space`], but skips files.
async fn scrub_versions(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
) -> Result<Option<ScrubReport>, FlushError> {
    let mut earlier: Option<HashSet<InconsistencyKind>> = None;
    for scans_left in (0..MAX_SCANS).rev() {
        let scrubbed = scan_once(store, bucket, space, throttle, progress).await?;
        let Some((mut report, was_modified)) = scrubbed else {
            return Ok(None);
        };
        if !was_modified {
            return Ok(Some(report));
        }
        if let Some(earlier) = &earlier {
            report
                .inconsistencies
                .retain(|found| earlier.contains(&found.kind));
        }
        if report.inconsistencies.is_empty() || scans_left == 0 {
            let is_sum = |kind: &InconsistencyKind| {
                matches!(
                    kind,
                    InconsistencyKind::Sum { .. } | InconsistencyKind::Totals
                )
            };
            report.inconsistencies.retain(|found| !is_sum(&found.kind));
            return Ok(Some(report));
        }
        earlier = Some(
            report
                .inconsistencies
                .into_iter()
                .map(|found| found.kind)
                .collect(),
        );
    }
    Ok(None)
}

/// Scans a space once. Also returns whether it was modified during the scan.
async fn scan_once(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
) -> Result<Option<(ScrubReport, bool)>, FlushError> {
    let Some((tally, rows)) = load_state(store, space).await? else {
        return Ok(None);
    };
    let before = fingerprint(&tally, &rows);
    let Some(opened) = store.open_space(space).await? else {
        return Ok(None);
    };
    let mut report = ScrubReport {
        is_restore_pending: opened.needs_restore,
        ..ScrubReport::default()
    };
    if opened.needs_restore {
        return Ok(Some((report, false)));
    }
    let Some(constitution) = parse_constitution(*space, &opened.constitution) else {
        report.inconsistencies.push(Inconsistency {
            kind: InconsistencyKind::Constitution,
            repair_source: RepairSource::Unrepairable,
        });
        return Ok(Some((report, false)));
    };
    let replayed = tokio::task::spawn_blocking(move || build_checker(constitution, opened.access));
    let checker = Arc::new(replayed.await.map_err(|_| replay_panic_error())?);

    let mut store_scan = StoreScan::new(store, *space, Arc::clone(&checker), throttle, progress);
    store_scan.run(&opened.sums).await?;
    if (store_scan.versions, store_scan.bytes) != (tally.versions, tally.bytes) {
        store_scan.inconsistencies.push(InconsistencyKind::Totals);
    }
    (report.versions, report.segments) = (store_scan.versions, rows.len() as u64);
    let mut kinds = store_scan.inconsistencies;
    match bucket.get_metadata(space).await {
        Ok(_) => {}
        Err(BucketError::NotFound | BucketError::InvalidDocument(_)) => {
            kinds.push(InconsistencyKind::MissingMetadata)
        }
        Err(error) => return Err(error.into()),
    }
    let removed = store.removed_versions(space).await?;
    store_scan.index.exclude_removed(removed);
    let mut segment_scan = SegmentScan {
        bucket,
        space,
        checker: &checker,
        index: store_scan.index,
        faulty: Vec::new(),
    };
    segment_scan.run(rows, throttle, progress).await?;
    let unflushed: HashSet<ContentId> = tally.unflushed.into_iter().collect();
    report.inconsistencies =
        collect_inconsistencies(kinds, segment_scan.faulty, &segment_scan.index, &unflushed);
    let after = load_state(store, space).await?;
    let after = after.map(|(tally, rows)| fingerprint(&tally, &rows));
    Ok(Some((report, after != Some(before))))
}

fn collect_inconsistencies(
    mut kinds: Vec<InconsistencyKind>,
    faulty_segments: Vec<FaultySegment>,
    index: &VersionIndex,
    unflushed: &HashSet<ContentId>,
) -> Vec<Inconsistency> {
    let missing = index.not_in_bucket().filter(|id| !unflushed.contains(id));
    kinds.extend(missing.map(|version| InconsistencyKind::NotInBucket { version }));
    kinds.extend(
        index
            .not_stored()
            .map(|version| InconsistencyKind::NotInStore { version }),
    );
    let segments = faulty_segments.into_iter().map(|segment| Inconsistency {
        // The segment may contain the last remains of a lost version.
        repair_source: match segment.versions.iter().any(|id| index.is_lost(id)) {
            true => RepairSource::Devices,
            false => RepairSource::Store,
        },
        kind: segment.kind,
    });
    let others = kinds.into_iter().map(|kind| Inconsistency {
        repair_source: choose_repair_source(&kind, index),
        kind,
    });
    segments.chain(others).collect()
}

/// Loads a space's recorded totals and segments.
async fn load_state(
    store: &dyn Store,
    space: &ContentId,
) -> Result<Option<(SpaceCounters, Vec<SegmentRow>)>, StoreError> {
    let Some(mut tally) = store.space_counters(space).await? else {
        return Ok(None);
    };
    tally.unflushed.sort_unstable();
    Ok(Some((tally, store.segments(space).await?)))
}

/// A hash that changes with every write to the space or its segments.
fn fingerprint(tally: &SpaceCounters, rows: &[SegmentRow]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (tally.bytes, tally.versions, &tally.unflushed).hash(&mut hasher);
    for row in rows {
        (row.writer, &row.name).hash(&mut hasher);
    }
    hasher.finish()
}

fn choose_repair_source(kind: &InconsistencyKind, index: &VersionIndex) -> RepairSource {
    match kind {
        InconsistencyKind::Corrupt { version, .. } | InconsistencyKind::NotInStore { version } => {
            match index.is_restorable(version) {
                true => RepairSource::Bucket,
                false => RepairSource::Devices,
            }
        }
        InconsistencyKind::NotInBucket { .. }
        | InconsistencyKind::MissingMetadata
        | InconsistencyKind::Segment { .. } => RepairSource::Store,
        InconsistencyKind::Row { .. }
        | InconsistencyKind::Head { .. }
        | InconsistencyKind::Sum { .. }
        | InconsistencyKind::Totals => RepairSource::Bucket,
        InconsistencyKind::FileNotInStore { .. } | InconsistencyKind::SegmentNotInStore { .. } => {
            RepairSource::Bucket
        }
        InconsistencyKind::File { .. } => RepairSource::Devices,
        // The version may depend on history that the store has lost.
        InconsistencyKind::Refused { .. } if index.not_stored().next().is_some() => {
            RepairSource::Bucket
        }
        InconsistencyKind::Constitution | InconsistencyKind::Refused { .. } => {
            RepairSource::Unrepairable
        }
    }
}

/// Builds a checker, replaying the access history only if all of it is valid.
fn build_checker(constitution: Constitution, access: Vec<StoredVersion>) -> VersionChecker {
    let space = constitution.id();
    let checker = VersionChecker::new(space, None);
    let is_valid = |stored: &StoredVersion| {
        let encoded = join(
            &stored.envelope,
            stored.proof.as_deref(),
            stored.body.as_deref(),
        );
        let read = json::from_slice(&encoded, json::MAX_MESSAGE_DEPTH);
        read.is_ok_and(|value| {
            checker
                .with_validator(|validator| validator.validate(value, space))
                .is_ok()
        })
    };
    match access.iter().all(is_valid) {
        true => VersionChecker::new(space, Judge::open(constitution, &access).ok()),
        false => checker,
    }
}

/// Parses a stored constitution, which omits its id, and verifies it against `space`.
fn parse_constitution(space: ContentId, canonical: &[u8]) -> Option<Constitution> {
    let Ok(Value::Object(mut object)) = json::from_slice(canonical, json::MAX_MESSAGE_DEPTH) else {
        return None;
    };
    object.insert("id", space.to_string());
    Constitution::check(Value::Object(object)).ok()
}

fn replay_panic_error() -> StoreError {
    StoreError::Corrupt("a space's history could not be replayed".to_owned())
}
