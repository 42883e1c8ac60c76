//! Deletes a space that is no longer hosted, first from the bucket and then from the store
//! (08 §16).
//!
//! Only objects of the host's own store writers are deleted. A purge marker stays in the bucket
//! until the deletion is complete. A process can be frozen and lose its lease, and the space can be
//! hosted again in the meantime. To keep such a process from deleting the new data, the deletion
//! repeats `Store::begin_deleting` before each delete request. That call fails if the lease is
//! lost.

use minca_record::content_id::ContentId;
use store::{DeletionPermit, Lease, PendingDeletion, SegmentKey, Store, StoreError};

use crate::error::{BackupError, BucketError};
use crate::files::delete_recorded_files;
use crate::host_bucket::{DeletionKind, HostBucket};
use crate::keys::FileLocation;
use crate::metadata::{Writers, ensure_metadata_merged};

/// The number of objects that are deleted after each check of the shard's lease. It is the most
/// that one bulk delete request accepts.
const DELETE_BATCH_SIZE: usize = 1_000;

/// The maximum number of times that a deletion lists a space's objects and deletes those that
/// remain. The limit is needed because a stale listing can keep returning objects that are already
/// deleted.
const MAX_LISTINGS: usize = 3;

/// Deletes all data of a space for which [`store::Store::begin_deleting`] was called. Safe to
/// retry after an interruption at any point. `now` is in Unix seconds.
///
/// Returns false if the space was already deleted or is hosted again.
pub async fn delete_space(
    _permit: DeletionPermit,
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, BackupError> {
    match store.pending_deletion(lease, space).await {
        Ok(Some(PendingDeletion::Space)) => {}
        // Only a quarantined copy of the space's rows is to be deleted. Delete those rows without
        // reading them, because they may be too damaged to decode.
        Ok(Some(PendingDeletion::QuarantinedCopy)) => {
            store.delete_rows(lease, space).await?;
            store.finish_deleting(lease, space).await?;
            bucket.deletions().record(DeletionKind::Space, 1);
            return Ok(true);
        }
        Ok(None) | Err(StoreError::NotHosted) => return Ok(false),
        Err(error) => return Err(error.into()),
    }

    // Stop if the database was rolled back and the metadata backup cannot be read. That backup may
    // be the only evidence that the space is hosted again. If there was no rollback, such a backup
    // is deleted like any other object.
    ensure_metadata_merged(store, space).await?;
    if let Err(error @ BucketError::InvalidDocument(_)) = bucket.get_metadata(space).await
        && store.needs_restore(space).await?
    {
        return Err(error.into());
    }

    let writers = Writers::read(store, bucket, space).await?;
    // After a database rollback, an erasure is applied again to the old rows. If the space was
    // hosted again after the erasure, the bucket has its new data, which must be restored instead
    // of deleted.
    if writers.is_hosted_again && store.restore_after_erasure(lease, space).await? {
        return Ok(false);
    }

    let own = &(&writers.own | &writers.deleted) | &writers.undecided;
    bucket.put_purge_marker(space, own.iter(), now).await?;

    // The metadata backup is normally deleted when the host stops hosting the space. Delete it here
    // too, because the responsible process may have exited before it did so.
    store.begin_deleting(lease, space).await?;
    bucket.delete_metadata(space).await?;
    bucket.delete_quarantined_metadata(space).await?;

    // Start with the segments that the database records, which need no listing. After a restore,
    // the database can also record segments of store writers that are not the host's own. Those
    // segments must not be deleted, so filter them out.
    let mut to_delete = store.replaced_segments(space).await?;
    to_delete.extend(store.segment_keys(space).await?);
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

    delete_recorded_files(store, bucket, lease, space).await?;
    for _ in 0..MAX_LISTINGS {
        let listed = bucket.list_files(space).await?;
        let remaining: Vec<FileLocation> = listed
            .iter()
            .map(|file| file.location)
            .filter(|location| own.contains(&location.writer))
            .collect();
        if remaining.is_empty() {
            break;
        }
        // Halve the batch size, because each file has two objects: its content and its chunk list.
        for batch in remaining.chunks(DELETE_BATCH_SIZE / 2) {
            store.begin_deleting(lease, space).await?;
            bucket.delete_files(batch).await?;
        }
    }

    // Only an erasure leaves its tombstone before the row is deleted.
    let tombstone = store.tombstones(&[*space]).await?.remove(space);
    if tombstone > store.space_revision(space).await? {
        bucket.note_leftovers(space, &own).await?;
    }

    store.begin_deleting(lease, space).await?;
    bucket.delete_writer_markers(space, own.iter()).await?;
    store.delete_rows(lease, space).await?;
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
