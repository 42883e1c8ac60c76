//! Files in the bucket that the store doesn't know to be there, as after a restore.

use std::collections::{HashMap, HashSet};

use engine::rows::FileToFetch;
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, NamedFile};
use store::{KeptFile, Lease, Store, StoreError};

use super::{FilePlace, ListedFile};
use crate::bucket::Bucket;
use crate::error::BucketError;
use crate::flush::{FlushError, own_writers};
use crate::keys::WriterId;

/// Files looked up in the store at once.
const PAGE: usize = 1_000;

/// Chunk lists read at once.
const LISTS_AT_ONCE: usize = 8;

/// Has the store know of the files of a space that it would have fetched and that are in the
/// bucket, by one listing: those under a store writer of the host's own whose chunk list is
/// theirs. Their bytes are for the next proof to check. Gives how many there were. `now` is in
/// seconds since 1970.
///
/// # Errors
/// The store or the bucket did not answer, or the lease is over. Called again it goes on.
pub async fn adopt_files(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<u64, FlushError> {
    let mut listed = bucket.list_files(space).await?;
    reset_stale_files(store, bucket, lease, space, &listed).await?;
    if listed.is_empty() {
        return Ok(0);
    }
    let own = own_writers(store, bucket, space, now).await?;
    listed.retain(|file| own.contains_key(&file.place.writer));
    let mut adopted = 0;
    for file in not_noted(store, bucket, space, &listed).await? {
        let kept = store.keep_file(lease, space, &file.named, file.writer);
        adopted += u64::from(kept.await?);
    }
    Ok(adopted)
}

/// Resets rows that may predate the bucket, so that their files are adopted or fetched again: kept
/// files that were deleted since, and unfinished deletions of files that may have been uploaded again.
async fn reset_stale_files(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    listed: &[ListedFile],
) -> Result<(), FlushError> {
    let mut stale: HashSet<KeptFile> = listed.iter().map(ListedFile::as_kept).collect();
    let mut after = None;
    loop {
        let page = store.kept_files(space, after, PAGE).await?;
        for file in &page {
            // A listing can lag, so ask by name.
            let place = FilePlace::of(space, file);
            if !stale.remove(file) && bucket.file_size(&place).await?.is_none() {
                store.lose_file(lease, space, &file.named.id).await?;
                stale.insert(*file);
            }
        }
        after = page.last().map(|file| file.named.id);
        if page.len() < PAGE {
            break;
        }
    }
    let stale: Vec<NamedFile> = stale.into_iter().map(|file| file.named).collect();
    for page in stale.chunks(PAGE) {
        // Affects only rows that are being deleted.
        store.end_deleting_files(lease, space, page).await?;
    }
    Ok(())
}

/// Of listed files those that are whole, as far as their chunk lists tell, and that the store
/// would have fetched.
pub(crate) async fn not_noted(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    listed: &[ListedFile],
) -> Result<Vec<KeptFile>, FlushError> {
    let with_list = listed.iter().filter(|file| file.has_list && file.size > 0);
    let named = with_list.map(|file| {
        let (id, size) = (file.place.file, file.size);
        (NamedFile { id, size }, file.place.writer)
    });
    let named: HashMap<NamedFile, WriterId> = named.collect();
    let mut wanted = Vec::new();
    if !named.is_empty() {
        for_each_to_fetch(store, space, |file| {
            let found = named.get(&file.named).map(|writer| KeptFile {
                named: file.named,
                writer: *writer,
            });
            wanted.extend(found);
        })
        .await?;
    }
    let looked_up = wanted.into_iter().map(|file| async move {
        let place = FilePlace::of(space, &file);
        let list = bucket.chunk_list(&place, file.named.size).await?;
        Ok::<_, BucketError>(list.map(|_| file))
    });
    let looked_up = futures::stream::iter(looked_up).buffered(LISTS_AT_ONCE);
    let found: Vec<Option<KeptFile>> = looked_up.try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// The store writers under which there are files of a space, or parts of some.
pub(crate) async fn writers_with_files(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
) -> Result<HashSet<WriterId>, FlushError> {
    let listed = bucket.list_files(space).await?;
    let mut writers: HashSet<WriterId> = listed.iter().map(|file| file.place.writer).collect();
    let mut begun = Vec::new();
    for_each_to_fetch(store, space, |file| {
        if !file.parts.is_empty() {
            begun.push(file.named);
        }
    })
    .await?;
    for file in begun {
        let upload = store.file_upload(space, &file).await?;
        writers.extend(upload.map(|upload| upload.writer));
    }
    Ok(writers)
}

/// The ids of files that versions name and the store hasn't as kept.
pub(crate) async fn ids_to_fetch(
    store: &dyn Store,
    space: &ContentId,
) -> Result<HashSet<FileId>, StoreError> {
    let mut ids = HashSet::new();
    for_each_to_fetch(store, space, |file| {
        ids.insert(file.named.id);
    })
    .await?;
    Ok(ids)
}

async fn for_each_to_fetch(
    store: &dyn Store,
    space: &ContentId,
    mut each: impl FnMut(&FileToFetch),
) -> Result<(), StoreError> {
    let mut after: Option<FileToFetch> = None;
    loop {
        let page = store.files_to_fetch(space, after.as_ref(), PAGE).await?;
        page.files.iter().for_each(&mut each);
        if page.files.len() < PAGE {
            return Ok(());
        }
        after = page.files.into_iter().next_back();
    }
}
