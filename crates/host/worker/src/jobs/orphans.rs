//! Expires orphaned spaces, and strips spaces that are hosted only for `sys.*` (08 §16).

use std::sync::Arc;
use std::time::Duration;

use backup::{DeletionKind, DeletionLog};
use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, Shard, StoreError};

use super::gc::{BLOCKED_INTERVAL, deletion_job};
use super::pause::Pause;
use super::scan::{ScanQueue, ScanResult, SpaceJob};
use crate::hosting::{HostingContext, expire_orphans, expire_waiting, spaces_to_strip, strip};
use crate::scheduling::SpaceLocks;
use crate::shards::LeaseWatch;

/// The most orphaned spaces that one run marks for deletion.
const EXPIRE_BATCH: usize = 64;

/// How soon stripping continues after it has met unprocessed passes, which any sign-up causes.
const STRIP_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Holds the state of two jobs. One marks orphaned spaces for deletion, and the other strips
/// spaces.
pub(super) struct OrphanCollector {
    /// `None` if the host does not offer subscriptions, which leaves the jobs without work.
    pub(super) hosting: Option<Arc<HostingContext>>,
    pub(super) leases: LeaseWatch,
    pub(super) locks: SpaceLocks,
    pub(super) pause: Arc<Pause>,
    pub(super) interval: Duration,
    pub(super) space_deletions: ScanQueue,
    pub(super) log: DeletionLog,
}

impl OrphanCollector {
    pub(super) fn spawn(self, runner: &Runner, expire: &Queue<Shard>, strip: &ScanQueue) {
        let job = deletion_job("expire", self.interval);
        let collector = Arc::new(self);
        strip.spawn(runner, &collector.leases, Arc::clone(&collector));
        runner.spawn(job, expire, collector, Self::expire);
    }

    /// Processes one batch of a shard's expired data. Orphaned spaces whose retention period is
    /// over are marked for deletion, and waiting versions whose retention period is over are
    /// deleted.
    async fn expire(self: Arc<Self>, shard: Shard) -> Result<Next, Error> {
        let _permit = self.pause.permit().await?;
        let (Some(hosting), Some(lease)) = (&self.hosting, self.leases.for_shard(shard)) else {
            return Ok(Next::Done);
        };
        let waiting = expire_waiting(hosting, &lease, EXPIRE_BATCH).await?;
        Ok(match expire_orphans(hosting, &lease, EXPIRE_BATCH).await? {
            None => Next::After(self.interval.min(BLOCKED_INTERVAL)),
            Some(0) if waiting == 0 => Next::After(self.interval),
            Some(_) => {
                self.space_deletions.scan(shard);
                Next::Continue
            }
        })
    }
}

/// The strip job. Each run removes one batch of a space's application records.
impl SpaceJob for OrphanCollector {
    const SCAN_NAME: &'static str = "strip_scan";

    fn settings(&self) -> Job {
        deletion_job("strip", self.interval)
    }

    fn scan_interval(&self) -> Duration {
        self.interval
    }

    fn pause(&self) -> Option<&Pause> {
        Some(&self.pause)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let Some(hosting) = &self.hosting else {
            return Ok(Vec::new());
        };
        let spaces = spaces_to_strip(hosting, lease, limit).await?;
        Ok(spaces.unwrap_or_default())
    }

    /// A space stays queued while the references may be incomplete. `run` waits for them.
    async fn is_needed(
        &self,
        lease: &Lease,
        space: ContentId,
        limit: usize,
    ) -> Result<bool, StoreError> {
        let Some(hosting) = &self.hosting else {
            return Ok(false);
        };
        let spaces = spaces_to_strip(hosting, lease, limit).await?;
        Ok(spaces.is_none_or(|spaces| spaces.contains(&space)))
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let _lock = self.locks.lock(space).await;
        let Some(_permit) = self.pause.try_permit().await? else {
            return Ok(Next::Continue);
        };
        let Some(hosting) = &self.hosting else {
            return Ok(Next::Done);
        };
        Ok(match strip(hosting, lease, &space).await? {
            None => Next::After(STRIP_RETRY_DELAY),
            Some(false) => Next::Continue,
            Some(true) => {
                self.log.record(DeletionKind::StrippedSpace, 1);
                Next::Done
            }
        })
    }
}
