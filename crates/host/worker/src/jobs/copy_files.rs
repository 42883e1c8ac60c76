//! Copies pending files from the objects that other store writers have put in the bucket (05 §16.6
//! "Mirrors"). A file is pending if a version references it but the host has not stored it yet.
//!
//! The other writer may delete its objects at any time. The host therefore verifies each file and
//! uploads it under the host's own store writer, as it does with a file from a peer. Peers cannot
//! trigger this job.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use backup::{FILE_PART_BYTES, FileLocation, HostBucket, ListedFile};
use bucket::BucketError;
use engine::{SizeClass, StoreFailure, UploadOutcome};
use jobs::{Error, Job, Next};
use limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use parking_lot::Mutex;
use prometheus::IntCounter;
use rows::{IngestMode, PendingFile, part_bytes};
use store::{FetchingSpace, Lease, Shard, Store, StoreError};

use super::scan::{ScanResult, SpaceJob};
use crate::accounts::{Accounts, SpaceAccount};
use crate::connection::RouterHandle;
use crate::files::{UploadBudget, Uploader};

/// The most pending files that one query reads from the store.
const PAGE_SIZE: usize = 1_000;

/// The longest wait between two listings of a space's files in the bucket, as a multiple of the
/// interval between pulls. While a space's pending files stay unchanged, the wait starts at one
/// interval and doubles after each listing. This limit must be a power of two, so that the doubling
/// reaches it exactly.
const MAX_BACKOFF_INTERVALS: u64 = 32;

/// The most spaces for which the job remembers how many times it has found nothing to copy. If a
/// space's entry is evicted, its backoff restarts, and the job lists its files at the next
/// opportunity.
const MAX_BACKOFFS: usize = 16_384;

/// For each shard, the position at which the unfinished scan for spaces with pending files
/// continues. A space whose files are unavailable stays in the query's results, so a scan that
/// always started from the beginning might never get past such spaces. Clones share the cursors.
#[derive(Clone, Default)]
pub(super) struct ScanCursors(Arc<Mutex<HashMap<Shard, Option<FetchingSpace>>>>);

impl ScanCursors {
    /// Restarts the shard's scan from the beginning, even if the query for a page is in flight.
    pub(super) fn rewind(&self, shard: Shard) {
        self.0.lock().insert(shard, None);
    }

    fn take(&self, shard: Shard) -> Option<FetchingSpace> {
        self.0.lock().remove(&shard).flatten()
    }

    fn advance(&self, shard: Shard, last: FetchingSpace) {
        self.0.lock().entry(shard).or_insert(Some(last));
    }
}

/// A summary of a space's files, which the copy job compares between its executions. The summary
/// changes when the space references a new file that the host has yet to store, or when the host
/// stores a part of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    newest_pending: FileRef,
    pending_files: usize,
    stored_bytes: u64,
}

/// Counts, for each space, how many times in a row the copy job has found no change in the files
/// that the host has yet to store. The job lists the bucket less often as this count grows.
pub(super) struct IdleRuns(Mutex<Cache<ContentId, (Progress, u64)>>);

impl Default for IdleRuns {
    fn default() -> IdleRuns {
        IdleRuns(Mutex::new(Cache::new(MAX_BACKOFFS)))
    }
}

impl IdleRuns {
    fn get(&self, space: &ContentId, progress: Progress) -> u64 {
        let entry = self.0.lock().get(space);
        let entry = entry.filter(|(earlier, _)| *earlier == progress);
        entry.map_or(0, |(_, runs)| runs)
    }

    fn set(&self, space: ContentId, progress: Progress, runs: u64) {
        self.0.lock().insert(space, (progress, runs), 1);
    }
}

/// The job that looks in other store writers' objects in the bucket for files that a space
/// references but the host has not stored yet, and copies those files.
pub(super) struct FileCopier {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) uploader: Arc<Uploader>,
    pub(super) budget: Arc<UploadBudget>,
    pub(super) accounts: Arc<Accounts>,
    pub(super) router: RouterHandle,
    /// The most bytes of files that one space may store, or `None` if there is no limit.
    pub(super) file_quota: Option<u64>,
    /// How often shards are scanned for spaces with pending files. `None` if the bucket is not
    /// shared with other writers. In that case the job runs after a restore, and also whenever a
    /// lease is acquired or resumed, to repeat any copy that a restart or a handover interrupted.
    pub(super) interval: Option<Duration>,
    pub(super) cursors: ScanCursors,
    pub(super) idle_runs: IdleRuns,
    pub(super) damaged_copies: IntCounter,
}

impl SpaceJob for FileCopier {
    const SCAN_NAME: &'static str = "copy_files_scan";

    fn settings(&self) -> Job {
        let initial = Duration::from_secs(15);
        let max = Duration::from_secs(3_600);
        // An unshared bucket rarely has anything to copy, so keep its load low after a start.
        let concurrency = if self.interval.is_some() { 4 } else { 1 };
        Job::new("copy_files")
            .concurrency(concurrency)
            .backoff(initial, max)
    }

    fn scan_interval(&self) -> Duration {
        self.interval.unwrap_or(Duration::MAX)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let after = self.cursors.take(lease.shard);
        let page = self
            .store
            .spaces_with_files_to_fetch(lease.shard, after, limit)
            .await?;
        if let Some(last) = page.last().filter(|_| page.len() == limit) {
            self.cursors.advance(lease.shard, *last);
        }
        Ok(page.into_iter().map(|found| found.space).collect())
    }

    /// Always returns true, because `run` itself checks whether the space has files to copy. The
    /// default implementation must not be used: it calls `find`, which moves the shard's scan
    /// cursor forward, so the scan would skip a page of spaces.
    async fn is_needed(&self, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let pending = self.store.files_to_fetch(&space, None, PAGE_SIZE).await?;
        let Some(newest) = pending.files.first() else {
            return Ok(Next::Done);
        };
        let progress = Progress {
            newest_pending: newest.file_ref,
            pending_files: pending.files.len(),
            stored_bytes: pending.stored_bytes,
        };
        // A version may name a file that does not exist anywhere, and listing the bucket for it on
        // every run would be wasteful. While the set of files to fetch stays unchanged, list the
        // bucket at exponentially growing intervals.
        let runs = self.idle_runs.get(&space, progress) + 1;
        if runs.is_power_of_two() || runs.is_multiple_of(MAX_BACKOFF_INTERVALS) {
            self.copy_all(lease, space, pending.files).await?;
        }
        if self.interval.is_some() {
            self.idle_runs.set(space, progress, runs);
        }
        Ok(Next::Done)
    }
}

impl FileCopier {
    /// Lists the space's files in the bucket, and copies those that the space references but the
    /// host has not stored yet. `page` is the first page of the database's list of such files.
    async fn copy_all(
        &self,
        lease: &Lease,
        space: ContentId,
        mut page: Vec<PendingFile>,
    ) -> Result<(), Error> {
        let mut listed = self.bucket.list_files(&space).await?;
        // Do not copy from the host's own objects. If the host has an object for a file that it
        // still needs to fetch, that object is either damaged or part of an unfinished upload.
        let own = self.store.store_writers(&space).await?;
        listed.retain(|file| !own.contains(&file.location.writer));

        let mut copies: HashMap<FileRef, Vec<FileLocation>> = HashMap::new();
        // The key of `copies` includes the object's size as well as the file's id. A truncated
        // object has the wrong size, so the lookup for the complete file does not find it.
        for ListedFile { location, size, .. } in listed {
            let id = location.file;
            copies
                .entry(FileRef { id, size })
                .or_default()
                .push(location);
        }

        let mut result = Ok(());
        loop {
            for file in &page {
                if let Some(copies) = copies.get(&file.file_ref)
                    && self.fits_quota(&space, file).await?
                    && let Err(error) = self.copy(lease, space, file, copies).await
                {
                    // One unreadable file must not block the others.
                    result = Err(error);
                }
            }

            let Some(last) = page.last().filter(|_| page.len() == PAGE_SIZE) else {
                return result;
            };
            page = self
                .store
                .files_to_fetch(&space, Some(last), PAGE_SIZE)
                .await?
                .files;
        }
    }

    /// Whether the space may store `file`, under the limits that also apply to a file fetched from
    /// a peer. The payers' quotas are not checked for a partly stored file, because they were
    /// checked when its upload began.
    async fn fits_quota(&self, space: &ContentId, file: &PendingFile) -> Result<bool, StoreError> {
        let bytes = file.remaining_bytes();
        let is_started = !file.stored_parts.is_empty();
        let state = self.store.hosting_states(&[*space]).await?.pop().flatten();
        let is_allowed = match state.map(|state| state.policy.mode) {
            None | Some(IngestMode::SystemOnly) => false,
            Some(IngestMode::All) if is_started => true,
            Some(IngestMode::All) => {
                let account = SpaceAccount::open(&self.accounts, *space).await?;
                let room = account.available_file_storage(&[]).await?;
                room.is_none_or(|room| bytes <= room)
            }
        };
        let Some(quota) = self.file_quota.filter(|_| is_allowed) else {
            return Ok(is_allowed);
        };
        let stored = self
            .store
            .files_to_fetch(space, None, 1)
            .await?
            .stored_bytes;
        Ok(stored.saturating_add(bytes) <= quota)
    }

    /// Uploads the parts of a file that the host has not stored yet. Each part is read from the
    /// first of `copies` in which it is intact. If some part is intact in none of them, the upload
    /// stops. The host keeps the parts uploaded so far, and the file remains on the list of files
    /// to fetch.
    async fn copy(
        &self,
        lease: &Lease,
        space: ContentId,
        pending: &PendingFile,
        copies: &[FileLocation],
    ) -> Result<(), Error> {
        let bucket = &self.bucket;
        let file = pending.file_ref;
        let Some(list) = self
            .first_intact(copies, |copy| bucket.chunk_list(copy, file.size))
            .await?
        else {
            return Ok(());
        };

        let list = Arc::new(list);
        let upload = self
            .uploader
            .for_space(space, *lease)
            .file(file, Arc::clone(&list));

        let parts = u32::try_from(file.size.div_ceil(FILE_PART_BYTES))?;
        let claimant = SpaceAccount::open(&self.accounts, space).await?.claimant();
        for part in (0..parts).filter(|part| !pending.stored_parts.contains(part)) {
            let start = u64::from(part) * FILE_PART_BYTES;
            let bytes = part_bytes(&file, part);
            let _memory = self
                .budget
                .reserve(claimant, SizeClass::of(file.size), bytes.try_into()?)
                .await;
            let read = |copy| bucket.verified_chunks(copy, &list, start..start + bytes);
            let Some(chunks) = self.first_intact(copies, read).await? else {
                return Ok(());
            };
            if !is_stored(upload.upload_part(part, chunks).await)? {
                return Ok(());
            }
        }

        if parts == 1 || is_stored(upload.complete().await)? {
            // The file is now stored. If the space is open, make its task stop fetching the file
            // from peers and reload how much storage the space uses.
            self.router.rescan_files(space).await;
        }
        Ok(())
    }

    /// Tries `read` on each of `copies`, and returns the first value found. Returns an error only
    /// if no value was found and a read failed.
    async fn first_intact<'a, T, R>(
        &self,
        copies: &'a [FileLocation],
        read: impl Fn(&'a FileLocation) -> R,
    ) -> Result<Option<T>, BucketError>
    where
        R: Future<Output = Result<Option<T>, BucketError>>,
    {
        let mut result = Ok(None);
        for copy in copies {
            match read(copy).await {
                Ok(Some(found)) => return Ok(Some(found)),
                Ok(None) => self.damaged_copies.inc(),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Whether an upload step stored its data. False means that the file is no longer referenced, or
/// that its upload was restarted.
fn is_stored(outcome: Result<UploadOutcome, StoreFailure>) -> Result<bool, Error> {
    let outcome = outcome.map_err(|_| "a file could not be uploaded; see the preceding errors")?;
    Ok(outcome == UploadOutcome::Stored)
}
