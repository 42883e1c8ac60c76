//! Keeps each space's record in the bucket in step with its database row (08 §14.1).

use std::sync::Arc;
use std::time::Duration;

use bucket::list_space;
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};

use super::flush::backup_job;
use super::scan::{Found, SpaceJob};
use crate::shared::Shared;

/// Changes trigger the job. The scan covers a write that succeeded but reported an error.
const SCAN_INTERVAL: Duration = Duration::from_secs(300);

/// How long a request that was sent before a lease ended may take to reach the bucket.
const MAX_REQUEST_DELAY: Duration = Duration::from_secs(300);

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queue, job) = (
        &shared.queues.metadata,
        backup_job("metadata", &shared.config),
    );
    queue.spawn::<Metadata>(runner, shared, job, "metadata_scan", SCAN_INTERVAL);
    let (job, queue) = (Job::new("metadata_repair"), &shared.queues.metadata_repair);
    runner.spawn(job, queue, Arc::clone(shared), repair);
}

struct Metadata;

impl SpaceJob for Metadata {
    const IS_PAUSABLE: bool = false;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> Found {
        let unlisted = shared.store.spaces_to_list(lease.shard, limit).await?;
        Ok(unlisted.iter().map(|it| it.row.space).collect())
    }

    async fn is_needed(
        shared: &Shared,
        _: &Lease,
        space: ContentId,
        _: usize,
    ) -> Result<bool, StoreError> {
        Ok(shared.store.unlisted(&space).await?.is_some())
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        // Read under the lock, or a stale row could recreate a deleted space's record.
        let _lock = shared.space_locks.lock(space).await;
        let Some(unlisted) = shared.store.unlisted(&space).await? else {
            return Ok(Next::Done);
        };
        let _repair = RepairGuard::new(shared, lease, space);
        let write = Box::pin(list_space(&*shared.store, &shared.bucket, lease, &unlisted));
        let breaker = shared.queues.flush.breaker();
        breaker.call(&shared.bucket, write).await?;
        Ok(Next::Done)
    }
}

/// Held while writing or deleting a space's record. That is the one object that successive owners
/// overwrite, so a request that outlives its lease can undo the next owner's write.
pub(super) struct RepairGuard<'a> {
    shared: &'a Shared,
    lease: Lease,
    space: ContentId,
}

impl<'a> RepairGuard<'a> {
    pub(super) fn new(shared: &'a Shared, lease: &Lease, space: ContentId) -> RepairGuard<'a> {
        RepairGuard {
            shared,
            lease: *lease,
            space,
        }
    }
}

impl Drop for RepairGuard<'_> {
    fn drop(&mut self) {
        if !self.shared.leases.borrow().is_valid(&self.lease) {
            for delay in [Duration::ZERO, MAX_REQUEST_DELAY] {
                let queue = &self.shared.queues.metadata_repair;
                queue.schedule((self.space, self.lease, delay), delay);
            }
        }
    }
}

/// The delay is part of the key, so that the queue does not merge the two repairs of one write.
pub(super) type Repair = (ContentId, Lease, Duration);

/// Makes the current owner write the space's record again.
async fn repair(shared: Arc<Shared>, (space, lease, _): Repair) -> Result<Next, Error> {
    // The store marks the record as outdated even if the lease is fenced.
    match shared.store.mark_listed(&lease, &space, 0).await {
        Ok(()) | Err(StoreError::Fenced | StoreError::NotHeld) => Ok(Next::Done),
        Err(error) => Err(error.into()),
    }
}
