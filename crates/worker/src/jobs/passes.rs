//! Applies passes left pending by a crash or an attach.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};

use super::scan::{ScanResult, SpaceJob};
use crate::hosting::PassReader;
use crate::shared::Shared;

const SCAN_INTERVAL: Duration = Duration::from_secs(300);

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    if shared.hosting.is_none() {
        return;
    }
    let (queues, job) = (&shared.queues, Job::new("passes").concurrency(2));
    queues
        .passes
        .spawn::<Passes>(runner, shared, job, "passes_scan", SCAN_INTERVAL);
}

/// Applies one page of a carry space's pending passes.
struct Passes;

impl SpaceJob for Passes {
    const IS_PAUSABLE: bool = false;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        match &shared.hosting {
            Some(hosting) => hosting.spaces_with_pending_passes(lease.shard, limit).await,
            None => Ok(Vec::new()),
        }
    }

    /// A run begins by reading the pending passes.
    async fn is_needed(_: &Shared, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let Some(hosting) = &shared.hosting else {
            return Ok(Next::Done);
        };
        let has_more = PassReader::new(shared, hosting)
            .apply_page(lease, space)
            .await?;
        Ok(if has_more { Next::Continue } else { Next::Done })
    }
}
