//! Applies pending passes, and disconnects peers when their space's hosting state changes.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};

use super::scan::{Found, SpaceJob};
use crate::hosting::{Carrying, PassReader, let_go_changed};
use crate::shared::Shared;

/// How often to poll for changes made by other processes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const SCAN_INTERVAL: Duration = Duration::from_secs(300);

type Context = (Arc<Shared>, Arc<Carrying>);

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let Some(carrying) = &shared.carrying else {
        return;
    };
    let (queues, job) = (&shared.queues, Job::new("passes").concurrency(2));
    queues
        .passes
        .spawn::<Passes>(runner, shared, job, "passes_scan", SCAN_INTERVAL);
    let context = (Arc::clone(shared), Arc::clone(carrying));
    let job = Job::new("disconnect").timeout(Duration::from_secs(10));
    runner.spawn(job, &queues.disconnect, context.clone(), disconnect);
    if carrying.others_write() {
        let job = Job::new("hosting_poll").backoff(POLL_INTERVAL / 2, POLL_INTERVAL);
        runner.spawn_periodic(job, POLL_INTERVAL, context, poll);
    }
}

async fn poll((shared, carrying): Context) -> Result<(), Error> {
    for shard in carrying.changed_shards(&shared.shards()).await? {
        shared.queues.disconnect.trigger(None);
        shared.queues.metadata.scan(shard);
        shared.queues.passes.scan(shard);
    }
    Ok(())
}

async fn disconnect((shared, carrying): Context, space: Option<ContentId>) -> Result<Next, Error> {
    let spaces = space.map_or_else(|| shared.open_spaces.all(), |space| vec![space]);
    let_go_changed(&shared, &carrying, &spaces).await?;
    Ok(Next::Done)
}

/// Applies one page of a carry space's pending passes.
struct Passes;

impl SpaceJob for Passes {
    const IS_PAUSABLE: bool = false;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> Found {
        match &shared.carrying {
            Some(carrying) => {
                carrying
                    .spaces_with_pending_passes(lease.shard, limit)
                    .await
            }
            None => Ok(Vec::new()),
        }
    }

    /// A run begins by reading the pending passes.
    async fn is_needed(_: &Shared, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let Some(carrying) = &shared.carrying else {
            return Ok(Next::Done);
        };
        let has_more = PassReader::new(shared, carrying)
            .apply_page(lease, space)
            .await?;
        Ok(if has_more { Next::Continue } else { Next::Done })
    }
}
