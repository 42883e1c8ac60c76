//! Garbage collection of files that no version references any more.

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use store::{Lease, Store};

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
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    cutoff: u64,
) -> Result<bool, BackupError> {
    let dropped = store
        .begin_deleting_files(lease, space, cutoff, DELETE_BATCH_SIZE)
        .await?;
    if dropped.is_empty() {
        return Ok(false);
    }
    let mut locations = Vec::with_capacity(dropped.len());
    for file in &dropped {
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
    let deleted: Vec<FileRef> = dropped.iter().map(|file| file.file_ref).collect();
    store.finish_deleting_files(lease, space, &deleted).await?;
    Ok(true)
}
