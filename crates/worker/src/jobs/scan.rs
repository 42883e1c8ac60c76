//! Per-space jobs that are fed by scanning each shard for pending work.

use std::sync::Arc;

use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, Shard, StoreError};
use tokio::time::Duration;

use crate::shards::while_valid;
use crate::shared::Shared;

/// The spaces of a shard that need a job, most urgent first.
pub(super) type ScanResult = Result<Vec<ContentId>, StoreError>;

/// A job that runs for the spaces a database query returns.
pub(super) trait SpaceJob: 'static {
    /// Whether `bucket pause` suspends the job.
    const IS_PAUSABLE: bool;

    /// Returns at most `limit` spaces of the lease's shard that need the job.
    fn find(
        shared: &Shared,
        lease: &Lease,
        limit: usize,
    ) -> impl Future<Output = ScanResult> + Send;

    /// Checked before each run, since a queued space may have waited through a pause or a backoff.
    fn is_needed(
        shared: &Shared,
        lease: &Lease,
        space: ContentId,
        limit: usize,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send {
        async move { Ok(Self::find(shared, lease, limit).await?.contains(&space)) }
    }

    /// Cancelled when the lease ends or is paused.
    fn run(
        shared: &Arc<Shared>,
        lease: &Lease,
        space: ContentId,
    ) -> impl Future<Output = Result<Next, Error>> + Send;
}

/// The shards to scan for one job, and the spaces found.
#[derive(Clone, Default)]
pub(crate) struct ScanQueue {
    shards: Queue<Shard>,
    spaces: Queue<ContentId>,
}

impl ScanQueue {
    /// Triggers a scan of `shard`.
    pub(crate) fn scan(&self, shard: Shard) {
        self.shards.trigger(shard);
    }

    pub(super) fn scan_after(&self, shard: Shard, delay: Duration) {
        self.shards.schedule(shard, delay);
    }

    pub(crate) fn spaces(&self) -> &Queue<ContentId> {
        &self.spaces
    }

    /// Starts `job`, and a job named `scan_name` that scans each owned shard every `interval`.
    pub(super) fn spawn<J: SpaceJob>(
        &self,
        runner: &Runner,
        shared: &Arc<Shared>,
        job: Job,
        scan_name: &'static str,
        interval: Duration,
    ) {
        let context = (Arc::clone(shared), self.spaces.clone());
        runner.spawn(job, &self.spaces, context.clone(), run::<J>);
        runner.spawn(
            Job::new(scan_name),
            &self.shards,
            context,
            move |context, shard| scan::<J>(context, shard, interval),
        );
    }
}

type Context = (Arc<Shared>, Queue<ContentId>);

async fn scan<J: SpaceJob>(
    (shared, spaces): Context,
    shard: Shard,
    interval: Duration,
) -> Result<Next, Error> {
    let Some(lease) = shared.lease_of(shard) else {
        return Ok(Next::Done);
    };
    Ok(spaces
        .refill(interval, |limit| J::find(&shared, &lease, limit))
        .await?)
}

async fn run<J: SpaceJob>((shared, spaces): Context, space: ContentId) -> Result<Next, Error> {
    if J::IS_PAUSABLE {
        shared.pause.resumed().await;
    }
    let Some(lease) = shared.lease_for(&space) else {
        return Ok(Next::Done);
    };
    if !J::is_needed(&shared, &lease, space, spaces.scan_limit()).await? {
        return Ok(Next::Done);
    }
    let run = while_valid(
        &shared.leases,
        lease,
        Box::pin(J::run(&shared, &lease, space)),
    );
    run.await.unwrap_or(Ok(Next::Done))
}
