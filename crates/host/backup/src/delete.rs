//! Deletes a space that is no longer hosted, first from the bucket and then from the store
//! (08 §16).
//!
//! Only objects of the host's own store writers are deleted. A purge marker stays in the bucket until the
//! deletion is complete. `begin_deleting` is called again before each request because it checks the
//! lease, so a paused process cannot damage a space that is hosted again.

use minca_record::content_id::ContentId;
use store::{Lease, PendingDeletion, SegmentKey, Store, StoreError};

use crate::error::{BackupError, BucketError};
use crate::files::delete_dropped_files;
use crate::host_bucket::{DeletionKind, HostBucket};
use crate::keys::FileLocation;
use crate::metadata::Writers;

/// Objects deleted per lease check. Matches the size limit of a bulk delete request.
const DELETE_BATCH_SIZE: usize = 1_000;

/// Bounds the list-and-delete loops, because a stale listing keeps returning deleted objects.
const MAX_LISTINGS: usize = 3;

/// Deletes all data of a space for which [`store::Store::begin_deleting`] was called. Safe to
/// retry after an interruption at any point. `now` is in Unix seconds.
///
/// Returns false if the space was already deleted or is hosted again.
pub async fn delete_space(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, BackupError> {
    match store.pending_deletion(lease, space).await {
        Ok(Some(PendingDeletion::Space)) => {}
        // Delete only the rows, without reading them: a quarantined copy may be too damaged to decode.
        Ok(Some(PendingDeletion::QuarantinedCopy)) => {
            while !store.delete_rows(lease, space).await? {}
            store.finish_deleting(lease, space).await?;
            bucket.deletions().record(DeletionKind::Space, 1);
            return Ok(true);
        }
        Ok(None) | Err(StoreError::NotHosted) => return Ok(false),
        Err(error) => return Err(error.into()),
    }
    // After a database rollback, an unreadable metadata backup may be the only evidence that the space is
    // hosted again, so stop. Without a rollback, that backup is just another object to delete.
    if let Err(error @ BucketError::InvalidDocument(_)) = bucket.get_metadata(space).await
        && store.needs_restore(space).await?
    {
        return Err(error.into());
    }
    let writers = Writers::read(store, bucket, space).await?;
    // After a database rollback, an erasure is applied again to the old rows. If the space was hosted
    // again after the erasure, the bucket has its new data, which must be restored instead of deleted.
    if writers.is_hosted_again && store.restore_after_erasure(lease, space).await? {
        return Ok(false);
    }
    let own = &(&writers.own | &writers.deleted) | &writers.undecided;
    bucket.put_purge_marker(space, own.iter(), now).await?;
    // The metadata is normally deleted when hosting stops, but that process may have exited first.
    store.begin_deleting(lease, space).await?;
    bucket.delete_metadata(space).await?;
    bucket.delete_quarantined_metadata(space).await?;
    // Start with the segments that the database records, which need no listing. After a restore, these
    // can include segments of store writers that are not the host's own.
    let mut to_delete = store.replaced_segments(space).await?;
    to_delete.extend(store.segments(space).await?.iter().map(SegmentKey::from));
    to_delete.retain(|segment| own.contains(&segment.writer));
    for _ in 0..MAX_LISTINGS {
        delete_segments(store, bucket, lease, space, &to_delete).await?;
        let listed = bucket.list_segments(space).await?;
        let remaining = listed
            .iter()
            .filter(|segment| own.contains(&segment.writer));
        to_delete = remaining.map(SegmentKey::from).collect();
        if to_delete.is_empty() {
            break;
        }
    }
    delete_segments(store, bucket, lease, space, &to_delete).await?;
    while delete_dropped_files(store, bucket, lease, space, u64::MAX).await? {}
    for _ in 0..MAX_LISTINGS {
        let listed = bucket.list_files(space).await?;
        let remaining = listed.iter().map(|file| file.location);
        let remaining: Vec<FileLocation> = remaining
            .filter(|location| own.contains(&location.writer))
            .collect();
        if remaining.is_empty() {
            break;
        }
        // Each file is two objects, counting its chunk list.
        for batch in remaining.chunks(DELETE_BATCH_SIZE / 2) {
            store.begin_deleting(lease, space).await?;
            bucket.delete_files(batch).await?;
        }
    }
    store.begin_deleting(lease, space).await?;
    bucket.delete_writer_markers(space, own.iter()).await?;
    while !store.delete_rows(lease, space).await? {}
    bucket.delete_purge_marker(space).await?;
    store.finish_deleting(lease, space).await?;
    bucket.deletions().record(DeletionKind::Space, 1);
    Ok(true)
}

async fn delete_segments(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    segments: &[SegmentKey],
) -> Result<(), BackupError> {
    for batch in segments.chunks(DELETE_BATCH_SIZE) {
        store.begin_deleting(lease, space).await?;
        bucket.delete_segments(space, batch).await?;
    }
    Ok(())
}
