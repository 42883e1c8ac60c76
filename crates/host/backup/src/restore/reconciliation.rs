//! Reconciles one space's rows with a bucket that may be newer than the database.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::{Lease, SegmentKey, SegmentReplacement, Store};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;

/// `unlisted` has the segments that the database records but that a listing of the bucket did not show.
/// Deletes the row of each one that a direct request confirms to be missing. Its versions are queued for
/// another flush, unless a remaining segment contains them.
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
        // A listing can lag, so confirm with a direct request.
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
