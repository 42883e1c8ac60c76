//! Restores spaces from the bucket before a peer asks for them, most recently written first.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::Lease;
use tokio::sync::oneshot;

use super::scan::{ScanResult, SpaceJob};
use crate::connection::RouterCommand;
use crate::shared::Shared;

const SCAN_INTERVAL: Duration = Duration::from_secs(300);

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (initial, max) = (Duration::from_secs(15), Duration::from_secs(60));
    let job = Job::new("restore").concurrency(8).backoff(initial, max);
    let queue = &shared.queues.restore;
    queue.spawn::<Restore>(runner, shared, job, "restore_scan", SCAN_INTERVAL);
}

struct Restore;

impl SpaceJob for Restore {
    const IS_PAUSABLE: bool = false;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        shared.store.spaces_to_restore(lease.shard, limit).await
    }

    /// The space's own task does the work, and logs the cause of a failure.
    async fn run(shared: &Arc<Shared>, _: &Lease, space: ContentId) -> Result<Next, Error> {
        let (done, restored) = oneshot::channel();
        let _ = shared
            .router
            .send(RouterCommand::Restore { space, done })
            .await;
        let is_closing = || shared.router.is_closed() || shared.guard_for(&space).is_none();
        match restored.await.is_ok() || is_closing() {
            true => Ok(Next::Done),
            false => Err("a space closed before it was restored; see the preceding errors".into()),
        }
    }
}
