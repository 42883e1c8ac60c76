//! Handles spaces that are in the bucket but have no database row. Either the row was lost, or the
//! space was deleted and the bucket is an outdated copy. The revision of the space's tombstone
//! tells which.

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use store::{Lease, Store};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::metadata::Writers;

/// What [`resolve_unknown_space`] did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownSpaceOutcome {
    /// Nothing was changed. For example, the space has no metadata backup because it is only
    /// retained, or the listing that showed the space was stale.
    Unchanged,
    /// The space was scheduled for restore.
    Restoring,
    /// All of the space's objects are older than its tombstone, so its deletion was resumed.
    Deleting,
    /// Nothing was changed, because the space's metadata backup or one of its writer markers is
    /// unreadable.
    Unreadable,
}

/// The spaces that have a metadata backup or a writer marker, in no order and with repetitions.
pub fn listed_spaces(bucket: &HostBucket) -> BoxStream<'_, Result<ContentId, BucketError>> {
    let marked = bucket.writer_markers().map_ok(|(space, _)| space);
    bucket.hosted_space_ids().chain(marked).boxed()
}

/// Handles a space that is in the bucket but has no database row. Schedules the space for restore,
/// or deletes it again if its objects are older than its tombstone.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired.
pub async fn resolve_unknown_space(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: ContentId,
) -> Result<UnknownSpaceOutcome, BackupError> {
    // Listings can be stale, so fetch the document directly.
    let document = match bucket.get_metadata(&space).await {
        Err(BucketError::InvalidDocument(_)) => return Ok(UnknownSpaceOutcome::Unreadable),
        Err(BucketError::NotFound) => None,
        document => Some(document?),
    };

    let tombstone = store.tombstones(&[space]).await?.remove(&space);
    if tombstone.is_some_and(|at| {
        document
            .as_ref()
            .is_none_or(|document| document.revision < at)
    }) {
        // Check the writer markers too: the space may have been hosted again, and its new metadata
        // backup lost.
        let writers = Writers::read(store, bucket, &space).await?;
        if !writers.is_hosted_again && !writers.undecided.is_empty() {
            return Ok(UnknownSpaceOutcome::Unreadable);
        }

        // If the space has no metadata backup, delete it only if the marker of every store writer
        // is older than the tombstone. A marker without a revision does not count as older, and so
        // prevents the deletion, because it may belong to an archive import that is in progress.
        let is_deleted =
            document.is_some() || (!writers.deleted.is_empty() && writers.own.is_empty());
        if !writers.is_hosted_again && is_deleted {
            let is_recorded = store.insert_deleted_space(lease, &space).await?;
            return Ok(if is_recorded {
                UnknownSpaceOutcome::Deleting
            } else {
                UnknownSpaceOutcome::Unchanged
            });
        }
    }

    let Some(document) = document else {
        return Ok(UnknownSpaceOutcome::Unchanged);
    };
    let entries = [document.into_backed_up_space(0)];
    let scope = store::SpacesToRestore::Unknown;
    if store.schedule_restores(lease, &entries, scope).await? > 0 {
        Ok(UnknownSpaceOutcome::Restoring)
    } else {
        Ok(UnknownSpaceOutcome::Unchanged)
    }
}

/// Resumes the deletion of a space that has no metadata backup, if a purge marker allows that.
/// Returns whether the space is now marked for deletion.
pub(super) async fn resume_deletion(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: ContentId,
) -> Result<bool, BackupError> {
    if !bucket.may_resume_purge(&space).await? {
        return Ok(false);
    }
    store.insert_deleted_space(lease, &space).await?;
    Ok(store.begin_deleting(lease, &space).await?)
}
