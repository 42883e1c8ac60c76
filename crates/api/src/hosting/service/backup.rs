//! Backs up subscriptions to the bucket, each independently of the others (08 §14.2).

use std::sync::Arc;
use std::time::Duration;

use bucket::{SubscriptionBackup, delete_document, document_subscription};
use hosting::subscription::SubscriptionId;
use jobs::{Error, Job, Next};
use store::StoreError;

use super::{POLL_INTERVAL, SubscriptionService};
use crate::hosting::restore::merge_backup;

/// Without other processes, every change triggers a scan and polling is only a fallback.
const LOCAL_POLL_INTERVAL: Duration = Duration::from_secs(300);

pub(super) fn spawn(service: &Arc<SubscriptionService>) {
    let (runner, scans) = (&service.runner, &service.parts.due);
    let job = Job::new("subscription_backup")
        .concurrency(4)
        .timeout(Duration::from_secs(300));
    runner.spawn(job, &service.backups, Arc::clone(service), back_up);
    runner.spawn(
        Job::new("subscription_scan"),
        scans,
        Arc::clone(service),
        scan,
    );
    scans.trigger(());
}

async fn scan(service: Arc<SubscriptionService>, (): ()) -> Result<Next, Error> {
    let parts = &service.parts;
    if !(parts.is_in_charge)() {
        return Ok(Next::After(POLL_INTERVAL));
    }
    let find = |limit| async move {
        let changed = parts.store.subscriptions_to_document(None, limit).await?;
        let mut ids: Vec<_> = changed.into_iter().map(|it| it.id).collect();
        let swept = parts.store.documents_to_delete(limit).await?;
        ids.extend(swept.into_iter().map(|(id, _)| id));
        Ok::<_, StoreError>(ids)
    };
    let interval = if parts.has_others {
        POLL_INTERVAL
    } else {
        LOCAL_POLL_INTERVAL
    };
    Ok(service.backups.refill(interval, find).await?)
}

/// Writes the subscription's current revision, or deletes its document if it was swept.
async fn back_up(service: Arc<SubscriptionService>, id: SubscriptionId) -> Result<Next, Error> {
    let parts = &service.parts;
    let (store, bucket, secret) = (&*parts.store, &parts.bucket, &parts.secret);
    if !(parts.is_in_charge)() {
        // The scan finds it again if leadership returns.
        parts.due.trigger(());
        return Ok(Next::Done);
    }
    let Some(subscription) = store.subscription(&id).await? else {
        let swept = store
            .documents_to_delete(service.backups.scan_limit())
            .await?;
        if let Some((_, revision)) = swept.into_iter().find(|(swept, _)| *swept == id) {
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
        let parts = &self.parts;
        let backup = parts.bucket.subscription_backup(id, &parts.secret).await?;
        if let SubscriptionBackup::Unreadable(_) = backup {
            return Err(
                "a subscription's latest backup is damaged or has a newer format: upgrade \
                        Holdfast, or restore the object from a copy of the bucket"
                    .into(),
            );
        }
        let is_changed =
            merge_backup(&*parts.store, id, &backup, parts.retention.deadline(0)).await?;
        if is_changed {
            tracing::info!("merged a subscription's backup into the database");
            (parts.spaces_changed)().await;
            parts.due.trigger(());
        }
        Ok(is_changed)
    }
}
