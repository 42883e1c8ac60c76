//! Deleting everything of a space that is held no more: from the bucket, then from the store
//! (08 §16).
//!
//! Only what the host's own store writers wrote is deleted. A marker stands in the bucket
//! meanwhile, and the store says before each request whether the lease is still current, so
//! that a host that was paused touches nothing of a space that came back.

use minca_record::content_id::ContentId;
use store::{Lease, SegmentKey, Store, StoreError};

use crate::bucket::Bucket;
use crate::deletion_log::DeletionKind;
use crate::error::BucketError;
use crate::files::{FilePlace, delete_dropped_files};
use crate::flush::{FlushError, own_writers};

/// Objects deleted between two looks at the lease: as many as one request takes.
const AT_ONCE: usize = 1_000;

/// The bucket is listed so often at most: an old listing goes on having what is gone.
const LOOKS: usize = 3;

/// Deletes everything of a space for which [`Store::begin_deleting`] was called. Cut short
/// anywhere, it is called again. False where there is nothing to delete any more: that was done
/// since, or the space is held again. `now` is in seconds since 1970.
pub async fn delete_space(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, FlushError> {
    match store.begin_deleting(lease, space).await {
        Ok(true) => {}
        Ok(false) | Err(StoreError::NotHeld) => return Ok(false),
        Err(error) => return Err(error.into()),
    }
    // After a database rollback, an unreadable document may say that the space is hosted again.
    match bucket.get_carried(space).await {
        Ok(_) | Err(BucketError::NotFound) => {}
        Err(error) => return Err(error.into()),
    }
    let own = own_writers(store, bucket, space, now).await?;
    bucket.put_purge_record(space, own.keys(), now).await?;
    // The host takes it away when it stops holding the space, unless it ended before that.
    store.begin_deleting(lease, space).await?;
    bucket.delete_carried(space).await?;
    // First what is known without a listing. What others wrote is known too, once it was read.
    let mut to_delete = store.replaced_segments(space).await?;
    to_delete.extend(store.segments(space).await?.iter().map(SegmentKey::from));
    to_delete.retain(|segment| own.contains_key(&segment.writer));
    for _ in 0..LOOKS {
        delete_segments(store, bucket, lease, space, &to_delete).await?;
        let listed = bucket.list_segments(space).await?;
        let left = listed.iter().filter(|it| own.contains_key(&it.writer));
        to_delete = left.map(SegmentKey::from).collect();
        if to_delete.is_empty() {
            break;
        }
    }
    delete_segments(store, bucket, lease, space, &to_delete).await?;
    while delete_dropped_files(store, bucket, lease, space, u64::MAX).await? {}
    for _ in 0..LOOKS {
        let listed = bucket.list_files(space).await?;
        let left = listed.iter().map(|file| file.place);
        let left: Vec<FilePlace> = left.filter(|it| own.contains_key(&it.writer)).collect();
        if left.is_empty() {
            break;
        }
        // With its chunk list, each is two objects.
        for some in left.chunks(AT_ONCE / 2) {
            store.begin_deleting(lease, space).await?;
            bucket.delete_files(some).await?;
        }
    }
    store.begin_deleting(lease, space).await?;
    bucket.delete_writer_records(space, own.keys()).await?;
    while !store.delete_some(lease, space).await? {}
    bucket.delete_purge_record(space).await?;
    store.end_deleting(lease, space).await?;
    bucket.deletions().record(DeletionKind::Space, 1);
    Ok(true)
}

async fn delete_segments(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    segments: &[SegmentKey],
) -> Result<(), FlushError> {
    for some in segments.chunks(AT_ONCE) {
        store.begin_deleting(lease, space).await?;
        bucket.delete_segments(space, some).await?;
    }
    Ok(())
}
