//! Deletes files that no version references any more, and the files of a deleted space.

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use store::{DeletionPermit, DroppedFile, Lease, Store};

use super::FileLocation;
use crate::error::BackupError;
use crate::host_bucket::HostBucket;

/// The number of files that one call deletes. With their chunk lists, that many files fill one bulk
/// delete request.
const DELETE_BATCH_SIZE: usize = 500;

/// Deletes a batch of the space's unreferenced files and aborts their uploads. A file qualifies if
/// it lost its last reference no later than `cutoff` (Unix seconds). Returns false if there was
/// nothing to delete. Safe to retry after an interruption.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired.
pub async fn delete_dropped_files(
    permit: DeletionPermit,
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    cutoff: u64,
) -> Result<bool, BackupError> {
    let dropped = store
        .begin_deleting_files(permit, lease, space, cutoff, DELETE_BATCH_SIZE)
        .await?;
    if dropped.is_empty() {
        return Ok(false);
    }
    delete_objects(bucket, space, &dropped).await?;
    let deleted: Vec<FileRef> = dropped.iter().map(|file| file.file_ref).collect();
    store.finish_deleting_files(lease, space, &deleted).await?;
    Ok(true)
}

/// Deletes every file that the database records for a space that is being deleted. Safe to retry
/// after an interruption, which loses at most one batch of progress.
pub(crate) async fn delete_recorded_files(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), BackupError> {
    let mut after = None;
    loop {
        let files = store
            .files_to_erase(lease, space, after, DELETE_BATCH_SIZE)
            .await?;
        let (Some(first), Some(last)) = (files.first(), files.last()) else {
            return Ok(());
        };
        delete_objects(bucket, space, &files).await?;
        store
            .delete_file_rows(lease, space, first.file_ref, last.file_ref)
            .await?;
        after = Some(last.file_ref);
    }
}

/// Aborts the uploads of `files`, and deletes their objects.
async fn delete_objects(
    bucket: &HostBucket,
    space: &ContentId,
    files: &[DroppedFile],
) -> Result<(), BackupError> {
    let mut locations = Vec::with_capacity(files.len());
    for file in files {
        let location = FileLocation {
            space: *space,
            writer: file.writer,
            file: file.file_ref.id,
        };
        if let Some(upload) = &file.upload {
            bucket.abort_upload(&location, upload).await?;
        }
        locations.push(location);
    }
    bucket.delete_files(&locations).await?;
    Ok(())
}
