//! Going through a space's files: each chunk of those the store has as kept, and what else is in
//! the bucket.

use std::collections::HashSet;
use std::time::Instant;

use minca_record::content_id::ContentId;
use minca_record::files::ChunkList;
use store::{KeptFile, Lease, Store};

use super::difference::{Difference, FileFault, Mend, What};
use super::{Pace, Progress, Proof};
use crate::bucket::{Bucket, READS};
use crate::error::BucketError;
use crate::files::{FilePlace, ListedFile, STRETCH, ids_to_fetch, not_noted};
use crate::flush::{FlushError, own_writers};

/// Files looked up in the store at once.
const PAGE: usize = 500;

/// Proves the files of a space. What differs is looked up again before it is told: others may
/// write meanwhile.
pub(super) async fn prove_files(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    pace: Pace,
    progress: &Progress,
    proof: &mut Proof,
) -> Result<(), FlushError> {
    // First: what comes to be kept from now on isn't taken for something the store lacks.
    let mut listed = bucket.list_files(space).await?;
    let mut known = HashSet::new();
    let note = |file: &KeptFile| {
        known.insert(FilePlace::of(space, file));
    };
    prove_kept_files(store, bucket, space, pace, progress, proof, note).await?;
    listed.retain(|file| !known.contains(&file.place));
    if listed.is_empty() {
        return Ok(());
    }
    let own = own_writers(store, bucket, space, 0).await?;
    listed.retain(|file| own.contains_key(&file.place.writer));
    let lacking = not_noted(store, bucket, space, &listed).await?;
    let mut named = ids_to_fetch(store, space).await?;
    // Of a file that is kept another copy may be there, which is none to go by.
    named.extend(known.iter().map(|place| place.file));
    // Without its list or its bytes, one may be on its way there.
    let is_left_over =
        |it: &&ListedFile| it.has_list && it.size > 0 && !named.contains(&it.place.file);
    let left_over = listed.iter().filter(is_left_over);
    proof.left_over_files = left_over.map(ListedFile::as_kept).collect();
    let lacking = lacking.into_iter().map(|file| Difference {
        what: What::FileNotInStore { file },
        mend: Mend::FromBucket,
    });
    proof.differences.extend(lacking);
    Ok(())
}

/// Proves the files that the store has as kept, each of which is told to `note`. That takes no memory
/// for those that are as they should be.
pub(super) async fn prove_kept_files(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    pace: Pace,
    progress: &Progress,
    proof: &mut Proof,
    mut note: impl FnMut(&KeptFile),
) -> Result<(), FlushError> {
    let mut after = None;
    loop {
        let page = store.kept_files(space, after, PAGE).await?;
        for file in &page {
            note(file);
            let fault = fault_of(bucket, space, file, pace, progress).await?;
            proof.files += 1;
            proof.file_bytes += file.named.size;
            let Some(fault) = fault else {
                continue;
            };
            if store.kept_file(space, &file.named.id).await? == Some(*file) {
                proof.differences.push(Difference {
                    what: What::File { file: *file, fault },
                    mend: match fault {
                        FileFault::List => Mend::FromBucket,
                        FileFault::Gone | FileFault::Damaged => Mend::ByDevices,
                    },
                });
            }
        }
        after = page.last().map(|file| file.named.id);
        if page.len() < PAGE {
            break;
        }
    }
    Ok(())
}

/// What is wrong with a file in the bucket, of which every chunk is read.
async fn fault_of(
    bucket: &Bucket,
    space: &ContentId,
    file: &KeptFile,
    pace: Pace,
    progress: &Progress,
) -> Result<Option<FileFault>, BucketError> {
    let (place, size) = (FilePlace::of(space, file), file.named.size);
    let list = bucket.chunk_list(&place, size).await?;
    let mut all: Vec<u8> = Vec::new();
    for start in (0..size).step_by(STRETCH as usize) {
        let began = Instant::now();
        let range = start..size.min(start + STRETCH);
        let mut digests = Vec::new();
        for _ in 0..READS {
            match bucket.digests(&place, range.clone()).await? {
                Some(found) => digests = found,
                None => return Ok(Some(FileFault::Gone)),
            }
            let is_listed = |list: &ChunkList| {
                let rest = list.as_bytes().get(all.len()..);
                rest.is_some_and(|rest| rest.starts_with(&digests))
            };
            if list.as_ref().is_none_or(is_listed) {
                break;
            }
        }
        all.extend(digests);
        progress.add_file_bytes(range.end - range.start);
        pace.rest(began).await;
    }
    Ok(match ChunkList::read(&file.named.id, size, &all) {
        Err(_) => Some(FileFault::Damaged),
        Ok(_) if list.is_none() => Some(FileFault::List),
        Ok(_) => None,
    })
}

/// Mends what a proof found of files: what the bucket lacks is to be fetched from devices again,
/// and what the store lacks it is told of. What is left over is to be deleted. Gives how many files
/// differed.
///
/// # Errors
/// The store or the bucket did not answer, or the lease is over. Called again it goes on.
pub async fn mend_files(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    proof: &Proof,
) -> Result<u64, FlushError> {
    let mut mended = 0;
    for difference in &proof.differences {
        match &difference.what {
            What::File { file, fault } => {
                let place = FilePlace::of(space, file);
                let list = match fault {
                    FileFault::List => bucket.made_list(&place, file.named.size).await?,
                    FileFault::Gone | FileFault::Damaged => None,
                };
                match list {
                    Some(list) => bucket.put_chunk_list(&place, &list).await?,
                    None => store.lose_file(lease, space, &file.named.id).await?,
                }
                // A missing file may come back, as from a copy of the bucket: never queue its deletion.
                if *fault == FileFault::Gone
                    && bucket
                        .file_size(&place)
                        .await?
                        .is_none_or(|size| size == file.named.size)
                {
                    store
                        .end_deleting_files(lease, space, &[file.named])
                        .await?;
                }
            }
            What::FileNotInStore { file } => {
                store
                    .keep_file(lease, space, &file.named, file.writer)
                    .await?;
            }
            _ => continue,
        }
        mended += 1;
    }
    for file in &proof.left_over_files {
        // One that no version names is among the dropped ones from now on.
        store
            .keep_file(lease, space, &file.named, file.writer)
            .await?;
    }
    Ok(mended)
}
