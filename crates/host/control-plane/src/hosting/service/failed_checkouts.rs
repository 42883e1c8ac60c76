//! Records the payments that the host could not take, so that the sweep waits for them (08 §18).
//!
//! The payment provider has no record of a checkout page that was never opened. The host therefore marks
//! the notices that the payment would have withdrawn. A mark ends with its notice.

use std::collections::{BTreeMap, BTreeSet};

use minca_hosting::lifecycle::Lifecycle;
use minca_hosting::retention::Notice;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use store::{Milestone, StoreError};

use super::SubscriptionService;
use super::notices::MAX_RETAINING_PASSES;

impl SubscriptionService {
    /// Records that the host could not take a valid payment for the subscription `id`, which need not
    /// exist. Marks that subscription's notices, and other subscriptions' notices about the offline spaces
    /// that the payment would have brought back.
    pub(in crate::hosting) async fn record_failed_checkout(
        &self,
        id: &SubscriptionId,
    ) -> Result<(), StoreError> {
        self.mark_notices(id, |notice| notice.cause.is_undone_by_payment())
            .await?;
        let now = self.subscription_time().await?;
        let stored = self.store.subscription(id).await?;
        let payer = stored.unwrap_or_else(|| Subscription::new(*id, now));
        let mut spaces = BTreeSet::new();
        let mut holders = BTreeMap::new();
        for offline in self.offline_spaces_of(Some(&payer), now).await? {
            spaces.insert(offline.space);
            let retaining = self
                .store
                .subscriptions_retaining(&offline.space, MAX_RETAINING_PASSES);
            for holder in retaining.await? {
                holders.insert(holder.subscription.id, holder.subscription);
            }
            let own_id = SubscriptionId::Space(offline.space);
            if let Some(self_funded) = self.store.subscription(&own_id).await? {
                holders.insert(own_id, self_funded);
            }
        }
        for (holder_id, holder) in &holders {
            let usage = self.usage_of(holder).await?;
            let is_affected = |notice: &Notice| {
                notice.cause.affects_all_spaces()
                    || usage
                        .retained()
                        .any(|(space, ending)| spaces.contains(&space) && notice.covers(ending))
            };
            self.mark_notices(holder_id, is_affected).await?;
        }
        Ok(())
    }

    /// Records that the host has opened a checkout page for the subscription `id`.
    pub(in crate::hosting) async fn clear_failed_checkouts(
        &self,
        id: &SubscriptionId,
    ) -> Result<(), StoreError> {
        self.update_lifecycle(id, |lifecycle| lifecycle.retention.clear_failed_checkouts())
            .await
    }

    /// When the host last used a payment provider that its settings now lack, in seconds since 1970.
    /// `None` if the host has a provider, or never had one.
    pub(in crate::hosting) async fn payments_ended_at(&self) -> Result<Option<u64>, StoreError> {
        if self.takes_payments() {
            return Ok(None);
        }
        self.store.milestone(Milestone::Reconciliation).await
    }

    async fn mark_notices(
        &self,
        id: &SubscriptionId,
        is_affected: impl Fn(&Notice) -> bool,
    ) -> Result<(), StoreError> {
        let mark = |lifecycle: &mut Lifecycle| {
            lifecycle.retention.record_failed_checkout(&is_affected);
        };
        self.update_lifecycle(id, mark).await
    }
}
