//! Scrubs a space's files: verifies every chunk of the stored files, and finds unrecorded files in
//! the bucket.

use std::collections::HashSet;
use std::time::Instant;

use minca_record::files::ChunkList;
use store::StoredFile;

use super::Scrubber;
use super::report::{FileFault, InconsistencyKind, RepairSource, ScrubReport};
use crate::client::READ_ATTEMPTS;
use crate::error::{BackupError, BucketError};
use crate::files::{ListedFile, SCAN_RANGE_BYTES, pending_file_ids, unrecorded_files};
use crate::keys::FileLocation;
use crate::metadata::own_writers;

/// Files per store query.
const PAGE_SIZE: usize = 500;

impl Scrubber<'_> {
    /// Scrubs the stored files, and then looks for unrecorded and orphaned ones.
    pub(super) async fn scrub_files(self, report: &mut ScrubReport) -> Result<(), BackupError> {
        let (store, bucket, space) = (self.store, self.bucket, self.space);
        // List first, so that files stored during the scrub are not reported as unrecorded.
        let mut listed = bucket.list_files(space).await?;
        let mut known = HashSet::new();
        let visit = |file: &StoredFile| {
            known.insert(FileLocation::from_stored(space, file));
        };
        self.scrub_stored_files(report, visit).await?;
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
        for file in unrecorded {
            let kind = InconsistencyKind::FileNotInStore { file };
            report.add(kind, RepairSource::Bucket);
        }
        Ok(())
    }

    /// Scrubs the stored files and calls `visit` for each. Uses no memory per intact file.
    pub(super) async fn scrub_stored_files(
        self,
        report: &mut ScrubReport,
        mut visit: impl FnMut(&StoredFile),
    ) -> Result<(), BackupError> {
        let (store, space) = (self.store, self.space);
        let mut after = None;
        loop {
            let page = store.stored_files(space, after, PAGE_SIZE).await?;
            for file in &page {
                visit(file);
                let fault = self.verify_file(file).await?;
                report.files += 1;
                report.file_bytes += file.file_ref.size;
                let Some(fault) = fault else {
                    continue;
                };
                // The file may have been deleted or replaced concurrently.
                if store.stored_file(space, &file.file_ref.id).await? == Some(*file) {
                    let kind = InconsistencyKind::File { file: *file, fault };
                    match fault {
                        FileFault::ChunkList => report.add(kind, RepairSource::Bucket),
                        FileFault::Missing | FileFault::Corrupt => {
                            report.add(kind, RepairSource::Devices)
                        }
                    }
                }
            }
            after = page.last().map(|file| file.file_ref.id);
            if page.len() < PAGE_SIZE {
                return Ok(());
            }
        }
    }

    /// Reads every chunk of a file and returns its fault, if any.
    async fn verify_file(self, file: &StoredFile) -> Result<Option<FileFault>, BucketError> {
        let (bucket, space) = (self.bucket, self.space);
        let (location, size) = (FileLocation::from_stored(space, file), file.file_ref.size);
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
            self.progress.add_file_bytes(range.end - range.start);
            self.throttle.pause(started_at).await;
        }
        Ok(
            match ChunkList::parse(&file.file_ref.id, size, &all_digests) {
                Err(_) => Some(FileFault::Corrupt),
                Ok(_) if list.is_none() => Some(FileFault::ChunkList),
                Ok(_) => None,
            },
        )
    }
}
