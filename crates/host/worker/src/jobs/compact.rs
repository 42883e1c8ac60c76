//! The compaction job. It rewrites segments that are small, or that contain version bodies which
//! the database has dropped.

use std::sync::Arc;
use std::time::Duration;

use backup::{Compaction, HostBucket, SegmentBudget};
use clock::unix_seconds;
use jobs::{Error, Job, Next};
use minca_record::content_id::ContentId;
use prometheus::IntCounterVec;
use store::{Lease, RetentionClock, Store};

use super::flush::SegmentCounter;
use super::pause::Pause;
use super::read_barrier::ReadBarrier;
use super::scan::{ScanResult, SpaceJob, scan_interval};
use crate::damage::{Damage, DamageQueue};
use crate::random::random_writer_id;
use crate::scheduling::SpaceLocks;

/// The most spaces that are compacted at once. The limit is high because concurrent compactions
/// share database transactions and checkpoints, which makes each one cheaper.
const CONCURRENCY: usize = 100;

/// The memory budget of all compactions together, as a multiple of the size of a full segment. A
/// compaction proceeds in steps, and each step reserves memory from this budget. The budget is
/// large enough for two of the largest steps to run at once.
pub(super) const MEMORY_SEGMENTS: u32 = 64;

/// The memory that planning a compaction reserves, as a multiple of the size of a full segment.
/// Planning loads the database rows of all of a space's segments, which can take much memory. It
/// therefore reserves as much as the largest step of a compaction does.
const PLAN_SEGMENTS: u64 = 32;

/// The compaction job.
pub(super) struct Compactor {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) damage: DamageQueue,
    pub(super) locks: SpaceLocks,
    pub(super) pause: Arc<Pause>,
    pub(super) retention: Arc<RetentionClock>,
    pub(super) compact_after: Duration,
    pub(super) segment_bytes: usize,
    pub(super) read_barrier: ReadBarrier,
    pub(super) budget: SegmentBudget,
    pub(super) segments: SegmentCounter,
    pub(super) results: IntCounterVec,
}

impl SpaceJob for Compactor {
    const SCAN_NAME: &'static str = "compact_scan";

    fn settings(&self) -> Job {
        let job = Job::new("compact").concurrency(CONCURRENCY);
        job.backoff(Duration::from_secs(60), self.scan_interval())
    }

    fn scan_interval(&self) -> Duration {
        scan_interval(self.compact_after)
    }

    fn pause(&self) -> Option<&Pause> {
        Some(&self.pause)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let age = self.compact_after;
        self.store.spaces_to_compact(lease.shard, age, limit).await
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let result = self.compact(lease, space).await;
        let label = if result.is_ok() { "ok" } else { "error" };
        self.results.with_label_values(&[label]).inc();
        result.map(|()| Next::Done)
    }
}

impl Compactor {
    /// Compacts one space in a series of steps. The space's lock and the maintenance permit are
    /// released between steps. A flush of the space, or an operator's `bucket pause`, therefore
    /// waits for at most one step.
    ///
    /// Stops early if a repair has scheduled a restore of the space, because the space's rows are
    /// then incomplete. Another compaction is queued when the restore ends.
    async fn compact(&self, lease: &Lease, space: ContentId) -> Result<(), Error> {
        let store = &*self.store;
        let bucket = &self.bucket;
        let (mut compaction, reading) = {
            let _reserved = self
                .budget
                .reserve(PLAN_SEGMENTS * self.segment_bytes as u64)
                .await?;
            let _permit = self.pause.permit().await?;
            let _lock = self.locks.lock(space).await;
            let reading = self.read_barrier.begin();
            if store.needs_restore(&space).await? {
                return Ok(());
            }
            let now = self.retention.read().await?.trusted();
            let plan = Compaction::plan(store, bucket, lease, &space, now, self.segment_bytes);
            (plan.await?, reading)
        };

        reading.finish_and_wait().await;
        if compaction.skipped_segments > 0 {
            tracing::warn!(
                segments = compaction.skipped_segments,
                "the bucket has versions that the database lacks; the next scrub restores them"
            );
        }

        loop {
            let _reserved = self.budget.reserve(compaction.next_step_bytes()).await?;
            let _permit = self.pause.permit().await?;
            let _lock = self.locks.lock(space).await;
            if store.needs_restore(&space).await? {
                return Ok(());
            }

            let step = compaction.step(store, bucket, random_writer_id()?, unix_seconds());
            let step = step.await.inspect_err(|error| {
                if let backup::BackupError::Store(store::StoreError::Corrupt(_)) = error {
                    self.damage.trigger((space, Damage::CorruptRows));
                }
            })?;
            self.segments.add(step.written);
            if !step.has_more {
                return Ok(());
            }
        }
    }
}
