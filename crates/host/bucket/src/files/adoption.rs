//! Adopts files that are in the bucket but not recorded in the store, as happens after a restore.

use std::collections::{HashMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use rows::PendingFile;
use store::{Lease, Store, StoreError, StoredFile};

use super::{FileLocation, ListedFile};
use crate::client::Bucket;
use crate::error::{BackupError, BucketError};
use crate::keys::WriterId;
use crate::metadata::own_writers;

/// Files per store query.
const PAGE_SIZE: usize = 1_000;

const CONCURRENT_LIST_READS: usize = 8;

/// Marks a space's pending files as stored if the bucket already has them, and returns how many.
/// Uses one listing. `now` is in Unix seconds.
///
/// A file is adopted if it is under one of the host's own store writers and has a matching chunk
/// list. Its content is left for the next scrub to verify.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired. A retry resumes the work.
pub async fn adopt_files(
    store: &Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<u64, BackupError> {
    let mut listed = bucket.list_files(space).await?;
    reset_stale_files(store, bucket, lease, space, &listed).await?;
    if listed.is_empty() {
        return Ok(0);
    }
    let own = own_writers(store, bucket, space, now).await?;
    listed.retain(|file| own.contains_key(&file.location.writer));
    let mut adopted = 0;
    for file in unrecorded_files(store, bucket, space, &listed).await? {
        let recorded = store.finish_file_upload(lease, space, &file.file_ref, file.writer);
        adopted += u64::from(recorded.await?);
    }
    Ok(adopted)
}

/// Resets file rows that may be older than the bucket's contents, so that the files are adopted or
/// fetched again. This covers files recorded as stored that have since been deleted, and files
/// recorded as being deleted that may have been uploaded again.
async fn reset_stale_files(
    store: &Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    listed: &[ListedFile],
) -> Result<(), BackupError> {
    let mut stale: HashSet<StoredFile> = listed.iter().map(|file| file.to_stored()).collect();
    let mut after = None;
    loop {
        let page = store.stored_files(space, after, PAGE_SIZE).await?;
        for file in &page {
            // A listing can lag, so confirm with a direct request.
            let location = FileLocation::from_stored(space, file);
            if !stale.remove(file) && bucket.file_size(&location).await?.is_none() {
                store
                    .mark_file_lost(lease, space, &file.file_ref.id)
                    .await?;
                stale.insert(*file);
            }
        }
        after = page.last().map(|file| file.file_ref.id);
        if page.len() < PAGE_SIZE {
            break;
        }
    }
    let stale: Vec<FileRef> = stale.into_iter().map(|file| file.file_ref).collect();
    for page in stale.chunks(PAGE_SIZE) {
        // Affects only rows that are being deleted.
        store.finish_deleting_files(lease, space, page).await?;
    }
    Ok(())
}

/// The listed files that have a valid chunk list but that the store still plans to fetch.
pub(crate) async fn unrecorded_files(
    store: &Store,
    bucket: &Bucket,
    space: &ContentId,
    listed: &[ListedFile],
) -> Result<Vec<StoredFile>, BackupError> {
    let with_list = listed.iter().filter(|file| file.has_list && file.size > 0);
    let complete = with_list.map(|file| {
        let (id, size) = (file.location.file, file.size);
        (FileRef { id, size }, file.location.writer)
    });
    let writers: HashMap<FileRef, WriterId> = complete.collect();
    let mut wanted = Vec::new();
    if !writers.is_empty() {
        for_each_pending_file(store, space, |file| {
            let found = writers.get(&file.file_ref).map(|writer| StoredFile {
                file_ref: file.file_ref,
                writer: *writer,
            });
            wanted.extend(found);
        })
        .await?;
    }
    let lookups = wanted.into_iter().map(|file| async move {
        let location = FileLocation::from_stored(space, &file);
        let list = bucket.chunk_list(&location, file.file_ref.size).await?;
        Ok::<_, BucketError>(list.map(|_| file))
    });
    let lookups = futures::stream::iter(lookups).buffered(CONCURRENT_LIST_READS);
    let found: Vec<Option<StoredFile>> = lookups.try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// The store writers that have complete or partly uploaded files of a space.
pub(crate) async fn writers_with_files(
    store: &Store,
    bucket: &Bucket,
    space: &ContentId,
) -> Result<HashSet<WriterId>, BackupError> {
    let listed = bucket.list_files(space).await?;
    let mut writers: HashSet<WriterId> = listed.iter().map(|file| file.location.writer).collect();
    let mut partial = Vec::new();
    for_each_pending_file(store, space, |file| {
        if !file.stored_parts.is_empty() {
            partial.push(file.file_ref);
        }
    })
    .await?;
    for file in partial {
        let upload = store.file_upload(space, &file).await?;
        writers.extend(upload.map(|upload| upload.writer));
    }
    Ok(writers)
}

/// The ids of files that are referenced but not yet stored.
pub(crate) async fn pending_file_ids(
    store: &Store,
    space: &ContentId,
) -> Result<HashSet<FileId>, StoreError> {
    let mut ids = HashSet::new();
    for_each_pending_file(store, space, |file| {
        ids.insert(file.file_ref.id);
    })
    .await?;
    Ok(ids)
}

async fn for_each_pending_file(
    store: &Store,
    space: &ContentId,
    mut visit: impl FnMut(&PendingFile),
) -> Result<(), StoreError> {
    let mut after: Option<PendingFile> = None;
    loop {
        let page = store
            .files_to_fetch(space, after.as_ref(), PAGE_SIZE)
            .await?;
        page.files.iter().for_each(&mut visit);
        if page.files.len() < PAGE_SIZE {
            return Ok(());
        }
        after = page.files.into_iter().next_back();
    }
}
