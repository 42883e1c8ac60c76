//! Backs up subscriptions to the bucket, each independently of the others (08 §14.2).

use std::sync::Arc;
use std::time::Duration;

use bucket::{SubscriptionBackup, delete_document, document_subscription};
use hosting::subscription::SubscriptionId;
use jobs::{Error, Job, Next, Queue, Runner};
use store::{LeaderLease, StoreError, Topic};

use crate::hosting::restore::merge_backup;
use crate::hosting::service::{POLL_INTERVAL, SubscriptionService};

#[derive(Clone)]
struct Context {
    service: Arc<SubscriptionService>,
    lease: LeaderLease,
    backups: Queue<SubscriptionId>,
}

/// Returns the queue that triggers a scan for pending backups.
pub(super) fn spawn(
    runner: &Runner,
    service: Arc<SubscriptionService>,
    lease: LeaderLease,
) -> Queue {
    let (backups, scans) = (Queue::default(), Queue::default());
    let context = Context {
        service,
        lease,
        backups,
    };
    let job = Job::new("subscription_backup")
        .concurrency(4)
        // With jitter still below a request's timeout, so that the first request after an outage succeeds.
        .backoff(Duration::from_millis(250), Duration::from_secs(4))
        .timeout(Duration::from_secs(300));
    runner.spawn(job, &context.backups, context.clone(), back_up);
    let job = Job::new("subscription_scan").backoff(Duration::from_millis(250), POLL_INTERVAL);
    runner.spawn(job, &scans, context, scan);
    scans
}

async fn scan(context: Context, (): ()) -> Result<Next, Error> {
    let (store, control) = (&context.service.store, &context.service.control);
    let find = |limit| async move {
        let changed = store.subscriptions_to_document(None, limit).await?;
        let mut ids: Vec<_> = changed.into_iter().map(|it| it.id).collect();
        let swept = store.documents_to_delete(limit).await?;
        // Deletions stay pending while the bucket is paused.
        if !swept.is_empty() && control.maintenance_permit().await?.is_some() {
            ids.extend(swept.into_iter().map(|(id, _)| id));
        }
        Ok::<_, StoreError>(ids)
    };
    // The caller's listener does the polling.
    Ok(context.backups.refill(Duration::MAX, find).await?)
}

/// Writes the subscription's current revision, or deletes its backup if it was swept.
async fn back_up(context: Context, id: SubscriptionId) -> Result<Next, Error> {
    let service = &context.service;
    let (store, bucket, secret) = (&*service.store, &service.bucket, &*service.secret);
    // The bucket cannot check the term. A write that slips through touches only superseded revisions.
    service.cluster.check_leader(&context.lease).await?;
    let Some(subscription) = store.subscription(&id).await? else {
        let swept = store
            .documents_to_delete(context.backups.scan_limit())
            .await?;
        if let Some((_, revision)) = swept.into_iter().find(|(swept, _)| *swept == id)
            && let Some(_permit) = service.control.maintenance_permit().await?
        {
            delete_document(store, bucket, secret, &id, revision).await?;
        }
        return Ok(Next::Done);
    };
    if store.is_documented(&id, subscription.revision).await? {
        return Ok(Next::Done);
    }
    let mut nonce = [0; 12];
    getrandom::fill(&mut nonce)?;
    if document_subscription(store, bucket, secret, nonce, &subscription).await? {
        service.control.publish(Topic::SubscriptionsBackedUp).await;
        return Ok(Next::Done);
    }
    match service.reconcile(&id).await? {
        true => Ok(Next::Continue),
        false => Err("a subscription changed during its backup".into()),
    }
}

impl SubscriptionService {
    /// Merges a subscription's backup into its row. Returns whether the row changed.
    pub(super) async fn reconcile(&self, id: &SubscriptionId) -> Result<bool, Error> {
        let backup = self.bucket.subscription_backup(id, &self.secret).await?;
        if let SubscriptionBackup::Unreadable(_) = backup {
            return Err(
                "a subscription's latest backup is damaged or has a newer format: upgrade \
                        Holdfast, or restore the object from a copy of the bucket"
                    .into(),
            );
        }
        let is_changed = merge_backup(&*self.store, id, &backup, self.deadline(0).await?).await?;
        if is_changed {
            tracing::info!("merged a subscription's backup into the database");
            self.control.notify().await;
            // The merged row either equals the backup or needs a new one.
            self.control.publish(Topic::SubscriptionsBackedUp).await;
            self.control.publish(Topic::Subscriptions).await;
        }
        Ok(is_changed)
    }
}
