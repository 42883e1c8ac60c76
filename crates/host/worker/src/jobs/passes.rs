//! The job that applies the passes that are stored but not yet in effect, for example after a crash
//! or after an account attaches a carry space. Each execution applies one page of one carry space's
//! passes.

use jobs::{Error, Job, Next};
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};

use super::scan::{ScanResult, SpaceJob};
use crate::hosting::PassApplier;

impl SpaceJob for PassApplier {
    const SCAN_NAME: &'static str = "passes_scan";

    fn settings(&self) -> Job {
        Job::new("passes").concurrency(2)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        self.spaces_with_pending_passes(lease.shard, limit).await
    }

    /// Always true, because `run` checks for pending passes itself.
    async fn is_needed(&self, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let has_more = self.apply_page(lease, space).await?;
        Ok(if has_more { Next::Continue } else { Next::Done })
    }
}
