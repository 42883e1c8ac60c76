//! Completes the suspensions that are pending during a restore. The job restores each suspended
//! carry space and applies its passes, which pauses the carry space.
//!
//! The job has its own queue, so that a suspension does not wait for the restores of other spaces.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next};
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};

use super::restore::Restorer;
use super::scan::{ScanResult, SpaceJob};
use crate::hosting::PassApplier;

/// The suspension job.
pub(super) struct Suspender {
    pub(super) restorer: Arc<Restorer>,
    pub(super) passes: Arc<PassApplier>,
}

impl SpaceJob for Suspender {
    const SCAN_NAME: &'static str = "suspend_scan";

    fn settings(&self) -> Job {
        let initial = Duration::from_secs(1);
        let max = Duration::from_secs(60);
        Job::new("suspend").concurrency(4).backoff(initial, max)
    }

    /// A periodic scan is not needed, because the outbox announces each pending suspension.
    fn scan_interval(&self) -> Duration {
        Duration::MAX
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let store = &self.restorer.store;
        let pending = store.pending_suspensions().await?.into_iter();
        Ok(pending
            .map(|(_, carry_space)| carry_space)
            .filter(|carry_space| store.shard_of(carry_space) == lease.shard)
            .take(limit)
            .collect())
    }

    /// Always true, because `run` is harmless for a carry space whose suspension was lifted.
    async fn is_needed(&self, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(&self, lease: &Lease, carry_space: ContentId) -> Result<Next, Error> {
        let next = self.restorer.run(lease, carry_space).await?;
        if next == Next::Done {
            self.passes.apply(*lease, carry_space).await?;
        }
        Ok(next)
    }
}
