//! Differences between one space's rows and a bucket that may be newer than they are.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::{Lease, LostSpace, NewSpace, Replacement, SegmentKey, Store, StoreError};

use crate::bucket::Bucket;
use crate::compact::{LeftOver, left_over};
use crate::error::BucketError;
use crate::flush::{FlushError, own_writers};

/// The host's own segments that the database has no row for.
#[derive(Debug, Default)]
pub struct UnrecordedSegments {
    /// How many hold only versions that the database has.
    pub redundant: u64,
    /// Those with versions that the database lacks.
    pub newer: Vec<SegmentKey>,
    /// Those that cannot be parsed.
    pub unreadable: Vec<SegmentKey>,
}

/// Finds and reads the unrecorded segments of a space.
///
/// # Errors
/// The store's or the bucket's.
pub async fn unrecorded_segments(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
) -> Result<UnrecordedSegments, FlushError> {
    let listed = bucket.list_segments(space).await?;
    let own = own_writers(store, bucket, space, 0).await?;
    let mut recorded: HashSet<_> = store.segment_keys(space).await?.into_iter().collect();
    recorded.extend(store.replaced_segments(space).await?);
    let removed = store.removed_versions(space).await?.into_iter().collect();
    let mut found = UnrecordedSegments::default();
    for segment in &listed {
        let key = SegmentKey::from(segment);
        if recorded.contains(&key) || !own.contains_key(&key.writer) {
            continue;
        }
        match left_over(store, bucket, space, segment, &removed).await? {
            LeftOver::Known(_) => found.redundant += 1,
            LeftOver::Unknown => found.newer.push(key),
            LeftOver::Unreadable => found.unreadable.push(key),
            LeftOver::Gone => {}
        }
    }
    Ok(found)
}

/// Schedules a hosted space for restore, keeping its rows. Nothing of it is deleted until the
/// restore has finished.
///
/// # Errors
/// The store's.
pub async fn schedule_restore(
    store: &dyn Store,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let opened = store.open(space).await?.ok_or(StoreError::NotHeld)?;
    let lost = LostSpace {
        space: NewSpace {
            space: *space,
            constitution: opened.constitution,
            read_key: store.door(space).await?.and_then(|door| door.read_key),
        },
        revision: 0,
        written: 0,
        by_operator: false,
    };
    store.carry_lost(lease, &[lost], true).await.map(drop)
}

/// Drops the rows of those `unlisted` segments that are no longer in the bucket, and queues the
/// versions that no other segment holds for backup.
///
/// # Errors
/// The store's or the bucket's.
pub async fn forget_missing_segments(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    unlisted: HashSet<SegmentKey>,
) -> Result<(), FlushError> {
    let mut missing = HashSet::new();
    for key in unlisted {
        let Some(name) = SegmentName::parse(&key.name) else {
            continue;
        };
        // A listing can lag, so ask by name.
        match bucket.get_segment(space, &key.writer, &name).await {
            Err(BucketError::NotFound) => drop(missing.insert(key)),
            Ok(_) | Err(BucketError::BadSegment) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let (mut backed_up, mut lost) = (HashSet::new(), HashSet::new());
    for row in store.segments(space).await? {
        match missing.contains(&SegmentKey::from(&row)) {
            true => lost.extend(row.versions),
            false => backed_up.extend(row.versions),
        }
    }
    let lost: Vec<ContentId> = lost.difference(&backed_up).copied().collect();
    store.segment_again(lease, space, &lost).await?;
    let replacement = Replacement {
        old: missing.into_iter().collect(),
        ..Replacement::default()
    };
    Ok(store.replace_segments(lease, space, &replacement).await?)
}
