//! Posts payments and measured usage to ledgers (08 §18).

use minca_hosting::billing::{Entry, Posting, Terms};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use store::{StoreError, Topic, quota_usage};

use super::SubscriptionService;

/// How often a lower rate is reconsidered during a restore.
const RESTORE_RETRY_SECONDS: u64 = 5 * 60;

impl SubscriptionService {
    /// Adds the postings that are not duplicates, at the subscription's current size, and creates
    /// the subscription if necessary. Returns the new entries.
    ///
    /// The entries are committed but not backed up: call `back_up` before acknowledging them.
    pub(crate) async fn post(
        &self,
        id: &SubscriptionId,
        postings: &[Posting],
    ) -> Result<Vec<Entry>, StoreError> {
        let subscription = self.store.subscription(id).await?;
        let now = self.billing_time().await?;
        let recorded = subscription.as_ref().map(|found| found.ledger.terms());
        let bytes = match subscription.and_then(|subscription| subscription.referrer_id()) {
            Some(referrer) => {
                quota_usage(&self.store, &self.policy, &referrer, now)
                    .await?
                    .1
                    .bytes
            }
            None => 0,
        };
        let mut terms = self.policy.terms(id, bytes);
        if let Some(recorded) = recorded
            && self.may_be_undercounted(terms, recorded).await?
        {
            terms = recorded;
        }
        let entries = self
            .store
            .append_to_ledger(id, terms, postings, now)
            .await?;
        if let Some(metrics) = &self.metrics {
            entries.iter().for_each(|entry| metrics.record_entry(entry));
        }
        self.control.publish(Topic::Subscriptions).await;
        Ok(entries)
    }

    /// Charges the subscription for `bytes` from now on. A small change, or a decrease during a
    /// restore, is deferred: the result is then the time at which to call again.
    /// `now` is the [`billing_time`](Self::billing_time).
    pub(crate) async fn meter(
        &self,
        subscription: &Subscription,
        bytes: u64,
        now: u64,
    ) -> Result<Option<u64>, StoreError> {
        let (id, ledger) = (&subscription.id, &subscription.ledger);
        let terms = self.policy.terms(id, bytes);
        let due = ledger.metering_due(terms, now);
        if due != Some(now) {
            return Ok(due);
        }
        if self.may_be_undercounted(terms, ledger.terms()).await? {
            return Ok(Some(now + RESTORE_RETRY_SECONDS));
        }
        self.store.append_to_ledger(id, terms, &[], now).await?;
        Ok(None)
    }

    /// Whether the rate may have fallen only because spaces are still being restored.
    async fn may_be_undercounted(
        &self,
        measured: Terms,
        recorded: Terms,
    ) -> Result<bool, StoreError> {
        Ok(measured.monthly_rate < recorded.monthly_rate
            && !self.store.is_restore_complete().await?)
    }

    /// The time for new ledger entries, in seconds since 1970. It is the earlier of this process's
    /// clock and the database's, so that one fast clock cannot charge for the future.
    pub(crate) async fn billing_time(&self) -> Result<u64, StoreError> {
        Ok((self.clock)().min(self.store.database_clock().await?))
    }
}
