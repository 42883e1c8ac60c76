//! Verifies several spaces at once. They share the validation threads, the memory for large spaces
//! and files, and the database's connections.

use std::cell::RefCell;
use std::io::Write;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use backup::{
    Findings, HostBucket, InconsistencyKind, ScrubPosition, ScrubResources, ScrubThrottle, Scrubber,
};
use futures::{StreamExt, TryStreamExt, stream};
use minca_record::content_id::ContentId;
use store::{ConcurrencyLimit, Store};
use terminal::progress;
use units::plural;

use super::{PAGE_SIZE, PROGRESS_INTERVAL, Report};

/// A small space spends most of its time waiting for the bucket.
pub const CONCURRENT_SPACES: usize = 16;

/// Compares spaces with their backups, and adds the results to a report.
pub struct SpaceVerifier<'a> {
    store: Arc<Store>,
    is_shared: bool,
    bucket: HostBucket,
    throttle: ScrubThrottle,
    resources: Arc<ScrubResources>,
    pub progress: RefCell<Progress<'a>>,
}

pub struct Progress<'a> {
    pub report: Report,
    out: &'a mut dyn Write,
    printed_at: Instant,
}

impl<'a> SpaceVerifier<'a> {
    /// Uses at most `connections` of `store` at once. `is_shared` is whether a host may be running.
    pub fn new(
        store: &Store,
        connections: u32,
        is_shared: bool,
        bucket: HostBucket,
        report: Report,
        out: &'a mut dyn Write,
    ) -> SpaceVerifier<'a> {
        let limit = Arc::new(ConcurrencyLimit::new(connections as usize));
        let throttle = ScrubThrottle::unlimited();
        SpaceVerifier {
            store: store.with_middleware(limit),
            is_shared,
            bucket,
            throttle,
            resources: ScrubResources::new(throttle.threads),
            progress: RefCell::new(Progress {
                report,
                out,
                printed_at: Instant::now(),
            }),
        }
    }

    pub fn into_report(self) -> Report {
        self.progress.into_inner().report
    }

    /// Verifies `spaces`, and reports them in that order. Returns those that the host does not
    /// keep.
    pub async fn verify_all(&self, spaces: &[ContentId]) -> Result<Vec<ContentId>> {
        // Sort afterwards, because an ordered stream would make the other spaces wait for a slow
        // one.
        let checks = stream::iter(spaces.iter().enumerate()).map(|(index, space)| async move {
            self.verify(space).await.map(|findings| (index, findings))
        });
        let mut results: Vec<_> = checks
            .buffer_unordered(CONCURRENT_SPACES)
            .try_collect()
            .await?;
        results.sort_unstable_by_key(|(index, _)| *index);

        let report = &mut self.progress.borrow_mut().report;
        let mut unknown = Vec::new();
        for (space, (_, findings)) in spaces.iter().zip(results) {
            match findings {
                Some(findings) => report.add_findings(space, findings),
                None => unknown.push(*space),
            }
        }
        Ok(unknown)
    }

    /// Takes one pass over a space. Returns `None` if the host does not keep the space.
    async fn verify(&self, space: &ContentId) -> Result<Option<Findings>> {
        let mut next = Some(ScrubPosition::default());
        let mut findings = Findings::default();
        let mut is_pending = self.is_document_pending(space).await?;
        while let Some(position) = next {
            let scrubber = Scrubber::new(&self.store, &self.bucket, space, self.throttle);
            let Some(mut slice) = scrubber.sharing(&self.resources).slice(position).await? else {
                return Ok(None);
            };
            is_pending |= self.is_document_pending(space).await?;
            slice.remove(|kind| is_pending && *kind == InconsistencyKind::MissingMetadata);
            findings.add(&slice);
            // A missing or unreadable version could reference any file.
            slice.orphaned_files.retain(|_| findings.is_empty());
            next = slice.next;
            let missing_files = if next.is_none() && !slice.is_restore_pending {
                self.count_missing_files(space).await?
            } else {
                0
            };

            let mut progress = self.progress.borrow_mut();
            progress.report.missing_files += missing_files;
            progress.report.add_slice(&slice);
            progress.report.spaces += u64::from(next.is_none());
            progress.print();
        }
        Ok(Some(findings))
    }

    /// Counts the files that the space's versions name, and that the host has never stored. A
    /// version names its files outside its body, so this includes those of encrypted records.
    async fn count_missing_files(&self, space: &ContentId) -> Result<u64> {
        let store = &self.store;
        let mut count = 0;
        let mut after = None;
        loop {
            let mut page = store
                .files_to_fetch(space, after.as_ref(), PAGE_SIZE)
                .await?;
            for pending in &page.files {
                // A lost file is reported as a difference. A stored one is pending too if some
                // version names it with a wrong size.
                let id = pending.file_ref.id;
                let kept = store.kept_files(space, Bound::Included(id), 1).await?;
                count += u64::from(kept.iter().all(|kept| kept.file.file_ref.id != id));
            }
            after = page.files.pop();
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Whether a running worker has yet to write or remove the space's document.
    async fn is_document_pending(&self, space: &ContentId) -> Result<bool> {
        Ok(self.is_shared
            && self.store.pending_metadata_backup(space).await?.is_some()
            && !self.store.cluster_snapshot().await?.workers.is_empty())
    }
}

impl Progress<'_> {
    fn print(&mut self) {
        let text = format!(
            "Verified {}: {}, {}, {} MiB of files",
            plural(self.report.spaces, "space"),
            plural(self.report.versions, "version"),
            plural(self.report.segments, "segment"),
            self.report.file_bytes >> 20,
        );
        if progress::is_shown() {
            progress::show(text);
        } else if self.printed_at.elapsed() >= PROGRESS_INTERVAL {
            self.printed_at = Instant::now();
            // The pipe may be closed.
            let _ = writeln!(self.out, "{text}");
        }
    }
}
