//! Copies pending files that other store writers have put in the bucket (05 §16.6 "Mirrors").
//!
//! A copy is verified and uploaded under the host's own store writer, like a file from a peer,
//! because the other writer may delete its objects. Peers cannot trigger the job.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bucket::{Bucket, BucketError, FILE_PART_BYTES, FileLocation, ListedFile};
use engine::rows::{IngestMode, PendingFile, part_bytes};
use engine::{StoreFailure, UploadOutcome};
use jobs::{Error, Job, Next};
use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use parking_lot::Mutex;
use store::{FetchingSpace, Lease, Shard, Store, StoreError};

use super::scan::{ScanResult, SpaceJob};
use crate::connection::RouterHandle;
use crate::files::{FirstPartSlot, UploadBudget, Uploader};
use crate::hosting::HostingContext;

/// Pending files per store query.
const PAGE_SIZE: usize = 1_000;

/// The job that copies files.
pub(super) struct FileCopier {
    pub(super) store: Arc<dyn Store>,
    pub(super) bucket: Bucket,
    pub(super) uploader: Arc<Uploader>,
    pub(super) budget: Arc<UploadBudget>,
    pub(super) hosting: Option<Arc<HostingContext>>,
    pub(super) router: RouterHandle,
    /// The limit on one space's file bytes.
    pub(super) file_quota: Option<u64>,
    /// `None` if the bucket is not shared, in which case only a restore triggers the job.
    pub(super) interval: Option<Duration>,
    /// Where each unfinished scan continues. A space whose files are unavailable stays in the
    /// results, so a scan cannot start from the top for each page.
    pub(super) cursors: Mutex<HashMap<Shard, FetchingSpace>>,
}

impl SpaceJob for FileCopier {
    const SCAN_NAME: &'static str = "copy_files_scan";

    fn settings(&self) -> Job {
        let (initial, max) = (Duration::from_secs(15), Duration::from_secs(3_600));
        Job::new("copy_files").concurrency(4).backoff(initial, max)
    }

    fn scan_interval(&self) -> Duration {
        self.interval.unwrap_or(Duration::MAX)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        if self.interval.is_none() {
            return Ok(Vec::new());
        }
        let after = self.cursors.lock().remove(&lease.shard);
        let page = self
            .store
            .spaces_with_files_to_fetch(lease.shard, after, limit)
            .await?;
        if let Some(last) = page.last().filter(|_| page.len() == limit) {
            self.cursors.lock().insert(lease.shard, *last);
        }
        Ok(page.into_iter().map(|found| found.space).collect())
    }

    /// A run begins with its own check, and `find` would advance the scan.
    async fn is_needed(&self, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let mut page = self
            .store
            .files_to_fetch(&space, None, PAGE_SIZE)
            .await?
            .files;
        if page.is_empty() {
            return Ok(Next::Done);
        }
        let listed = self.bucket.list_files(&space).await?;
        let mut copies: HashMap<FileRef, Vec<FileLocation>> = HashMap::new();
        // The size is part of the key, so a truncated copy matches no pending file.
        for ListedFile { location, size, .. } in listed {
            let id = location.file;
            copies
                .entry(FileRef { id, size })
                .or_default()
                .push(location);
        }
        let mut result = Ok(Next::Done);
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
}

impl FileCopier {
    /// Applies the same limits as a fetch from a peer. A partly stored file has already passed the
    /// subscribers' quota.
    async fn fits_quota(&self, space: &ContentId, file: &PendingFile) -> Result<bool, StoreError> {
        let (bytes, is_started) = (file.remaining_bytes(), !file.stored_parts.is_empty());
        let state = self.store.hosting_states(&[*space]).await?.pop().flatten();
        let is_allowed = match (state.map(|state| state.policy.mode), &self.hosting) {
            (None | Some(IngestMode::SystemOnly { .. }), _) => false,
            (Some(IngestMode::All), Some(hosting)) if !is_started => {
                let remaining = hosting.remaining_quota(space).await?;
                remaining.is_none_or(|remaining| bytes <= remaining)
            }
            (Some(IngestMode::All), _) => true,
            (Some(IngestMode::NoNewFiles), _) => is_started,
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

    /// Uploads the missing parts of a file, each from the first of `copies` in which it is intact.
    /// If there is none, the file stays pending and keeps the parts uploaded so far.
    async fn copy(
        &self,
        lease: &Lease,
        space: ContentId,
        pending: &PendingFile,
        copies: &[FileLocation],
    ) -> Result<(), Error> {
        let (bucket, file) = (&self.bucket, pending.file_ref);
        let Some(list) = first_intact(copies, |copy| bucket.chunk_list(copy, file.size)).await?
        else {
            return Ok(());
        };
        let list = Arc::new(list);
        let upload = self
            .uploader
            .for_space(space, *lease)
            .file(file, Arc::clone(&list));
        let parts = u32::try_from(file.size.div_ceil(FILE_PART_BYTES))?;
        for part in (0..parts).filter(|part| !pending.stored_parts.contains(part)) {
            let (start, bytes) = (u64::from(part) * FILE_PART_BYTES, part_bytes(&file, part));
            let _memory = self
                .budget
                .reserve(bytes.try_into()?, FirstPartSlot::default())
                .await;
            let read = |copy| bucket.verified_chunks(copy, &list, start..start + bytes);
            let Some(chunks) = first_intact(copies, read).await? else {
                return Ok(());
            };
            if !is_stored(upload.upload_part(part, chunks).await)? {
                return Ok(());
            }
        }
        if parts == 1 || is_stored(upload.complete().await)? {
            // An open space stops fetching the file, and reads its usage again.
            self.router.rescan_files(space).await;
        }
        Ok(())
    }
}

/// The first value that `read` finds in `copies`. Fails only if there is none and a read failed.
async fn first_intact<'a, T, R>(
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
            Ok(None) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Whether an upload step succeeded. If not, the file is no longer wanted or its upload restarted.
fn is_stored(outcome: Result<UploadOutcome, StoreFailure>) -> Result<bool, Error> {
    let outcome = outcome.map_err(|_| "a file could not be uploaded; see the preceding errors")?;
    Ok(outcome == UploadOutcome::Stored)
}
