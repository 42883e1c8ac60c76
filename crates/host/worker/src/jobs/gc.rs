//! Garbage collection in the bucket: deletes spaces, unreferenced files and abandoned uploads.

use std::sync::Arc;
use std::time::Duration;

use backup::{HostBucket, delete_dropped_files, delete_space};
use clock::unix_seconds;
use jobs::{Error, Job, JobMetrics, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{Deletion, DeletionPermit, Lease, RetentionClock, Shard, Store, StoreError};

use super::metadata::MetadataRepair;
use super::pause::Pause;
use super::scan::{ScanQueue, ScanResult, SpaceJob, scan_interval};
use crate::connection::RouterHandle;
use crate::damage::{Damage, DamageQueue};
use crate::scheduling::SpaceLocks;
use crate::shards::LeaseWatch;
use crate::space::DisconnectCause;

/// How soon to check again for deletions that were blocked, for example by a restore.
pub(super) const BLOCKED_INTERVAL: Duration = Duration::from_secs(60);

/// How often abandoned uploads are removed.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(3_600);

const SPACE_DELETION: &str = "delete_space";

/// The last error of the job that erases and deletes spaces, while that job fails for any space.
pub fn deletion_failure(jobs: &JobMetrics) -> Option<String> {
    let mut failures = jobs.failures().into_iter();
    let failure = failures.find(|failure| failure.job == SPACE_DELETION)?;
    Some(failure.error.to_string())
}

/// The settings of a job that deletes data and scans every `interval`.
pub(super) fn deletion_job(name: &'static str, interval: Duration) -> Job {
    Job::new(name).backoff(Duration::from_secs(5), interval)
}

/// The jobs that delete from the bucket.
pub(super) struct GarbageCollector {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) leases: LeaseWatch,
    pub(super) router: RouterHandle,
    pub(super) locks: SpaceLocks,
    pub(super) pause: Arc<Pause>,
    pub(super) retention: Arc<RetentionClock>,
    pub(super) repairs: Arc<MetadataRepair>,
    pub(super) damage: DamageQueue,
    pub(super) compact_after: Duration,
    pub(super) spaces: ScanQueue,
    pub(super) files: ScanQueue,
}

impl GarbageCollector {
    /// Starts the deletion jobs. The caller must trigger `uploads` whenever the leader lease
    /// becomes valid.
    pub(super) fn spawn(self, runner: &Runner, uploads: &Queue) {
        let gc = Arc::new(self);
        gc.spaces
            .spawn(runner, &gc.leases, Arc::new(SpaceDeletion(gc.clone())));
        gc.files
            .spawn(runner, &gc.leases, Arc::new(FileDeletion(gc.clone())));
        runner.spawn(
            Job::new("expire_uploads"),
            uploads,
            gc,
            Self::expire_uploads,
        );
    }

    /// Removes abandoned multipart uploads. The job covers the whole bucket, so only the leader
    /// runs it.
    async fn expire_uploads(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let _permit = self.pause.permit().await?;
        if self.leases.for_shard(Shard::LEADER).is_none() {
            return Ok(Next::Done);
        }
        let now = self.retention.read().await?.trusted();
        self.bucket.expire_uploads(now).await?;
        Ok(Next::After(UPLOAD_INTERVAL))
    }

    /// Returns the cutoff for deleting files, in Unix seconds: a file may be deleted if it became
    /// unreferenced by that time. An unreferenced file is kept for `compact_after`, because the
    /// dropped version bodies that named it stay in the bucket for that long.
    async fn file_cutoff(&self) -> Result<u64, StoreError> {
        let now = self.retention.read().await?.trusted();
        Ok(now.saturating_sub(self.compact_after.as_secs()))
    }

    /// Returns a permit to delete in the shard, or schedules later scans if deletions must wait.
    async fn permit_or_defer(&self, shard: Shard) -> Result<Option<DeletionPermit>, StoreError> {
        let permit = self.store.permit(Deletion::Garbage(shard)).await?.ok();
        if permit.is_none() {
            self.spaces.scan_after(shard, BLOCKED_INTERVAL);
            self.files.scan_after(shard, BLOCKED_INTERVAL);
        }
        Ok(permit)
    }
}

/// Deletes a space that is marked for deletion from the bucket and the database.
struct SpaceDeletion(Arc<GarbageCollector>);

impl SpaceJob for SpaceDeletion {
    const SCAN_NAME: &'static str = "delete_space_scan";

    fn settings(&self) -> Job {
        deletion_job(SPACE_DELETION, self.scan_interval()).concurrency(2)
    }

    fn scan_interval(&self) -> Duration {
        scan_interval(self.0.compact_after)
    }

    fn pause(&self) -> Option<&Pause> {
        Some(&self.0.pause)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        if self.0.permit_or_defer(lease.shard).await?.is_none() {
            Ok(Vec::new())
        } else {
            self.0.store.spaces_to_delete(lease.shard, limit).await
        }
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let gc = &self.0;
        // Close the space first. Although it is not served, it may be open for a restore.
        gc.router
            .disconnect(space, DisconnectCause::HostingState(None))
            .await;
        let _lock = gc.locks.lock(space).await;
        let Some(_unpaused) = gc.pause.try_permit().await? else {
            return Ok(Next::Continue);
        };
        let Some(permit) = gc.permit_or_defer(lease.shard).await? else {
            return Ok(Next::Done);
        };
        let _repair = gc.repairs.guard(lease, space);
        let deletion = delete_space(permit, &gc.store, &gc.bucket, lease, &space, unix_seconds());
        // An operator's `bucket pause` cancels the deletion rather than waiting for it to finish.
        // Deleting a large space takes too long to wait for, and a deletion can resume from any
        // point.
        let Some(result) = gc.pause.unless_paused(deletion).await else {
            return Ok(Next::Continue);
        };
        if result? {
            // Deleting the space marked its quarantined copies for deletion too, so scan for them.
            gc.spaces.scan(lease.shard);
        }
        Ok(Next::Done)
    }
}

/// Deletes a space's unreferenced files, in batches.
struct FileDeletion(Arc<GarbageCollector>);

impl SpaceJob for FileDeletion {
    const SCAN_NAME: &'static str = "delete_files_scan";

    fn settings(&self) -> Job {
        deletion_job("delete_files", self.scan_interval()).concurrency(2)
    }

    fn scan_interval(&self) -> Duration {
        scan_interval(self.0.compact_after)
    }

    fn pause(&self) -> Option<&Pause> {
        Some(&self.0.pause)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let gc = &self.0;
        let shard = lease.shard;
        if gc.permit_or_defer(shard).await?.is_none() {
            return Ok(Vec::new());
        }
        let cutoff = gc.file_cutoff().await?;
        gc.store
            .spaces_with_dropped_files(shard, cutoff, limit)
            .await
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let gc = &self.0;
        let mut are_counts_checked = false;
        loop {
            let _lock = gc.locks.lock(space).await;
            let Some(_unpaused) = gc.pause.try_permit().await? else {
                return Ok(Next::Continue);
            };
            let Some(permit) = gc.permit_or_defer(lease.shard).await? else {
                return Ok(Next::Done);
            };

            // If the reference counts are wrong, a file that looks unreferenced may be in use.
            // Delete nothing, and have the space repaired. The check reads all of the space's
            // files, so it is not repeated for each batch.
            if !are_counts_checked && !gc.store.has_consistent_file_counts(&space).await? {
                gc.damage.trigger((space, Damage::CorruptRows));
                return Ok(Next::Done);
            }
            are_counts_checked = true;

            let cutoff = gc.file_cutoff().await?;
            let has_more =
                delete_dropped_files(permit, &gc.store, &gc.bucket, lease, &space, cutoff).await;
            // A new version may have referenced one of the files while it was being deleted. The
            // host must then fetch that file again, so make the open space reload its list of files
            // to fetch.
            gc.router.rescan_files(space).await;
            // A restore or a takedown may have begun during the batch.
            if !has_more?
                || !self
                    .is_needed(lease, space, gc.files.spaces().scan_limit())
                    .await?
            {
                return Ok(Next::Done);
            }
        }
    }
}
