//! Verifies each space against the bucket, slowly and one at a time, and repairs damaged files.

use std::sync::Arc;

use bucket::{
    BackupError, Bucket, ScrubProgress, ScrubReport, ScrubThrottle, repair_files, scrub_files_only,
    scrub_space,
};
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use prometheus::{IntCounterVec, IntGauge};
use store::{Lease, Store};
use tokio::time::Duration;

use super::pause::Pause;
use super::restore::Restorer;
use super::scan::{ScanQueue, ScanResult, SpaceJob, scan_interval};
use crate::shards::LeaseWatch;

/// Limits a scrub to 5% of one CPU.
const THROTTLE: ScrubThrottle = ScrubThrottle {
    threads: 1,
    sleep_factor: 19,
};

/// Approximate memory that a scrub needs per version.
const VERSION_BYTES: u64 = 200;

/// A scrub's memory limit is `space_memory` divided by this. It does not count against
/// `space_memory`.
const MEMORY_DIVISOR: u64 = 4;

/// The result of scrubbing one space.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScrubOutcome {
    Intact,
    /// Only files were scrubbed, because the versions would not fit in memory.
    FilesOnly,
    Repaired,
    Damaged,
}

impl ScrubOutcome {
    fn label(self) -> &'static str {
        match self {
            ScrubOutcome::Intact => "ok",
            ScrubOutcome::FilesOnly => "files_only",
            ScrubOutcome::Repaired => "repaired",
            ScrubOutcome::Damaged => "damaged",
        }
    }
}

/// The scrub job.
pub(super) struct Scrubber {
    pub(super) store: Arc<Store>,
    pub(super) bucket: Bucket,
    pub(super) leases: LeaseWatch,
    pub(super) pause: Arc<Pause>,
    pub(super) restorer: Arc<Restorer>,
    /// How often each space is scrubbed.
    pub(super) interval: Duration,
    pub(super) space_memory: usize,
    pub(super) results: IntCounterVec,
    pub(super) oldest_scrub: IntGauge,
}

impl SpaceJob for Scrubber {
    const SCAN_NAME: &'static str = "scrub_scan";

    fn settings(&self) -> Job {
        Job::new("scrub").backoff(Duration::from_secs(600), self.scan_interval())
    }

    fn scan_interval(&self) -> Duration {
        scan_interval(self.interval)
    }

    fn pause(&self) -> Option<&Pause> {
        Some(&self.pause)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let mut spaces = self.store.spaces_to_scrub(lease.shard, limit).await?;
        spaces.retain(|(_, age)| *age >= self.interval);
        Ok(spaces.into_iter().map(|(space, _)| space).collect())
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let Some(outcome) = self.pause.unless_paused(self.scrub(&space)).await else {
            return Ok(Next::Continue);
        };
        let label = outcome.as_ref().map_or("error", |outcome| outcome.label());
        self.results.with_label_values(&[label]).inc();
        let is_intact = outcome? == ScrubOutcome::Intact;
        self.store.mark_scrubbed(lease, &space, is_intact).await?;
        Ok(Next::Done)
    }
}

impl Scrubber {
    pub(super) fn spawn(self, runner: &Runner, queue: &ScanQueue) {
        let scrubber = Arc::new(self);
        queue.spawn(runner, &scrubber.leases, Arc::clone(&scrubber));
        let interval = scrubber.scan_interval().min(Duration::from_secs(300));
        runner.spawn_periodic(Job::new("scrub_age"), interval, scrubber, Self::report_age);
    }

    async fn report_age(self: Arc<Self>) -> Result<(), Error> {
        let mut oldest = Duration::ZERO;
        for shard in self.leases.shards() {
            for (_, age) in self.store.spaces_to_scrub(shard, 1).await? {
                oldest = oldest.max(age);
            }
        }
        self.oldest_scrub.set(oldest.as_secs().try_into()?);
        Ok(())
    }

    async fn scrub(&self, space: &ContentId) -> Result<ScrubOutcome, BackupError> {
        let (store, bucket) = (&*self.store, &self.bucket);
        let counters = store.space_counters(space).await?.unwrap_or_default();
        let memory = self.space_memory as u64 / MEMORY_DIVISOR;
        let size = store.load_size(space).await?;
        let history = engine::memory_to_open(&size.unwrap_or_default()) as u64;
        let is_too_large = counters.versions.saturating_mul(VERSION_BYTES) + history > memory;
        let mut success = if is_too_large {
            ScrubOutcome::FilesOnly
        } else {
            ScrubOutcome::Intact
        };
        let progress = ScrubProgress::default();
        let scrub = || async {
            if is_too_large {
                scrub_files_only(store, bucket, space, THROTTLE, &progress)
                    .await
                    .map(Some)
            } else {
                scrub_space(store, bucket, space, THROTTLE, &progress).await
            }
        };
        let mut report = scrub().await?;
        if report.as_ref().is_some_and(ScrubReport::needs_restore) {
            self.restorer.restore_stale(*space).await?;
            success = ScrubOutcome::Repaired;
            report = scrub().await?;
        }
        let is_clean = |report: &ScrubReport| {
            report.inconsistencies.is_empty() && report.orphaned_files.is_empty()
        };
        let Some(report) = report.filter(|report| !is_clean(report)) else {
            return Ok(success);
        };
        let repaired = match self.leases.for_space(space) {
            Some(lease) => repair_files(store, bucket, &lease, space, &report).await,
            None => Ok(0),
        };
        self.restorer.router.rescan_files(*space).await;
        let repaired = repaired?;
        if repaired > 0 {
            tracing::warn!(
                files = repaired,
                "scrub found missing, damaged or unrecorded files; lost files will be fetched from devices"
            );
        }
        let differences = report.inconsistencies.len() as u64 - repaired;
        if differences == 0 {
            return Ok(if repaired > 0 {
                ScrubOutcome::Repaired
            } else {
                success
            });
        }
        tracing::error!(
            differences,
            "a space is damaged in the database or in the bucket; run `holdfast verify` for details"
        );
        Ok(ScrubOutcome::Damaged)
    }
}
