//! Completes the pending backups and deletions of host records (08 §14.2).

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Queue, Runner};
use store::{LeaderLease, RecordKey, StoreError};

use crate::billing::{POLL_INTERVAL, SubscriptionService};

#[derive(Clone)]
struct Context {
    service: Arc<SubscriptionService>,
    lease: LeaderLease,
    backups: Queue<RecordKey>,
}

/// Spawns the jobs that find and complete pending backups. Returns the queue that triggers a scan.
pub(super) fn spawn(
    runner: &Runner,
    service: Arc<SubscriptionService>,
    lease: LeaderLease,
) -> Queue {
    let backups = Queue::default();
    let scans = Queue::default();
    let context = Context {
        service,
        lease,
        backups,
    };
    let job = Job::new("record_backup")
        .concurrency(16)
        .backoff(Duration::from_millis(250), Duration::from_secs(4))
        .timeout(Duration::from_secs(300));
    runner.spawn(job, &context.backups, context.clone(), back_up);
    let job = Job::new("record_scan").backoff(Duration::from_millis(250), POLL_INTERVAL);
    runner.spawn(job, &scans, context, scan);
    scans
}

async fn scan(context: Context, (): ()) -> Result<Next, Error> {
    let store = &context.service.store;
    let control = &context.service.control;
    let find = |limit| async move {
        let mut pending = store
            .pending_backups(None, limit, store::BackupFilter::All)
            .await?;
        // While an operator's `bucket pause` is in effect, nothing may be deleted from the bucket.
        // List only the other pending backups, and leave the deletions for later.
        if pending.iter().any(|record| record.is_deletion)
            && control.maintenance_permit().await?.is_none()
        {
            pending = store
                .pending_backups(None, limit, store::BackupFilter::WithoutDeletions)
                .await?;
        }
        Ok::<_, StoreError>(pending.into_iter().map(|record| record.key).collect())
    };
    // Schedule no later scan here. The leader's loop in `run_term` already triggers a scan after
    // every change to subscriptions, and also periodically.
    Ok(context.backups.refill(Duration::MAX, find).await?)
}

async fn back_up(context: Context, key: RecordKey) -> Result<Next, Error> {
    let service = &context.service;
    // Check the leader's lease before writing, because the bucket cannot reject a former leader's
    // writes. Losing the lease after this check is harmless. Each revision of a host record has its
    // own object in the bucket, so a late write cannot overwrite a newer revision.
    service.store.check_leader(&context.lease).await?;
    let pending = service.store.pending_backup(&key).await?;
    if pending.is_some_and(|pending| !pending.is_deletion) {
        service.backups().back_up_record(&key).await?;
    } else if let Some(_permit) = service.control.maintenance_permit().await? {
        service.backups().back_up_record(&key).await?;
    }
    Ok(Next::Done)
}
