//! Adopts files that are in the bucket but not recorded in the store.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use store::{Lease, Store, StoredFile};

use crate::error::BackupError;
use crate::files::{ListedFile, pending_copies, read_batch};
use crate::host_bucket::HostBucket;
use crate::keys::FileLocation;
use crate::metadata::Writers;

/// Files per store query.
const PAGE_SIZE: usize = 1_000;

/// Finds the files of a space that the database records as yet to be fetched but that the bucket
/// already has, and marks them as stored. Returns the number of files adopted in this way. Lists
/// the bucket once.
///
/// A file is adopted if it is under one of the host's own store writers and has a matching chunk
/// list. An adoption makes a full scrub due, which verifies the content.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired. A retry resumes the work.
pub async fn adopt_files(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
) -> Result<u64, BackupError> {
    let mut listed = bucket.list_files(space).await?;
    reset_stale_files(store, bucket, lease, space, &listed).await?;
    if listed.is_empty() {
        return Ok(0);
    }
    let own = Writers::read(store, bucket, space).await?.own;
    listed.retain(|file| file.has_list && own.contains(&file.location.writer));
    let pending = pending_copies(store, space, &listed).await?;
    let mut remaining = &pending[..];
    let mut found = Vec::new();
    let read_list = |&file: &StoredFile| async move {
        let location = FileLocation::from_stored(space, &file);
        let list = bucket.chunk_list(&location, file.file_ref.size).await;
        list.map(|list| list.map(|_| file))
    };
    while !remaining.is_empty() {
        // Every file counts as small, because its content is not read.
        let batch = read_batch(&mut remaining, |_| 0, read_list).await?;
        found.extend(batch.into_iter().flatten());
    }

    // Require the scrub first, because a retry does not find the files that are already adopted.
    if !found.is_empty() {
        store.require_full_scrub(lease, space).await?;
    }
    let mut adopted = 0;
    for file in found {
        let recorded = store.finish_file_upload(lease, space, &file.file_ref, file.writer);
        adopted += u64::from(recorded.await?);
    }
    Ok(adopted)
}

/// Corrects the file rows that may be older than the bucket's contents, so that the files are
/// adopted or fetched again. There are two cases. A row may say that a file is stored although its
/// object has since been deleted. Or a row may say that a file is being deleted although it has
/// been uploaded again.
async fn reset_stale_files(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    listed: &[ListedFile],
) -> Result<(), BackupError> {
    let mut stale: HashSet<StoredFile> = listed.iter().map(|file| file.to_stored()).collect();
    let mut after = None;
    loop {
        let page = store.stored_files(space, after, PAGE_SIZE).await?;
        for file in &page {
            // A listing can omit a recently written object. So if the file was not listed, confirm
            // with a direct request that it is missing.
            let location = FileLocation::from_stored(space, file);
            if !stale.remove(file) && bucket.file_size(&location).await?.is_none() {
                store
                    .mark_file_lost(lease, space, &file.file_ref.id)
                    .await?;
            }
        }
        after = page.last().map(|file| file.file_ref.id);
        if page.len() < PAGE_SIZE {
            break;
        }
    }
    let stale: Vec<FileRef> = stale.into_iter().map(|file| file.file_ref).collect();
    for page in stale.chunks(PAGE_SIZE) {
        // `stale` now has the files that are in the bucket but not recorded as stored. If the row
        // of such a file says that it is being deleted, end that deletion, so that the file can be
        // adopted or fetched again. The call ignores all other files.
        store.finish_deleting_files(lease, space, page).await?;
    }
    Ok(())
}
