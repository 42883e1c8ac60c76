//! Repairs the inconsistencies that a scrub found.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use store::{Lease, SegmentKey, SegmentReplacement, Store};

use super::files::repair_files;
use super::inconsistency::{InconsistencyKind, RepairSource};
use super::{ScrubProgress, ScrubReport, ScrubThrottle, check_unrecorded_segments, scrub_versions};
use crate::bucket::Bucket;
use crate::flush::{FlushError, flush_space, own_writers};
use crate::reconciliation::schedule_restore;
use crate::space_metadata::SpaceMetadata;

/// Versions queued for flushing per store call.
const REQUEUE_BATCH_SIZE: usize = 10_000;

/// The result of repairing a space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairReport {
    /// Versions written to the bucket.
    pub written: u64,
    /// Files repaired, including lost files that are queued to be fetched from devices again.
    pub files: u64,
    /// Whether the space was scheduled for a restore, which the host runs at start-up.
    pub is_restore_scheduled: bool,
    /// The state of the space after the repair.
    pub remaining: ScrubReport,
}

/// Repairs a space based on a scrub report. Only the lease holder may write to the space during the
/// repair.
///
/// 1. Repairs the files with [`repair_files`].
/// 2. Rewrites missing or corrupt bucket data from the store.
/// 3. Scrubs again. If the store is still inconsistent and the bucket has every version intact,
///    quarantines the space's rows and schedules a restore. Otherwise the store is left unchanged,
///    because versions that depend on a lost one could not be restored.
///
/// `new_writer_id` is 16 random bytes, used if the lease term has no store writer yet. `now` is in
/// Unix seconds.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired. A retry resumes the work.
#[allow(
    clippy::too_many_arguments,
    reason = "takes the arguments of `flush_space` plus the report"
)]
pub async fn repair_space(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    report: &ScrubReport,
    new_writer_id: [u8; 16],
    now: u64,
    segment_bytes: usize,
) -> Result<RepairReport, FlushError> {
    let mut repair = RepairReport {
        remaining: report.clone(),
        ..RepairReport::default()
    };
    if report.inconsistencies.is_empty() {
        return Ok(repair);
    }
    if report.needs_restore() {
        schedule_restore(store, lease, space).await?;
        repair.is_restore_scheduled = true;
        repair
            .remaining
            .inconsistencies
            .retain(|found| found.repair_source == RepairSource::Unrepairable);
        return Ok(repair);
    }
    repair.files = repair_files(store, bucket, lease, space, report).await?;
    repair
        .remaining
        .inconsistencies
        .retain(|found| !found.kind.is_about_file());
    if repair.remaining.inconsistencies.is_empty() {
        return Ok(repair);
    }
    // A flush copies pending versions verbatim, so a corrupt one would spoil its whole segment.
    let tally = store.space_counters(space).await?.unwrap_or_default();
    let unflushed: HashSet<ContentId> = tally.unflushed.into_iter().collect();
    let has_corrupt_unflushed = report.inconsistencies.iter().any(|inconsistency| {
        matches!(&inconsistency.kind, InconsistencyKind::Corrupt { version, .. } if unflushed.contains(version))
    });
    if has_corrupt_unflushed {
        return Ok(repair);
    }

    if report
        .inconsistencies
        .iter()
        .any(|found| found.kind == InconsistencyKind::MissingMetadata)
        && let Some(opened) = store.open_space(space).await?
    {
        let policy = store.read_policy(space).await?;
        let metadata = SpaceMetadata {
            space: *space,
            constitution: opened.constitution,
            read_key: policy.and_then(|policy| policy.read_key),
            revision: 0,
            by_operator: true,
        };
        bucket.put_metadata(&metadata).await?;
        // The host rewrites the metadata with the correct revision.
        store.mark_metadata_backed_up(lease, space, 0).await?;
    }
    let missing = report
        .inconsistencies
        .iter()
        .filter_map(|found| match found.kind {
            InconsistencyKind::NotInBucket { version } => Some(version),
            _ => None,
        });
    let missing: Vec<ContentId> = missing.collect();
    for batch in missing.chunks(REQUEUE_BATCH_SIZE) {
        store.requeue_for_flush(lease, space, batch).await?;
    }
    let old = rebuildable_segments(store, space, report).await?;
    let replacement = SegmentReplacement {
        old: old.clone(),
        ..SegmentReplacement::default()
    };
    store.replace_segments(lease, space, &replacement).await?;
    loop {
        let flushed = flush_space(
            store,
            bucket,
            lease,
            space,
            new_writer_id,
            now,
            segment_bytes,
        )
        .await?;
        repair.written += flushed.versions;
        if !flushed.has_more {
            break;
        }
    }
    let own = own_writers(store, bucket, space, 0).await?;
    let own = old
        .into_iter()
        .filter(|segment| own.contains_key(&segment.writer));
    let own: Vec<SegmentKey> = own.collect();
    bucket.delete_segments(space, &own).await?;

    let progress = ScrubProgress::default();
    let remaining =
        scrub_versions(store, bucket, space, ScrubThrottle::unlimited(), &progress).await?;
    repair.remaining = remaining.unwrap_or_default();
    let remaining = &repair.remaining.inconsistencies;
    if !remaining.is_empty()
        && remaining
            .iter()
            .all(|found| found.repair_source == RepairSource::Bucket)
    {
        store.quarantine(lease, space).await?;
        repair.is_restore_scheduled = true;
        repair.remaining.inconsistencies.clear();
    } else {
        check_unrecorded_segments(store, bucket, space, &mut repair.remaining).await?;
    }
    Ok(repair)
}

/// The faulty segments that can be rebuilt from the store.
async fn rebuildable_segments(
    store: &dyn Store,
    space: &ContentId,
    report: &ScrubReport,
) -> Result<Vec<SegmentKey>, FlushError> {
    let faulty = report
        .inconsistencies
        .iter()
        .filter_map(|found| match &found.kind {
            InconsistencyKind::Segment { writer, name, .. }
                if found.repair_source == RepairSource::Store =>
            {
                Some((*writer, name.as_str()))
            }
            _ => None,
        });
    let faulty: HashSet<_> = faulty.collect();
    if faulty.is_empty() {
        return Ok(Vec::new());
    }
    let mut rows = store.segments(space).await?;
    rows.retain(|row| faulty.contains(&(row.writer, row.name.as_str())));
    let keys = rows.into_iter().map(|row| SegmentKey {
        writer: row.writer,
        counter: row.counter,
        name: row.name,
    });
    Ok(keys.collect())
}
