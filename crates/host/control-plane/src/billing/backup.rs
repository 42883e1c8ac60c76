//! Writes pending backups of host records to the bucket immediately, for callers that cannot wait
//! for the leader's backup job (08 §14.2).

use backup::{HostBucket, Records};
use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::shared_policy::SharedPolicy;
use billing::subscription::Subscription;
use futures::future::join_all;
use jobs::Error;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{Control, DecisionKey, RecordKey, RecordKind, Store, StoreError, Topic};
use tokio::time::timeout;

use super::{BillingClock, WAIT_TIMEOUT};
use crate::http::ApiError;

/// How many host records `RecordBackups::flush` backs up concurrently.
const FLUSH_BATCH_SIZE: usize = 8;

/// Backs up host records, and merges their backups into the database.
pub struct RecordBackups<'a> {
    pub(super) store: &'a Store,
    pub(super) control: &'a Control,
    pub(super) bucket: &'a HostBucket,
    pub(super) secret: &'a BucketSecret,
    pub(super) policy: &'a SharedPolicy,
    pub(super) time: BillingClock<'a>,
}

impl RecordBackups<'_> {
    /// Completes all pending backups of host records. Returns whether all succeeded, and logs the
    /// cause of a failure.
    pub async fn flush(&self) -> bool {
        let result = self.back_up_pending().await;
        if let Err(error) = &result {
            tracing::warn!(%error, "could not back up all records; check the bucket");
        }
        result.is_ok()
    }

    /// Completes all pending backups of host records if the cluster has no worker left that is not
    /// draining. If such a worker remains, the backups are left to the leader. Call this after this
    /// process's own worker has stopped. Returns `false`, and logs the cause, if a backup fails.
    pub async fn flush_if_last(&self) -> bool {
        let snapshot = self.store.cluster_snapshot().await;
        let workers = snapshot
            .map(|snapshot| snapshot.workers)
            .unwrap_or_default();
        workers.iter().any(|worker| !worker.is_draining) || self.flush().await
    }

    async fn back_up_pending(&self) -> Result<(), Error> {
        let mut last = None;
        let mut outcome = Ok(());
        loop {
            // Skip the deletions of records. The leader's job performs them, because that job
            // honours an operator's `bucket pause`.
            let batch = self.store.pending_backups(
                last.as_ref(),
                FLUSH_BATCH_SIZE,
                store::BackupFilter::WithoutDeletions,
            );
            let mut batch = batch.await?;
            let backups = batch
                .iter()
                .map(|pending| with_timeout(self.back_up_record(&pending.key)));
            let results = join_all(backups).await;
            let has_any_succeeded = results.iter().any(Result::is_ok);
            outcome = outcome.and(results.into_iter().collect());
            // Stop after the last batch. Also stop if every backup in this batch failed and a probe
            // of the bucket fails too, because the remaining batches would then only time out one
            // after another.
            if batch.len() < FLUSH_BATCH_SIZE
                || !(has_any_succeeded || self.is_bucket_working().await)
            {
                return outcome;
            }
            last = batch.pop().map(|pending| pending.key);
        }
    }

    pub(crate) async fn is_bucket_working(&self) -> bool {
        matches!(
            timeout(WAIT_TIMEOUT, self.bucket.objects().probe()).await,
            Ok(Ok(()))
        )
    }

    /// Backs up a subscription and its ledger, within a request's timeout. The leader retries a
    /// failed backup.
    pub async fn back_up(&self, id: &SubscriptionId) -> Result<(), Error> {
        with_timeout(Box::pin(async {
            let key = RecordKey::subscription(id);
            if self
                .store
                .pending_backup(&key)
                .await?
                .is_some_and(|pending| !pending.is_deletion)
            {
                self.back_up_record(&key).await?;
            }
            let ledger = RecordKey::new(RecordKind::LedgerEntry, format!("{id}/"));
            let mut last = ledger.clone();
            while let Some(next) = self
                .store
                .pending_backups(Some(&last), 1, store::BackupFilter::WithoutDeletions)
                .await?
                .pop()
                && next.key.kind == ledger.kind
                && next.key.id.starts_with(&ledger.id)
            {
                self.back_up_record(&next.key).await?;
                last = next.key;
            }
            Ok(())
        }))
        .await
    }

    /// Like [`RecordBackups::back_up`], and fails with 503.
    pub(crate) async fn back_up_for_request(&self, id: &SubscriptionId) -> Result<(), ApiError> {
        self.back_up(id).await.map_err(|error| {
            // Log the failure here. The leader retries the backup and logs its own failures, but
            // its retry succeeds silently if this process is the only one that cannot reach the
            // bucket.
            tracing::warn!(%error, "could not back up a subscription; check the bucket");
            ApiError::unavailable()
        })
    }

    /// Completes a record's pending backup or deletion, if it has one.
    ///
    /// # Errors
    /// See [`Records::back_up`].
    pub async fn back_up_record(&self, key: &RecordKey) -> Result<(), Error> {
        let policy = self.policy.get();
        if self.records(&policy).await?.back_up(key).await? {
            self.announce_merge().await;
        }
        Ok(())
    }

    /// Like [`RecordBackups::back_up_record`], within a request's timeout.
    pub(crate) async fn back_up_promptly(&self, key: &RecordKey) -> Result<(), Error> {
        if self.store.pending_backup(key).await?.is_none() {
            return Ok(());
        }
        with_timeout(Box::pin(self.back_up_record(key))).await
    }

    /// Merges a wallet record's backup into the database, within a request's timeout.
    pub(crate) async fn merge_wallet_record(&self, id: &ContentId) -> Result<(), Error> {
        let policy = self.policy.get();
        let records = self.records(&policy).await?;
        with_timeout(async { Ok(records.merge_wallet_record(id).await?) }).await
    }

    /// Merges a subscription's backup and ledger into the database. Returns whether the database
    /// changed.
    pub(crate) async fn merge_backup(&self, id: &SubscriptionId) -> Result<bool, Error> {
        let policy = self.policy.get();
        let is_changed = self.records(&policy).await?.merge_subscription(id).await?;
        if is_changed {
            self.announce_merge().await;
        }
        Ok(is_changed)
    }

    /// Like [`RecordBackups::merge_backup`], within a request's timeout.
    pub(crate) async fn merge_backup_promptly(&self, id: &SubscriptionId) -> Result<bool, Error> {
        with_timeout(Box::pin(self.merge_backup(id))).await
    }

    /// Returns a handle that backs up and merges host records under `policy`, at the current time.
    pub(crate) async fn records<'a>(
        &'a self,
        policy: &'a Policy,
    ) -> Result<Records<'a>, StoreError> {
        Ok(Records {
            store: self.store,
            bucket: self.bucket,
            secret: self.secret,
            policy,
            now: self.time.latest_time().await?,
        })
    }

    pub(crate) async fn announce_merge(&self) {
        tracing::info!("merged a record's backup into the database");
        self.control.notify().await;
        // The merged host record may differ from its backup, so wake the leader's backup job.
        self.control.publish(Topic::Subscriptions).await;
    }

    /// Ensures that `subscription` is backed up, if it has a deletion date. Call this before
    /// telling anyone that date. Otherwise a restore from an older backup could delete the data
    /// earlier than the host has promised.
    pub(crate) async fn commit_to_dates(&self, subscription: &Subscription) -> Result<(), Error> {
        let id = &subscription.id;
        let revision = subscription.revision;
        if subscription.lifecycle.retention.delete_at().is_none()
            || self.store.is_subscription_backed_up(id, revision).await?
        {
            return Ok(());
        }
        self.back_up(id).await
    }

    /// Backs up an operator's decision or its withdrawal, and wakes the leader to back up the
    /// records that the decision changed. If the backup fails, the leader keeps trying.
    pub async fn back_up_decision(&self, key: &DecisionKey) -> Result<(), Error> {
        let result = self.back_up_promptly(&RecordKey::decision(key)).await;
        self.control.publish(Topic::Subscriptions).await;
        result
    }
}

async fn with_timeout<T>(backup: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let result = timeout(WAIT_TIMEOUT, backup).await;
    result.map_err(|_| "a record's backup timed out")?
}
