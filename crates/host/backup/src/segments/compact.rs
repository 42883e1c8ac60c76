//! Compaction: rewrites a space's segments to remove dropped data and merge small segments (05
//! §16.4 "Compaction", 08 §14.4).
//!
//! Each step writes the new segments, records them in the store in place of the old ones, and then
//! deletes the old ones. A concurrent reader therefore finds every version, and the next compaction
//! cleans up after a crash at any point.

use std::collections::{BTreeMap, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use rows::StoredVersion;
use store::{Lease, SegmentKey, SegmentReplacement, SegmentRow, Store, StoreError};

use super::READ_BATCH_SIZE;
use super::flush::upload_segment;
use super::segmenter::{PackedSegment, Segmenter};
use super::unrecorded::{UnrecordedSegment, classify_unrecorded};
use crate::error::BackupError;
use crate::files::writers_with_files;
use crate::host_bucket::HostBucket;
use crate::keys::WriterId;
use crate::metadata::ensure_marked_writer;

/// Small segments are merged once there are this many.
pub const MERGE_THRESHOLD: usize = 8;

/// The amount of data that one compaction step rewrites, as a multiple of the target segment size.
/// A step always rewrites at least one segment, however large.
const SEGMENTS_PER_STEP: u64 = 32;

/// The most dropped versions that one transaction records as removed from the bucket.
const DROPPED_PER_WRITE: usize = 5_000;

/// The minimum age of a writer marker, in seconds, before the marker may be deleted. The delay
/// allows for a frozen process that resumes and writes another segment as that store writer.
/// Without the marker, the host would not recognize that segment as its own.
const MARKER_RETENTION_SECS: u64 = 86_400;

/// The result of one compaction step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// Segments written.
    pub written: u64,
    /// Segments deleted.
    pub deleted: u64,
    /// Whether more steps remain.
    pub has_more: bool,
}

/// The compaction of one space. The work is planned once, so that new segments cannot prolong it.
/// It runs in steps, so that other spaces are not starved.
#[derive(Debug)]
pub struct Compaction {
    space: ContentId,
    lease: Lease,
    steps: VecDeque<Vec<SegmentRow>>,
    /// The versions that were removed from the database or reduced to stubs. Once the compaction is
    /// complete, no segment contains the removed versions or bodies.
    dropped: Vec<ContentId>,
    /// Store writers without objects, whose markers may be deleted.
    idle_writers: Vec<WriterId>,
    /// The host's own store writers. Other writers' segments are never deleted.
    own_writers: HashSet<WriterId>,
    /// The number of the host's unrecorded segments that were kept because they are unreadable or
    /// contain data that the store lacks.
    pub skipped_segments: u64,
    segment_bytes: usize,
}

impl Compaction {
    /// Selects the segments to rewrite: small ones, missing ones, and those that contain a dropped
    /// body or version. Only the host's own segments are considered. `now` is in Unix seconds.
    ///
    /// The bucket is listed only if its contents [may differ](Store::needs_listing) from the
    /// database's segment rows. After a listing, the plan also includes the segments that were
    /// written in an earlier lease term but never recorded. An unrecorded segment with data that
    /// the database lacks is left alone, because the database may have been rolled back.
    pub async fn plan(
        store: &Store,
        bucket: &HostBucket,
        lease: &Lease,
        space: &ContentId,
        now: u64,
        segment_bytes: usize,
    ) -> Result<Compaction, BackupError> {
        let mut segments = store.segments(space).await?;
        let replaced = store.replaced_segments(space).await?;
        let writers = store.store_writers(space).await?;
        let mut own: BTreeMap<WriterId, u64> = writers.into_iter().map(|id| (id, now)).collect();
        // If a segment's store writer is not recorded in the database, only the markers in the
        // bucket can tell whether that writer is the host's own.
        let mut named = segments
            .iter()
            .map(|segment| segment.writer)
            .chain(replaced.iter().map(|segment| segment.writer));
        let is_listed = named.any(|writer| !own.contains_key(&writer))
            || store.needs_listing(lease, space).await?;
        let mut listed = Vec::new();
        if is_listed {
            own.extend(bucket.marked_writers(space).await?);
            listed = bucket.list_segments(space).await?;
            listed.retain(|segment| own.contains_key(&segment.writer));
        }
        let removed = store.removed_versions(space).await?;
        let removed: HashSet<ContentId> = removed.into_iter().collect();
        let mut dropped = store.dropped_bodies(space).await?;
        dropped.extend(&removed);
        segments.retain(|segment| own.contains_key(&segment.writer));

        let known: HashSet<SegmentKey> = segments.iter().map(SegmentKey::from).collect();
        let present: HashSet<SegmentKey> = listed.iter().map(SegmentKey::from).collect();
        let with_dropped: HashSet<ContentId> = dropped.iter().copied().collect();
        let must_rewrite = |segment: &SegmentRow| {
            (is_listed && !present.contains(&SegmentKey::from(segment)))
                || segment.versions.iter().any(|id| with_dropped.contains(id))
        };
        let mut selected = select_for_rewrite(segments, must_rewrite, segment_bytes as u64);
        let mut skipped = 0;
        // Replaced segments are already queued for deletion and need no rewrite.
        for segment in &listed {
            let key = SegmentKey::from(segment);
            if known.contains(&key) || replaced.contains(&key) {
                continue;
            }
            match classify_unrecorded(store, bucket, space, segment, &removed).await? {
                UnrecordedSegment::Redundant(row) => selected.push(row),
                UnrecordedSegment::Newer | UnrecordedSegment::Unreadable => skipped += 1,
                UnrecordedSegment::Deleted => {}
            }
        }
        let own_writers = own.keys().copied().collect();
        let is_expired = |marked_at: u64| marked_at.saturating_add(MARKER_RETENTION_SECS) < now;
        let has_no_segments = |writer| listed.iter().all(|segment| segment.writer != writer);
        let idle = own
            .into_iter()
            .filter(|(writer, marked_at)| is_expired(*marked_at) && has_no_segments(*writer));
        let mut idle: Vec<WriterId> = idle.map(|(writer, _)| writer).collect();
        if !idle.is_empty() {
            let with_files = writers_with_files(store, bucket, space).await?;
            idle.retain(|writer| !with_files.contains(writer));
        }
        Ok(Compaction {
            space: *space,
            lease: *lease,
            idle_writers: idle,
            steps: split_into_steps(selected, SEGMENTS_PER_STEP * segment_bytes as u64).into(),
            dropped,
            own_writers,
            skipped_segments: skipped,
            segment_bytes,
        })
    }

    /// The size of the segments that the next step rewrites, in bytes.
    pub fn next_step_bytes(&self) -> u64 {
        self.steps
            .front()
            .into_iter()
            .flatten()
            .map(|segment| segment.bytes)
            .sum()
    }

    /// Runs the next step, under the lease that was passed to [`Compaction::plan`]. After an error,
    /// discard this compaction and plan a new one.
    ///
    /// `new_writer_id` is 16 random bytes, used if the lease term has no store writer yet. `now` is
    /// in Unix seconds.
    pub async fn step(
        &mut self,
        store: &Store,
        bucket: &HostBucket,
        new_writer_id: WriterId,
        now: u64,
    ) -> Result<CompactionStats, BackupError> {
        let lease = &self.lease;
        let space = &self.space;
        let mut stats = CompactionStats::default();
        let mut replacement = SegmentReplacement::default();

        if let Some(old) = self.steps.pop_front() {
            let writer =
                ensure_marked_writer(store, bucket, lease, space, new_writer_id, now).await?;
            self.idle_writers.retain(|idle| *idle != writer.id);
            let packed = repack(store, space, &old, self.segment_bytes).await?;
            let mut new = Vec::with_capacity(packed.len());
            for (segment, counter) in packed.into_iter().zip(writer.last_counter + 1..) {
                let row = upload_segment(store, bucket, lease, space, writer.id, counter, segment);
                new.push(row.await?);
            }
            stats.written = new.len() as u64;

            // An interrupted compaction may already have written a segment that is identical to a
            // new one. Both have the same key, so that old segment must not be deleted.
            let is_new = |old: &SegmentKey| new.iter().any(|new| SegmentKey::from(new) == *old);
            replacement = SegmentReplacement {
                old: old
                    .iter()
                    .map(SegmentKey::from)
                    .filter(|old| !is_new(old))
                    .collect(),
                new,
                dropped: Vec::new(),
            };
            stats.has_more = !self.steps.is_empty();
        }

        // Delete only the segments that the database has queued for deletion, and only after this
        // write has checked the lease. A process that was paused and has lost its lease fails here.
        store.replace_segments(lease, space, &replacement).await?;
        let mut replaced = store.replaced_segments(space).await?;
        replaced.retain(|segment| self.own_writers.contains(&segment.writer));
        bucket.delete_segments(space, &replaced).await?;
        stats.deleted = replaced.len() as u64;
        if stats.has_more {
            return Ok(stats);
        }

        if stats.written > 0 {
            bucket
                .delete_writer_markers(space, &self.idle_writers)
                .await?;
        }
        for dropped in std::mem::take(&mut self.dropped).chunks(DROPPED_PER_WRITE) {
            let replacement = SegmentReplacement {
                dropped: dropped.to_vec(),
                ..SegmentReplacement::default()
            };
            store.replace_segments(lease, space, &replacement).await?;
        }

        store.mark_compacted(lease, space).await?;
        Ok(stats)
    }
}

/// Selects the segments that must be rewritten, plus the small ones if there are enough to merge.
pub fn select_for_rewrite(
    segments: Vec<SegmentRow>,
    must_rewrite: impl Fn(&SegmentRow) -> bool,
    full_bytes: u64,
) -> Vec<SegmentRow> {
    let is_small = |segment: &SegmentRow| segment.bytes < full_bytes / 2;
    let small = segments.iter().filter(|segment| is_small(segment)).count();
    let should_merge = small >= MERGE_THRESHOLD;
    segments
        .into_iter()
        .filter(|segment| must_rewrite(segment) || (should_merge && is_small(segment)))
        .collect()
}

/// Groups segments into steps of at most `max_step_bytes`. A larger segment gets its own step.
pub fn split_into_steps(segments: Vec<SegmentRow>, max_step_bytes: u64) -> Vec<Vec<SegmentRow>> {
    let mut steps: Vec<Vec<SegmentRow>> = Vec::new();
    let mut remaining = 0;
    for segment in segments {
        match steps.last_mut() {
            Some(step) if segment.bytes <= remaining => {
                remaining -= segment.bytes;
                step.push(segment);
            }
            _ => {
                remaining = max_step_bytes.saturating_sub(segment.bytes);
                steps.push(vec![segment]);
            }
        }
    }
    steps
}

/// Reads the versions that the `old` segments list from the database, and packs them into new
/// segments.
async fn repack(
    store: &Store,
    space: &ContentId,
    old: &[SegmentRow],
    segment_bytes: usize,
) -> Result<Vec<PackedSegment>, StoreError> {
    let mut missing = HashSet::new();
    let ids = old.iter().flat_map(|segment| &segment.versions).copied();
    let ids: Vec<ContentId> = ids.filter(|id| missing.insert(*id)).collect();

    let mut packed = Vec::new();
    let mut segmenter = Segmenter::new(segment_bytes);
    for batch in ids.chunks(READ_BATCH_SIZE) {
        let mut batch = batch;
        while !batch.is_empty() {
            let versions = store.versions(space, batch, segment_bytes).await?;
            if versions.iter().any(StoredVersion::is_damaged) {
                // Fail the compaction, because the old segment may have the only intact copy of the
                // damaged version.
                return Err(StoreError::Corrupt(
                    "a stored version is damaged".to_owned(),
                ));
            }
            let Some(last) = versions.last().map(|version| version.id) else {
                break;
            };

            for version in &versions {
                missing.remove(&version.id);
                packed.extend(segmenter.push(version));
            }
            let after = batch.iter().position(|id| *id == last);
            batch = after
                .and_then(|index| batch.get(index + 1..))
                .unwrap_or_default();
        }
    }

    packed.extend(segmenter.finish());
    if !missing.is_empty() {
        for removed in store.removed_versions(space).await? {
            missing.remove(&removed);
        }
    }
    if !missing.is_empty() {
        // The database has lost versions, so the old segments may have the only copies.
        let reason = "versions in a recorded segment are missing";
        return Err(StoreError::Corrupt(reason.to_owned()));
    }
    Ok(packed)
}
