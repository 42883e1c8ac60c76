//! Restores spaces from the bucket before a peer asks for them, most recently written first.
//! Also retries the deferred spaces, whose objects the bucket has failed to read.

use std::sync::Arc;
use std::time::Duration;

use backup::{HostBucket, merge_deferred_space};
use jobs::{Error, Job, Next, Queue};
use minca_record::content_id::ContentId;
use store::{DeferredPart, Lease, Store, StoreError};

use super::scan::{ScanResult, SpaceJob};
use crate::connection::RouterHandle;
use crate::shards::LeaseWatch;
use crate::space::{DisconnectCause, RestoreOutcome};

/// The restore job. It asks the task of each space to restore that space from the bucket. The
/// space's task does the work, and logs the cause of a failure.
pub(super) struct Restorer {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) leases: LeaseWatch,
    pub(super) router: RouterHandle,
    /// The scrub job's queue. A space cannot be scrubbed while it needs a restore, so the space is
    /// added to this queue once its restore is complete.
    pub(super) scrubs: Queue<ContentId>,
}

impl SpaceJob for Restorer {
    const SCAN_NAME: &'static str = "restore_scan";

    fn settings(&self) -> Job {
        let initial = Duration::from_secs(15);
        let max = Duration::from_secs(60);
        Job::new("restore").concurrency(8).backoff(initial, max)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let mut spaces = self.store.spaces_to_restore(lease.shard, limit).await?;
        spaces.extend(self.store.deferred_spaces(lease.shard, limit).await?);
        Ok(spaces)
    }

    /// Always true, because `run` itself checks whether the space needs a restore.
    async fn is_needed(&self, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let deferred = self.store.deferred_space(&space).await?;
        let deferred = deferred.map(|deferred| deferred.part);
        if deferred == Some(DeferredPart::Metadata) {
            merge_deferred_space(&self.store, &self.bucket, lease, &space).await?;
            tracing::info!("merged the metadata of a deferred space");
        }

        let row = self.store.kept_space(&space).await?;
        if !row.is_some_and(|row| row.needs_restore) {
            if deferred.is_some() {
                self.store.end_space_deferral(&space).await?;
            }
            // The space's task normally triggers the scrub after a restore. It fails to do so if
            // the space closes just as the restore commits, so trigger the scrub here as well.
            self.scrubs.trigger(space);
            return Ok(Next::Done);
        }
        let is_closing = || self.router.is_closed() || !self.leases.is_admitting(&space);
        match self.router.restore(space).await {
            // The space was opened before its restore was scheduled, so its task restored nothing.
            // Close the space and try again.
            Some(RestoreOutcome::Restored) if self.store.needs_restore(&space).await? => {
                self.router
                    .disconnect(space, DisconnectCause::RestoreNeeded)
                    .await;
                Ok(Next::After(Duration::from_secs(1)))
            }
            Some(RestoreOutcome::Restored | RestoreOutcome::Interrupted) => Ok(Next::Continue),
            None if is_closing() => Ok(Next::Done),
            None => Err("a space closed before it was restored; see the preceding errors".into()),
        }
    }
}
