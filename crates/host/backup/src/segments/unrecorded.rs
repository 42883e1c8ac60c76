//! Finds the segments that the database has no row for, and classifies their contents.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use rows::RowQuery;
use store::{SegmentKey, SegmentRow, Store};

use super::{ListedSegment, READ_BATCH_SIZE, SegmentBudget, SegmentEntry, parse_segment};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::metadata::Writers;

/// The host's own segments that the database has no row for.
#[derive(Debug, Default)]
pub struct UnrecordedSegments {
    /// The number of segments whose versions are all in the database.
    pub redundant: u64,
    /// Segments with versions that the database lacks.
    pub newer: Vec<SegmentKey>,
    /// Segments that cannot be parsed.
    pub unreadable: Vec<SegmentKey>,
}

/// Finds and reads the unrecorded segments of a space.
pub async fn unrecorded_segments(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
) -> Result<UnrecordedSegments, BackupError> {
    unrecorded_segments_within(store, bucket, space, &SegmentBudget::for_reads()).await
}

/// Like [`unrecorded_segments`], for one of many concurrent calls that share `budget`.
pub(crate) async fn unrecorded_segments_within(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
    budget: &SegmentBudget,
) -> Result<UnrecordedSegments, BackupError> {
    let listed = bucket.list_segments(space).await?;
    let own = Writers::read(store, bucket, space).await?.own;
    let mut recorded: HashSet<_> = store.segment_keys(space).await?.into_iter().collect();
    recorded.extend(store.replaced_segments(space).await?);
    let removed = store.removed_versions(space).await?.into_iter().collect();

    let mut found = UnrecordedSegments::default();
    for segment in &listed {
        let key = SegmentKey::from(segment);
        if recorded.contains(&key) || !own.contains(&key.writer) {
            continue;
        }
        let _reserved = budget.reserve(segment.bytes).await;
        match classify_unrecorded(store, bucket, space, segment, &removed).await? {
            UnrecordedSegment::Redundant(_) => found.redundant += 1,
            UnrecordedSegment::Newer => found.newer.push(key),
            UnrecordedSegment::Unreadable => found.unreadable.push(key),
            UnrecordedSegment::Deleted => {}
        }
    }
    Ok(found)
}

/// The classification of a segment that is in the bucket but not recorded in the store.
pub(super) enum UnrecordedSegment {
    /// The database has all of the segment's versions. Contains a row that describes the segment.
    Redundant(SegmentRow),
    /// The segment contains data that the database lacks.
    Newer,
    /// The segment is corrupt or cannot be parsed.
    Unreadable,
    /// The segment no longer exists, so the listing was stale.
    Deleted,
}

pub(super) async fn classify_unrecorded(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
    segment: &ListedSegment,
    removed: &HashSet<ContentId>,
) -> Result<UnrecordedSegment, BackupError> {
    let read = bucket.get_segment(space, &segment.writer, &segment.name);
    let bytes = match read.await {
        Ok(bytes) => bytes,
        Err(BucketError::CorruptSegment) => return Ok(UnrecordedSegment::Unreadable),
        Err(BucketError::NotFound) => return Ok(UnrecordedSegment::Deleted),
        Err(error) => return Err(error.into()),
    };

    let mut versions = Vec::new();
    let entries: Option<Vec<SegmentEntry>> = parse_segment(&bytes)
        .and_then(|entries| entries.iter().map(SegmentEntry::from_json).collect());
    let Some(entries) = entries else {
        return Ok(UnrecordedSegment::Unreadable);
    };

    for batch in entries.chunks(READ_BATCH_SIZE) {
        let mut wanted = RowQuery {
            versions: batch.iter().map(|entry| entry.id).collect(),
            records: batch.iter().map(|entry| entry.key.clone()).collect(),
            ..RowQuery::default()
        };
        wanted.records.sort_unstable();
        wanted.records.dedup();
        let found = store.read(space, &wanted).await?;

        for entry in batch {
            // `found` omits a version whose row is damaged, so such a version is treated as missing
            // from the database.
            let Some(stored) = found.versions.get(&entry.id) else {
                if removed.contains(&entry.id) {
                    versions.push(entry.id);
                    continue;
                }
                return Ok(UnrecordedSegment::Newer);
            };

            let current = found.records.get(&entry.key).map(|record| record.current);
            let should_be_whole = stored.retain || current == Some(entry.id);
            if entry.is_whole && !stored.whole && should_be_whole {
                return Ok(UnrecordedSegment::Newer);
            }
            versions.push(entry.id);
        }
    }

    Ok(UnrecordedSegment::Redundant(SegmentRow {
        writer: segment.writer,
        counter: segment.name.counter,
        name: segment.name.to_string(),
        bytes: segment.bytes,
        versions,
    }))
}
