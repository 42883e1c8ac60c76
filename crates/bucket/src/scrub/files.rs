//! Scrubs and repairs a space's files: verifies every chunk of the stored files, and finds
//! unrecorded files in the bucket.

use std::collections::HashSet;
use std::time::Instant;

use minca_record::content_id::ContentId;
use minca_record::files::ChunkList;
use store::{Lease, Store, StoredFile};

use super::inconsistency::{FileFault, Inconsistency, InconsistencyKind, RepairSource};
use super::{ScrubProgress, ScrubReport, ScrubThrottle};
use crate::bucket::{Bucket, READ_ATTEMPTS};
use crate::error::BucketError;
use crate::files::{
    FileLocation, ListedFile, SCAN_RANGE_BYTES, pending_file_ids, unrecorded_files,
};
use crate::flush::{FlushError, own_writers};

/// Files per store query.
const PAGE_SIZE: usize = 500;

/// Scrubs a space's files. Each inconsistency is confirmed against the store before it is reported,
/// because of concurrent writes.
pub(super) async fn scrub_files(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
    report: &mut ScrubReport,
) -> Result<(), FlushError> {
    // List first, so that files stored during the scrub are not reported as unrecorded.
    let mut listed = bucket.list_files(space).await?;
    let mut known = HashSet::new();
    let visit = |file: &StoredFile| {
        known.insert(FileLocation::from_stored(space, file));
    };
    scrub_stored_files(store, bucket, space, throttle, progress, report, visit).await?;
    listed.retain(|file| !known.contains(&file.location));
    if listed.is_empty() {
        return Ok(());
    }
    let own = own_writers(store, bucket, space, 0).await?;
    listed.retain(|file| own.contains_key(&file.location.writer));
    let unrecorded = unrecorded_files(store, bucket, space, &listed).await?;
    let mut referenced = pending_file_ids(store, space).await?;
    // A stored file may have a second copy, which is not orphaned.
    referenced.extend(known.iter().map(|location| location.file));
    // A file without its chunk list or its content may still be uploading.
    let is_orphaned = |file: &&ListedFile| {
        file.has_list && file.size > 0 && !referenced.contains(&file.location.file)
    };
    let orphaned = listed.iter().filter(is_orphaned);
    report.orphaned_files = orphaned.map(|file| file.to_stored()).collect();
    let unrecorded = unrecorded.into_iter().map(|file| Inconsistency {
        kind: InconsistencyKind::FileNotInStore { file },
        repair_source: RepairSource::Bucket,
    });
    report.inconsistencies.extend(unrecorded);
    Ok(())
}

/// Scrubs the stored files and calls `visit` for each. Uses no memory per intact file.
pub(super) async fn scrub_stored_files(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
    report: &mut ScrubReport,
    mut visit: impl FnMut(&StoredFile),
) -> Result<(), FlushError> {
    let mut after = None;
    loop {
        let page = store.stored_files(space, after, PAGE_SIZE).await?;
        for file in &page {
            visit(file);
            let fault = verify_file(bucket, space, file, throttle, progress).await?;
            report.files += 1;
            report.file_bytes += file.named.size;
            let Some(fault) = fault else {
                continue;
            };
            if store.stored_file(space, &file.named.id).await? == Some(*file) {
                report.inconsistencies.push(Inconsistency {
                    kind: InconsistencyKind::File { file: *file, fault },
                    repair_source: match fault {
                        FileFault::ChunkList => RepairSource::Bucket,
                        FileFault::Missing | FileFault::Corrupt => RepairSource::Devices,
                    },
                });
            }
        }
        after = page.last().map(|file| file.named.id);
        if page.len() < PAGE_SIZE {
            break;
        }
    }
    Ok(())
}

/// Reads every chunk of a file and returns its fault, if any.
async fn verify_file(
    bucket: &Bucket,
    space: &ContentId,
    file: &StoredFile,
    throttle: ScrubThrottle,
    progress: &ScrubProgress,
) -> Result<Option<FileFault>, BucketError> {
    let (location, size) = (FileLocation::from_stored(space, file), file.named.size);
    let list = bucket.chunk_list(&location, size).await?;
    let mut all_digests: Vec<u8> = Vec::new();
    for start in (0..size).step_by(SCAN_RANGE_BYTES as usize) {
        let started_at = Instant::now();
        let range = start..size.min(start + SCAN_RANGE_BYTES);
        let mut digests = Vec::new();
        for _ in 0..READ_ATTEMPTS {
            match bucket.chunk_digests(&location, range.clone()).await? {
                Some(found) => digests = found,
                None => return Ok(Some(FileFault::Missing)),
            }
            let matches_list = |list: &ChunkList| {
                let rest = list.as_bytes().get(all_digests.len()..);
                rest.is_some_and(|rest| rest.starts_with(&digests))
            };
            if list.as_ref().is_none_or(matches_list) {
                break;
            }
        }
        all_digests.extend(digests);
        progress.add_file_bytes(range.end - range.start);
        throttle.pause(started_at).await;
    }
    Ok(match ChunkList::parse(&file.named.id, size, &all_digests) {
        Err(_) => Some(FileFault::Corrupt),
        Ok(_) if list.is_none() => Some(FileFault::ChunkList),
        Ok(_) => None,
    })
}

/// Repairs the file inconsistencies in `report` and returns their number. Lost files are queued to
/// be fetched from devices again, unrecorded files are recorded, and orphaned files are queued for
/// deletion.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired. A retry resumes the work.
pub async fn repair_files(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    report: &ScrubReport,
) -> Result<u64, FlushError> {
    let mut repaired = 0;
    for inconsistency in &report.inconsistencies {
        match &inconsistency.kind {
            InconsistencyKind::File { file, fault } => {
                let location = FileLocation::from_stored(space, file);
                let list = match fault {
                    FileFault::ChunkList => {
                        bucket
                            .compute_chunk_list(&location, file.named.size)
                            .await?
                    }
                    FileFault::Missing | FileFault::Corrupt => None,
                };
                match list {
                    Some(list) => bucket.put_chunk_list(&location, &list).await?,
                    None => store.mark_file_lost(lease, space, &file.named.id).await?,
                }
                // A missing file may reappear, for example from a bucket replica. Never queue its
                // deletion.
                if *fault == FileFault::Missing
                    && bucket
                        .file_size(&location)
                        .await?
                        .is_none_or(|size| size == file.named.size)
                {
                    store
                        .finish_deleting_files(lease, space, &[file.named])
                        .await?;
                }
            }
            InconsistencyKind::FileNotInStore { file } => {
                store
                    .finish_file_upload(lease, space, &file.named, file.writer)
                    .await?;
            }
            _ => continue,
        }
        repaired += 1;
    }
    for file in &report.orphaned_files {
        // Recording an unreferenced file marks it as dropped.
        store
            .finish_file_upload(lease, space, &file.named, file.writer)
            .await?;
    }
    Ok(repaired)
}
