//! Compares the files in the bucket with those that the store has recorded.

use std::collections::{HashMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use rows::PendingFile;
use store::{Store, StoreError, StoredFile};

use super::ListedFile;
use crate::error::BackupError;
use crate::host_bucket::HostBucket;
use crate::keys::WriterId;

/// Files per store query.
const PAGE_SIZE: usize = 1_000;

/// Returns the files in `listed` that the database still records as pending, that is, as yet to be
/// fetched from a device.
pub(crate) async fn pending_copies(
    store: &Store,
    space: &ContentId,
    listed: &[ListedFile],
) -> Result<Vec<StoredFile>, StoreError> {
    let mut copies: HashMap<FileRef, Vec<StoredFile>> = HashMap::new();
    for file in listed.iter().map(|file| file.to_stored()) {
        copies.entry(file.file_ref).or_default().push(file);
    }
    let mut wanted = Vec::new();
    if !copies.is_empty() {
        let visit =
            |file: &PendingFile| wanted.extend(copies.remove(&file.file_ref).unwrap_or_default());
        for_each_pending_file(store, space, visit).await?;
    }
    Ok(wanted)
}

/// The store writers that have complete or partly uploaded files of a space.
pub(crate) async fn writers_with_files(
    store: &Store,
    bucket: &HostBucket,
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
