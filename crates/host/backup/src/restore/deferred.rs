//! Merges the metadata of a space that the restore had to defer (docs/decisions/0058).

use minca_record::content_id::ContentId;
use store::{DeferredPart, Lease, Store};

use super::unknown::{resolve_unknown_space, resume_deletion};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::{HostBucket, failed_object};

/// Merges the metadata backup of a space that lacks it, while the host serves the other spaces.
/// The space may be opened afterwards.
///
/// If the backup is missing or damaged, the space's row stays as it is, as it does in a restore.
///
/// # Errors
/// The object still fails, the store or the bucket failed, or the lease has expired. The space then
/// stays deferred.
pub async fn merge_deferred_space(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), BackupError> {
    let merged = bucket.read_objects(|| merge(store, bucket, lease, space));
    let merged = Box::pin(merged).await;
    if let Err(BackupError::Bucket(BucketError::ObjectFailed(failure))) = &merged {
        let object = failed_object(failure);
        let part = DeferredPart::Metadata;
        store.defer_space(lease, space, part, &object).await?;
    }
    merged
}

async fn merge(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), BackupError> {
    let has_row = store.space_revision(space).await?.is_some();
    let backup = match bucket.get_metadata(space).await {
        Ok(document) => Some(document.into_backed_up_space(0)),
        Err(BucketError::InvalidDocument(_)) => None,
        Err(BucketError::NotFound) => {
            // The operator may have removed the failing object, so have it written again.
            if !resume_deletion(store, bucket, lease, *space).await? && has_row {
                store.mark_metadata_backed_up(lease, space, 0).await?;
            }
            None
        }
        Err(error) => return Err(error.into()),
    };

    // Without a row, the space's tombstone and its writer markers decide whether it exists.
    if !has_row {
        resolve_unknown_space(store, bucket, lease, *space).await?;
    }
    Ok(store.merge_deferred_metadata(lease, space, backup).await?)
}
