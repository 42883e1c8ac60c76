//! Verifies each space against the bucket, slowly and one at a time, and repairs damaged files.

use std::sync::Arc;

use bucket::{
    FlushError, ScrubProgress, ScrubReport, ScrubThrottle, repair_files, scrub_files_only,
    scrub_space,
};
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::Lease;
use tokio::time::Duration;

use super::scan::{ScanResult, SpaceJob};
use super::scan_interval;
use super::stale_space;
use crate::shared::Shared;

/// Limits a scrub to 5% of one CPU.
const THROTTLE: ScrubThrottle = ScrubThrottle {
    threads: 1,
    sleep_factor: 19,
};

/// Approximate memory that a scrub needs per version.
const VERSION_BYTES: u64 = 200;

/// A scrub may use `space_memory` divided by this, in addition to that budget.
const MEMORY_DIVISOR: u64 = 4;

/// The outcome when only files were scrubbed, because the versions would not fit in memory.
const FILES_ONLY: &str = "files_only";

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queue, interval) = (
        &shared.queues.scrub,
        scan_interval(shared.config.scrub_interval),
    );
    let job = Job::new("scrub").backoff(Duration::from_secs(600), interval);
    queue.spawn::<Scrubber>(runner, shared, job, "scrub_scan", interval);
    let interval = interval.min(Duration::from_secs(300));
    runner.spawn_periodic(
        Job::new("scrub_age"),
        interval,
        Arc::clone(shared),
        report_age,
    );
}

async fn report_age(shared: Arc<Shared>) -> Result<(), Error> {
    let mut oldest = Duration::ZERO;
    for shard in shared.shards() {
        for (_, age) in shared.store.spaces_to_scrub(shard, 1).await? {
            oldest = oldest.max(age);
        }
    }
    shared
        .metrics
        .oldest_scrub
        .set(oldest.as_secs().try_into()?);
    Ok(())
}

struct Scrubber;

impl SpaceJob for Scrubber {
    const IS_PAUSABLE: bool = true;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        let mut spaces = shared.store.spaces_to_scrub(lease.shard, limit).await?;
        spaces.retain(|(_, age)| *age >= shared.config.scrub_interval);
        Ok(spaces.into_iter().map(|(space, _)| space).collect())
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let Some(outcome) = shared.pause.unless_paused(run_scrub(shared, &space)).await else {
            return Ok(Next::Continue);
        };
        let label = outcome.as_deref().unwrap_or("error");
        shared.metrics.scrubs.with_label_values(&[label]).inc();
        let is_intact = outcome? == "ok";
        shared.store.mark_scrubbed(lease, &space, is_intact).await?;
        Ok(Next::Done)
    }
}

/// Scrubs one space and returns the metric's `result` label.
async fn run_scrub(shared: &Shared, space: &ContentId) -> Result<&'static str, FlushError> {
    let (store, bucket) = (&*shared.store, &shared.bucket);
    let counters = store.space_counters(space).await?.unwrap_or_default();
    let memory = shared.config.space_memory as u64 / MEMORY_DIVISOR;
    let is_too_large = counters.versions.saturating_mul(VERSION_BYTES) > memory;
    let mut success_label = if is_too_large { FILES_ONLY } else { "ok" };
    let progress = ScrubProgress::default();
    let scrub = || async {
        match is_too_large {
            true => scrub_files_only(store, bucket, space, THROTTLE, &progress)
                .await
                .map(Some),
            false => scrub_space(store, bucket, space, THROTTLE, &progress).await,
        }
    };
    let mut report = scrub().await?;
    if report.as_ref().is_some_and(ScrubReport::needs_restore) {
        stale_space::restore(shared, *space).await?;
        success_label = "repaired";
        report = scrub().await?;
    }
    let is_clean = |report: &ScrubReport| {
        report.inconsistencies.is_empty() && report.orphaned_files.is_empty()
    };
    let Some(report) = report.filter(|report| !is_clean(report)) else {
        return Ok(success_label);
    };
    let repaired = match shared.lease_for(space) {
        Some(lease) => repair_files(store, bucket, &lease, space, &report).await?,
        None => 0,
    };
    if repaired > 0 {
        tracing::warn!(
            files = repaired,
            "scrub found missing, damaged or unrecorded files; lost files will be fetched from devices"
        );
    }
    let differences = report.inconsistencies.len() as u64 - repaired;
    if differences == 0 {
        return Ok(if repaired > 0 {
            "repaired"
        } else {
            success_label
        });
    }
    tracing::error!(
        differences,
        "a space is damaged in the database or in the bucket; run `holdfast verify` for details"
    );
    Ok("damaged")
}
