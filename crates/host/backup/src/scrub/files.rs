//! Scrubs a space's files. Verifies every chunk of the files that are recorded as stored or as
//! lost, and finds unrecorded files in the bucket.

use std::collections::HashSet;
use std::ops::Bound;

use minca_record::files::{ChunkList, FileId};
use store::{KeptFile, KeptSpace, StoreError, StoredFile};

use super::report::{FileFault, InconsistencyKind, RepairSource, ScrubReport};
use super::{REQUEST_BYTES, ScrubPosition, Scrubber};
use crate::error::{BackupError, BucketError};
use crate::files::{BATCH_FILES, SCAN_RANGE_BYTES, pending_copies, read_batch};
use crate::host_bucket::READ_ATTEMPTS;
use crate::keys::FileLocation;
use crate::metadata::Writers;

/// Files per store query.
const PAGE_SIZE: usize = 500;

/// The search for unrecorded files is skipped in a space with more files than this, because it
/// needs about 200 bytes of memory per file.
const MAX_LISTED_FILES: u64 = 500_000;

type VerifiedFile = (StoredFile, Result<Option<FileFault>, BucketError>);

impl Scrubber<'_> {
    /// Checks one file. If the file is not intact at its recorded location, also searches the
    /// bucket for another copy. Returns the findings, and the cost in bytes as
    /// [`ScrubThrottle`](super::ScrubThrottle) counts them.
    ///
    /// # Errors
    /// The store or the bucket failed.
    pub async fn scrub_file(mut self, id: FileId) -> Result<(ScrubReport, u64), BackupError> {
        let is_in_place = match self.kept_file(id).await? {
            Some(kept) => {
                let fault = self.verify_file(&kept.file).await?;
                self.report_file(kept, fault).await?
            }
            None => false,
        };
        if !is_in_place && let Some(row) = self.store.kept_space(self.space).await? {
            self.check_unrecorded_files(&row, Some(id)).await?;
        }
        Ok((self.report, self.cost.into_inner()))
    }

    /// Checks the batch of files that follows `after`. The returned position is that of the batch's
    /// last file.
    pub(super) async fn check_next_files(
        &mut self,
        after: Option<[u8; 32]>,
    ) -> Result<Option<ScrubPosition>, BackupError> {
        let after = after
            .map(FileId::from_bytes)
            .map_or(Bound::Unbounded, Bound::Excluded);
        // An incremental pass skips most files, so it looks further ahead.
        let limit = self.changes.as_ref().map_or(BATCH_FILES, |_| PAGE_SIZE);
        let mut page = self.store.kept_files(self.space, after, limit).await?;
        let position = |file: &StoredFile| ScrubPosition::Files(Some(*file.file_ref.id.as_bytes()));
        let mut next = page.last().map(|kept| position(&kept.file));
        if let Some(changes) = &self.changes {
            page.retain(|kept| {
                kept.is_lost || changes.has_file(self.bucket, self.space, &kept.file)
            });
            self.pace(0).await;
        }

        let files: Vec<_> = page.iter().map(|kept| kept.file).collect();
        let faults = self.verify_batch(&mut &files[..]).await?;
        for (kept, (file, fault)) in page.into_iter().zip(faults) {
            if let Some(fault) = self.report_failure(fault)? {
                self.report_file(kept, fault).await?;
            }
            next = Some(position(&file));
        }
        Ok(next)
    }

    async fn kept_file(&self, id: FileId) -> Result<Option<KeptFile>, StoreError> {
        let from = Bound::Included(id);
        let found = self.store.kept_files(self.space, from, 1).await?.pop();
        Ok(found.filter(|kept| kept.file.file_ref.id == id))
    }

    /// Counts a verified file and reports any inconsistency. Returns whether the file's content is
    /// intact at its recorded location.
    async fn report_file(
        &mut self,
        kept: KeptFile,
        fault: Option<FileFault>,
    ) -> Result<bool, BackupError> {
        let KeptFile { file, is_lost } = kept;
        self.report.files += 1;
        self.report.file_bytes += file.file_ref.size;

        let (kind, source) = match fault {
            None if !is_lost => return Ok(true),
            Some(fault @ (FileFault::Missing | FileFault::Corrupt)) => (
                InconsistencyKind::File { file, fault },
                RepairSource::Devices,
            ),
            Some(fault) if !is_lost => (
                InconsistencyKind::File { file, fault },
                RepairSource::Bucket,
            ),
            _ => (
                InconsistencyKind::FileNotInStore { file },
                RepairSource::Bucket,
            ),
        };

        // Report the inconsistency only if the file's row is unchanged, because the file may have
        // been deleted or replaced during the check.
        if self.kept_file(file.file_ref.id).await? == Some(kept) {
            self.report.add(kind, source);
        }
        Ok(source == RepairSource::Bucket)
    }

    /// Lists the space's files in the bucket, and reports the files that the database does not
    /// record and the missing writer markers. If `only` is given, the other files are ignored.
    pub(super) async fn check_unrecorded_files(
        &mut self,
        row: &KeptSpace,
        only: Option<FileId>,
    ) -> Result<(), BackupError> {
        let store = self.store;
        let bucket = self.bucket;
        let space = self.space;
        if row.file_refs > MAX_LISTED_FILES {
            return Ok(());
        }

        // List the bucket before reading the database's file rows. In the opposite order, a file
        // that was stored between the two reads would be reported as unrecorded.
        let mut listed = bucket.list_files(space).await?;
        self.pace(64 * listed.len() as u64).await;
        listed.retain(|file| file.size > 0 && only.is_none_or(|id| id == file.location.file));
        if listed.is_empty() {
            return Ok(());
        }

        let mut writers = Writers::read(store, bucket, space).await?;
        let stored = self.stored_locations().await?;
        for file in &listed {
            let writer = file.location.writer;
            // If the database records a file as stored under a store writer, that writer is the
            // host's own. This holds even if the writer has neither a marker nor a database row,
            // because a restore adopts files without recording their store writers.
            if stored.contains(&file.location) && writers.own.insert(writer) {
                writers.unmarked.insert(writer);
            }
            if writers.unmarked.remove(&writer) {
                self.report.add(
                    InconsistencyKind::MissingMarker { writer },
                    RepairSource::Store,
                );
            }
        }

        listed.retain(|file| {
            !stored.contains(&file.location) && writers.own.contains(&file.location.writer)
        });
        let mut copies = Vec::new();
        for file in pending_copies(store, space, &listed).await? {
            // These files are in the bucket, although the database records them as yet to be
            // fetched. Skip a copy that is at the location that the database records for the file.
            // In that case, either the file is marked as lost and `check_next_files` has already
            // verified the copy, or the upload is still in progress.
            let recorded = store.file_upload(space, &file.file_ref).await?;
            if recorded.is_none_or(|upload| upload.writer != file.writer) {
                copies.push(file);
            }
        }

        let mut remaining = &copies[..];
        while !remaining.is_empty() {
            for (file, fault) in self.verify_batch(&mut remaining).await? {
                if let Some(None | Some(FileFault::ChunkList)) = self.report_failure(fault)? {
                    self.report.add(
                        InconsistencyKind::FileNotInStore { file },
                        RepairSource::Bucket,
                    );
                }
            }
        }

        // Report the files that the database does not know. Skip a file without a chunk list,
        // because its upload may still be in progress.
        for file in listed.iter().filter(|file| file.has_list && only.is_none()) {
            if !store.knows_file(space, &file.location.file).await? {
                self.report.orphaned_files.push(file.to_stored());
            }
        }
        Ok(())
    }

    async fn stored_locations(&self) -> Result<HashSet<FileLocation>, BackupError> {
        let mut known = HashSet::new();
        let mut after = None;
        loop {
            let page = self
                .store
                .stored_files(self.space, after, PAGE_SIZE)
                .await?;
            known.extend(
                page.iter()
                    .map(|file| FileLocation::from_stored(self.space, file)),
            );
            after = page.last().map(|file| file.file_ref.id);
            if page.len() < PAGE_SIZE {
                return Ok(known);
            }
        }
    }

    /// Removes the first batch from `files` and verifies it. Returns each file of the batch with
    /// its fault, if any, or with the failure of its own objects.
    async fn verify_batch(
        &self,
        files: &mut &[StoredFile],
    ) -> Result<Vec<VerifiedFile>, BucketError> {
        // A batch starts at once, so limit its cost to that of a slice. The rate limit would
        // otherwise allow bursts of many seconds' worth of reads.
        let mut cost = 0;
        let is_affordable = |file: &&StoredFile| {
            cost += file.file_ref.size + 2 * REQUEST_BYTES;
            cost <= self.throttle.slice_bytes
        };
        let count = files
            .iter()
            .take(BATCH_FILES)
            .take_while(is_affordable)
            .count();
        let mut affordable = &files[..count.max(1).min(files.len())];

        let verify = |&file: &StoredFile| async move {
            match self.verify_file(&file).await {
                fault @ (Ok(_) | Err(BucketError::ObjectFailed(_))) => Ok((file, fault)),
                Err(error) => Err(error),
            }
        };
        let verified = read_batch(&mut affordable, |file| file.file_ref.size, verify).await?;
        *files = &files[verified.len()..];
        Ok(verified)
    }

    /// Reads every chunk of a file and returns its fault, if any.
    async fn verify_file(&self, file: &StoredFile) -> Result<Option<FileFault>, BucketError> {
        let bucket = self.bucket;
        let location = FileLocation::from_stored(self.space, file);
        let size = file.file_ref.size;
        let _permit = self.resources.admit_file(size).await;

        let read_list = || bucket.chunk_list(&location, size);
        let list = bucket.read_object(read_list).await?;
        self.pace(0).await;

        let mut all_digests: Vec<u8> = Vec::new();
        for start in (0..size).step_by(SCAN_RANGE_BYTES as usize) {
            let range = start..size.min(start + SCAN_RANGE_BYTES);
            let mut digests = Vec::new();
            for _ in 0..READ_ATTEMPTS {
                let read_range = || bucket.chunk_digests(&location, range.clone());
                match bucket.read_object(read_range).await? {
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
            self.pace(range.end - range.start).await;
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
