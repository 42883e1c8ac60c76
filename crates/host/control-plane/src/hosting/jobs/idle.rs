//! Expires free accounts that have signed no request for the idle period (08 §17).

use bucket::DeletionKind;
use minca_hosting::references::EndReason;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::sweep::{idle_reprieve, renewed_idle_deadline};
use store::StoreError;

use super::{DeferredError, SweepReport};
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

impl SubscriptionService {
    /// Restarts the idle period of an account that signed a request. Writes at most once a day.
    pub(crate) async fn record_activity(&self, id: &SubscriptionId) -> Result<(), StoreError> {
        if let Some(period) = self.policy.idle_seconds()
            && let Some(current) = self.store.idle_deadline(id).await?
            && let Some(idle_at) = renewed_idle_deadline(current, period, (self.clock)())
        {
            self.store.postpone_idle_deadline(id, idle_at).await?;
        }
        Ok(())
    }

    /// Deletes the accounts whose idle deadline has passed at `now`, on the retention clock.
    pub(super) async fn sweep_idle(
        &self,
        now: u64,
        report: &mut SweepReport,
    ) -> Result<(), StoreError> {
        let Some(period) = self.policy.idle_seconds() else {
            return Ok(());
        };
        // After a restore or a change of settings, the deadlines must first be postponed.
        if !self.is_policy_reviewed().await? {
            return Ok(());
        }
        let (mut last, mut deferred) = (None, DeferredError::default());
        loop {
            let page = self
                .store
                .idle_subscriptions(now, last.as_ref(), PAGE_SIZE)
                .await?;
            for (_, id) in &page {
                deferred.defer(self.expire_idle(id, period, now, report).await)?;
            }
            if page.len() < PAGE_SIZE {
                return deferred.into_result();
            }
            last = page.last().copied();
        }
    }

    async fn expire_idle(
        &self,
        id: &SubscriptionId,
        period: u64,
        now: u64,
        report: &mut SweepReport,
    ) -> Result<(), StoreError> {
        // The backup may contain a payment that the database has lost.
        if let Err(error) = self.reconcile(id).await {
            tracing::warn!(%error, "keeping an idle subscription until its backup can be read");
            return Ok(());
        }
        let store = &self.store;
        let is_idle = store.idle_deadline(id).await?.is_some_and(|at| at <= now);
        let Some(subscription) = store.subscription(id).await?.filter(|_| is_idle) else {
            return Ok(());
        };
        if let Some(until) = idle_reprieve(&subscription, period, now) {
            return store.postpone_idle_deadline(id, until).await;
        }
        let delete_at = self.delete_at(EndReason::Swept).await?;
        if store
            .delete_subscription(id, subscription.revision, delete_at)
            .await?
        {
            report.deleted_subscriptions += 1;
            self.bucket
                .deletions()
                .record(DeletionKind::Subscription, 1);
        }
        Ok(())
    }
}
