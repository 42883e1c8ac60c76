//! Per-space jobs that are fed by scanning each shard for pending work.

use std::sync::Arc;

use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, Shard, StoreError};
use tokio::time::Duration;

use super::pause::Pause;
use crate::shards::LeaseWatch;

/// The shortest interval of a job, so that a setting of zero does not cause a busy loop.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the interval at which to scan the database for work that becomes due `delay` after it
/// arises. The interval is a quarter of `delay`, within fixed limits.
pub(super) fn scan_interval(delay: Duration) -> Duration {
    (delay / 4).clamp(MIN_INTERVAL, Duration::from_secs(3_600))
}

/// The spaces of a shard that need a job, most urgent first.
pub(super) type ScanResult = Result<Vec<ContentId>, StoreError>;

/// A background job that runs once for each space that its database query returns.
pub(super) trait SpaceJob: Send + Sync + 'static {
    /// The name of the job's scan in logs and metrics.
    const SCAN_NAME: &'static str;

    /// The job's name and limits.
    fn settings(&self) -> Job;

    /// How often each owned shard is scanned.
    fn scan_interval(&self) -> Duration {
        Duration::from_secs(300)
    }

    /// Returns the worker's pause state if this job must stop during an operator's `bucket pause`.
    /// Returns `None` if the job keeps running then.
    fn pause(&self) -> Option<&Pause> {
        None
    }

    /// Returns at most `limit` spaces of the lease's shard that need the job.
    fn find(&self, lease: &Lease, limit: usize) -> impl Future<Output = ScanResult> + Send;

    /// Whether the space still needs the job. This is checked before each call of `run`, because
    /// the space may have been queued long ago, before an operator's `bucket pause` or a retry
    /// delay.
    fn is_needed(
        &self,
        lease: &Lease,
        space: ContentId,
        limit: usize,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send {
        async move { Ok(self.find(lease, limit).await?.contains(&space)) }
    }

    /// Runs the job once for a space. The future is cancelled when the lease ends or is paused.
    fn run(
        &self,
        lease: &Lease,
        space: ContentId,
    ) -> impl Future<Output = Result<Next, Error>> + Send;
}

/// The two queues of one job: the shards to scan for work, and the spaces that the scans have
/// found. Clones share the queues.
#[derive(Clone, Default)]
pub(super) struct ScanQueue {
    shards: Queue<Shard>,
    spaces: Queue<ContentId>,
}

impl ScanQueue {
    /// Triggers a scan of `shard`.
    pub(super) fn scan(&self, shard: Shard) {
        self.shards.trigger(shard);
    }

    pub(super) fn scan_after(&self, shard: Shard, delay: Duration) {
        self.shards.schedule(shard, delay);
    }

    /// Returns the job's queue of spaces, through which a space can be triggered without a scan.
    pub(super) fn spaces(&self) -> Queue<ContentId> {
        self.spaces.clone()
    }

    /// Starts two tasks on `runner`. One scans the queued shards for spaces that need `job`, and
    /// the other runs `job` for the queued spaces.
    pub(super) fn spawn<J: SpaceJob>(&self, runner: &Runner, leases: &LeaseWatch, job: Arc<J>) {
        let settings = job.settings();
        let driver = Arc::new(Driver {
            job,
            leases: leases.clone(),
            spaces: self.spaces(),
        });
        runner.spawn(settings, &self.spaces, Arc::clone(&driver), Driver::run);
        runner.spawn(Job::new(J::SCAN_NAME), &self.shards, driver, Driver::scan);
    }
}

/// Runs a [`SpaceJob`] only under a valid lease.
struct Driver<J> {
    job: Arc<J>,
    leases: LeaseWatch,
    spaces: Queue<ContentId>,
}

impl<J: SpaceJob> Driver<J> {
    async fn scan(self: Arc<Self>, shard: Shard) -> Result<Next, Error> {
        let Some(lease) = self.leases.for_shard(shard) else {
            return Ok(Next::Done);
        };
        let find = |limit| self.job.find(&lease, limit);
        Ok(self.spaces.refill(self.job.scan_interval(), find).await?)
    }

    async fn run(self: Arc<Self>, space: ContentId) -> Result<Next, Error> {
        if let Some(pause) = self.job.pause() {
            pause.resumed().await;
        }
        let Some(lease) = self.leases.for_space(&space) else {
            return Ok(Next::Done);
        };
        let limit = self.spaces.scan_limit();
        if !self.job.is_needed(&lease, space, limit).await? {
            return Ok(Next::Done);
        }
        let run = Box::pin(self.job.run(&lease, space));
        let result = self.leases.while_valid(lease, run).await;
        result.unwrap_or(Ok(Next::Done))
    }
}
