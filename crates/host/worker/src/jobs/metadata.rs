//! Keeps each space's metadata backup in the bucket consistent with its database row (08 §14.1).
//!
//! A change to the row normally triggers the job. However, a database write can commit and still
//! report an error, in which case nothing may trigger the job. A periodic scan finds such changes.

use std::sync::Arc;
use std::time::Duration;

use backup::{HostBucket, back_up_metadata};
use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, Store, StoreError};
use tokio::time::Instant;

use super::breaker::CircuitBreaker;
use super::flush::backup_job;
use super::scan::{ScanResult, SpaceJob};
use crate::scheduling::SpaceLocks;
use crate::shards::LeaseWatch;

/// The metadata backup job.
pub(super) struct MetadataBackup {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) locks: SpaceLocks,
    pub(super) breaker: Arc<CircuitBreaker>,
    pub(super) repairs: Arc<MetadataRepair>,
    pub(super) flush_after: Duration,
}

impl SpaceJob for MetadataBackup {
    const SCAN_NAME: &'static str = "metadata_scan";

    fn settings(&self) -> Job {
        backup_job("metadata", self.flush_after)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let pending = self.store.pending_metadata_backups(lease.shard, limit);
        Ok(pending
            .await?
            .iter()
            .map(|backup| backup.row.space)
            .collect())
    }

    async fn is_needed(&self, _: &Lease, space: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(self.store.pending_metadata_backup(&space).await?.is_some())
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        // Take the space's lock before reading its row. Otherwise the space could be deleted after
        // the read, and this job would recreate the deleted space's metadata backup.
        let _lock = self.locks.lock(space).await;
        let Some(pending) = self.store.pending_metadata_backup(&space).await? else {
            return Ok(Next::Done);
        };
        let _repair = self.repairs.guard(lease, space);
        let write = back_up_metadata(&self.store, &self.bucket, lease, &pending);
        self.breaker.call(Box::pin(write)).await?;
        Ok(Next::Done)
    }
}

/// Identifies a scheduled rewrite of a metadata backup by its space, lease and delay. One write can
/// schedule both an immediate and a delayed rewrite. The delay is part of the key so that the queue
/// does not merge the two.
type RepairKey = (ContentId, Lease, Duration);

/// Rewrites a space's metadata backup if it was written at about the time that the space's shard
/// changed owner. The metadata backup is the only object that successive owners overwrite. A bucket
/// request of the old owner that completes after its lease has ended can therefore undo the new
/// owner's write.
///
/// Both owners schedule a rewrite, because neither rewrite is enough alone. The old owner may exit
/// before its rewrite, and the new owner cannot know how long the old owner's process stays frozen.
pub(super) struct MetadataRepair {
    store: Arc<Store>,
    leases: LeaseWatch,
    max_request_delay: Duration,
    queue: Queue<RepairKey>,
    backups: Queue<ContentId>,
}

impl MetadataRepair {
    /// Starts the job. `backups` is the queue of [`MetadataBackup`].
    pub(super) fn spawn(
        runner: &Runner,
        store: Arc<Store>,
        leases: LeaseWatch,
        max_request_delay: Duration,
        backups: Queue<ContentId>,
    ) -> Arc<MetadataRepair> {
        let repairs = Arc::new(MetadataRepair {
            store,
            leases,
            max_request_delay,
            queue: Queue::default(),
            backups,
        });
        let job = Job::new("metadata_repair");
        runner.spawn(job, &repairs.queue, Arc::clone(&repairs), Self::repair);
        repairs
    }

    /// Returns a guard that the caller must hold while writing or deleting the space's metadata
    /// backup. When dropped, the guard schedules a rewrite if the shard changed owner at about that
    /// time.
    pub(super) fn guard(&self, lease: &Lease, space: ContentId) -> RepairGuard<'_> {
        RepairGuard {
            repairs: self,
            lease: *lease,
            space,
            started: Instant::now(),
        }
    }

    /// Makes the current owner rewrite the space's metadata backup.
    async fn repair(self: Arc<Self>, (space, lease, _): RepairKey) -> Result<Next, Error> {
        // Record revision 0 as the backed-up revision of the space's metadata. That marks the
        // backup as outdated, so the shard's owner rewrites it. The store accepts this write even
        // if another worker has taken over the lease.
        match self.store.mark_metadata_backed_up(&lease, &space, 0).await {
            Ok(()) => self.backups.trigger(space),
            Err(StoreError::Fenced | StoreError::NotHosted) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(Next::Done)
    }
}

/// Covers one write of a metadata backup. When dropped, it schedules a rewrite if the write may
/// have raced with a write by the shard's previous or next owner.
pub(super) struct RepairGuard<'a> {
    repairs: &'a MetadataRepair,
    lease: Lease,
    space: ContentId,
    started: Instant,
}

impl Drop for RepairGuard<'_> {
    fn drop(&mut self) {
        let leases = self.repairs.leases.current();
        let queue = &self.repairs.queue;
        let max_delay = self.repairs.max_request_delay;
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

#[cfg(test)]
mod tests {
    use bucket::FolderStore;
    use store::{AcquireOutcome, Holder, NewSpace, Shard, Store};
    use testkit::signer::{key, space};

    use super::*;
    use crate::metrics::WorkerMetrics;
    use crate::shards::LeaseTable;

    #[tokio::test]
    async fn a_newly_hosted_space_is_found_and_backed_up_once() {
        let folder = tempfile::tempdir().unwrap();
        let metrics = WorkerMetrics::for_test();
        let store = Store::open_sqlite(&folder.path().join("db")).await.unwrap();
        let store: Arc<Store> = Arc::new(store);
        let objects = FolderStore::open(folder.path().join("bucket"), "test").await;
        let bucket = HostBucket::new(Arc::new(objects.unwrap()), "").unwrap();
        let hour = Duration::from_secs(3_600);
        let job = MetadataBackup {
            store: store.clone(),
            bucket: bucket.clone(),
            locks: SpaceLocks::default(),
            breaker: Arc::new(CircuitBreaker::new(bucket, hour)),
            repairs: Arc::new(MetadataRepair {
                store: store.clone(),
                leases: LeaseTable::new(hour, |_| {}, &metrics).watch(|_| Shard(0)),
                max_request_delay: hour,
                queue: Queue::default(),
                backups: Queue::default(),
            }),
            flush_after: hour,
        };
        let outcome = store.acquire_lease(Shard(0), Holder([1; 16]), hour).await;
        let AcquireOutcome::Acquired(lease) = outcome.unwrap() else {
            panic!("the lease is already held");
        };
        let constitution = space(&[&key(1)], &[]);
        let hosted = NewSpace {
            space: constitution.id(),
            constitution: constitution.canonical(),
            read_key: None,
        };
        store.host_space(&lease, &hosted).await.unwrap();

        assert_eq!(job.find(&lease, 10).await.unwrap(), [hosted.space]);
        assert_eq!(job.run(&lease, hosted.space).await.unwrap(), Next::Done);
        assert!(!job.is_needed(&lease, hosted.space, 10).await.unwrap());
    }
}
