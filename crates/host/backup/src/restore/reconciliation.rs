//! Reconciles one space's rows with a bucket that may be newer than the database.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::{Lease, SegmentKey, SegmentReplacement, Store};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;

/// Deletes the database rows of segments that are missing from the bucket. `unlisted` has the
/// recorded segments that a listing of the bucket did not show, and a direct request confirms that
/// each is missing. The versions of a missing segment are queued for another flush, unless a
/// remaining segment contains them.
pub async fn forget_missing_segments(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    unlisted: HashSet<SegmentKey>,
) -> Result<(), BackupError> {
    let mut missing = HashSet::new();
    for key in unlisted {
        let Some(name) = SegmentName::parse(&key.name) else {
            continue;
        };
        // A listing can omit a recently written object, so confirm with a direct request that the
        // segment is missing.
        match bucket.get_segment(space, &key.writer, &name).await {
            Err(BucketError::NotFound) => {
                missing.insert(key);
            }
            Ok(_) | Err(BucketError::CorruptSegment) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if missing.is_empty() {
        return Ok(());
    }

    let mut backed_up = HashSet::new();
    let mut lost = HashSet::new();
    for row in store.segments(space).await? {
        if missing.contains(&SegmentKey::from(&row)) {
            lost.extend(row.versions)
        } else {
            backed_up.extend(row.versions)
        }
    }
    let lost: Vec<ContentId> = lost.difference(&backed_up).copied().collect();
    store.requeue_for_flush(lease, space, &lost).await?;

    let replacement = SegmentReplacement {
        old: missing.into_iter().collect(),
        ..SegmentReplacement::default()
    };
    Ok(store.replace_segments(lease, space, &replacement).await?)
}
