//! Rewrites segments that are small or contain dropped bodies.

use std::sync::Arc;
use std::time::Duration;

use bucket::Compaction;
use clock::unix_seconds;
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::Lease;

use super::scan::{ScanResult, SpaceJob};
use super::scan_interval;
use crate::shared::Shared;
use crate::system::random_id;

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queue, interval) = (
        &shared.queues.compact,
        scan_interval(shared.config.compact_after),
    );
    let job = Job::new("compact")
        .concurrency(2)
        .backoff(Duration::from_secs(60), interval);
    queue.spawn::<Compactor>(runner, shared, job, "compact_scan", interval);
}

struct Compactor;

impl SpaceJob for Compactor {
    const IS_PAUSABLE: bool = true;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        let age = shared.config.compact_after;
        shared
            .store
            .spaces_to_compact(lease.shard, age, limit)
            .await
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let failed = shared.metrics.compactions.with_label_values(&["error"]);
        compact(shared, lease, space)
            .await
            .inspect_err(|_| failed.inc())?;
        Ok(Next::Done)
    }
}

/// Releases its locks between steps, so that the space's own flush and a pause wait for one step only.
async fn compact(shared: &Shared, lease: &Lease, space: ContentId) -> Result<(), Error> {
    let (store, bucket, metrics) = (&*shared.store, &shared.bucket, &shared.metrics);
    let mut compaction = {
        let _permit = shared.pause.permit().await?;
        let _lock = shared.space_locks.lock(space).await;
        let (now, size) = (
            shared.retention.read().await?.trusted(),
            shared.config.segment_bytes,
        );
        Compaction::plan(store, bucket, lease, &space, now, size).await?
    };
    if compaction.skipped_segments > 0 {
        tracing::warn!(
            segments = compaction.skipped_segments,
            "the bucket has versions that the database lacks; run `holdfast restore --all`"
        );
    }
    loop {
        let _permit = shared.pause.permit().await?;
        let _lock = shared.space_locks.lock(space).await;
        let step = compaction.step(store, bucket, random_id()?, unix_seconds());
        let step = step.await?;
        metrics.segments_written.inc_by(step.written);
        if !step.has_more {
            metrics.compactions.with_label_values(&["ok"]).inc();
            return Ok(());
        }
    }
}
