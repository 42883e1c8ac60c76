//! Keeps each space's metadata backup in the bucket consistent with its database row (08 §14.1).

use std::sync::Arc;
use std::time::Duration;

use bucket::back_up_metadata;
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};
use tokio::time::Instant;

use super::flush::backup_job;
use super::scan::{ScanResult, SpaceJob};
use crate::shared::Shared;

/// Changes trigger the job. The scan covers a write that succeeded but reported an error.
const SCAN_INTERVAL: Duration = Duration::from_secs(300);

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queue, job) = (
        &shared.queues.metadata,
        backup_job("metadata", &shared.config),
    );
    queue.spawn::<MetadataBackup>(runner, shared, job, "metadata_scan", SCAN_INTERVAL);
    let (job, queue) = (Job::new("metadata_repair"), &shared.queues.metadata_repair);
    runner.spawn(job, queue, Arc::clone(shared), repair);
}

struct MetadataBackup;

impl SpaceJob for MetadataBackup {
    const IS_PAUSABLE: bool = false;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        let pending = shared
            .store
            .pending_metadata_backups(lease.shard, limit)
            .await?;
        Ok(pending.iter().map(|backup| backup.row.space).collect())
    }

    async fn is_needed(
        shared: &Shared,
        _: &Lease,
        space: ContentId,
        _: usize,
    ) -> Result<bool, StoreError> {
        Ok(shared
            .store
            .pending_metadata_backup(&space)
            .await?
            .is_some())
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        // Read under the lock, or a stale row could recreate a deleted space's metadata backup.
        let _lock = shared.space_locks.lock(space).await;
        let Some(pending) = shared.store.pending_metadata_backup(&space).await? else {
            return Ok(Next::Done);
        };
        let _repair = RepairGuard::new(shared, lease, space);
        let write = Box::pin(back_up_metadata(
            &*shared.store,
            &shared.bucket,
            lease,
            &pending,
        ));
        let breaker = shared.queues.flush.breaker();
        breaker.call(&shared.bucket, write).await?;
        Ok(Next::Done)
    }
}

/// Held while writing or deleting a space's metadata backup. That is the only object that
/// successive owners overwrite, so a request that outlives its lease can undo the next owner's
/// write.
///
/// Both owners schedule a rewrite: the old one may exit, and the new one cannot know how long the
/// old one stays frozen.
pub(super) struct RepairGuard<'a> {
    shared: &'a Shared,
    lease: Lease,
    space: ContentId,
    started: Instant,
}

impl<'a> RepairGuard<'a> {
    pub(super) fn new(shared: &'a Shared, lease: &Lease, space: ContentId) -> RepairGuard<'a> {
        RepairGuard {
            shared,
            lease: *lease,
            space,
            started: Instant::now(),
        }
    }
}

impl Drop for RepairGuard<'_> {
    fn drop(&mut self) {
        let (leases, queue) = (
            self.shared.leases.borrow(),
            &self.shared.queues.metadata_repair,
        );
        let max_delay = self.shared.config.max_request_delay;
        if !leases.is_valid(&self.lease) {
            for delay in [Duration::ZERO, max_delay] {
                queue.schedule((self.space, self.lease, delay), delay);
            }
        } else if self.lease.term > 1
            && let Some(since) = leases.valid_since(self.lease.shard)
            && self.started < since + max_delay
        {
            let remaining = max_delay.saturating_sub(since.elapsed());
            queue.schedule((self.space, self.lease, Duration::ZERO), remaining);
        }
    }
}

/// The delay is part of the key, so that the queue does not merge the two repairs of one write.
pub(super) type Repair = (ContentId, Lease, Duration);

/// Makes the current owner rewrite the space's metadata backup.
async fn repair(shared: Arc<Shared>, (space, lease, _): Repair) -> Result<Next, Error> {
    // The store marks the backup as outdated even if the lease is fenced.
    match shared
        .store
        .mark_metadata_backed_up(&lease, &space, 0)
        .await
    {
        Ok(()) => shared.queues.metadata.spaces().trigger(space),
        Err(StoreError::Fenced | StoreError::NotHosted) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(Next::Done)
}
