//! The quota scan, which freezes and unfreezes spaces according to usage (08 §17.1).

use minca_record::content_id::ContentId;
use store::{StoreError, quota_usage};

use super::DeferredError;
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

impl SubscriptionService {
    /// Re-evaluates every subscription that is or was at its quota. Begins after the carry space id
    /// `start` and wraps around.
    pub(super) async fn scan_quotas(&self, start: ContentId) -> Result<(), StoreError> {
        let mut deferred = DeferredError::default();
        self.scan_range(Some(start), None, &mut deferred).await?;
        self.scan_range(None, Some(start), &mut deferred).await?;
        self.control.notify().await;
        deferred.into_result()
    }

    /// Scans the ids in `(after, end]`.
    async fn scan_range(
        &self,
        mut after: Option<ContentId>,
        end: Option<ContentId>,
        deferred: &mut DeferredError,
    ) -> Result<(), StoreError> {
        let is_in_range = |id: &ContentId| end.is_none_or(|end| id.digest() <= end.digest());
        loop {
            let page = self
                .store
                .carry_spaces_to_measure(self.policy.quota, after, PAGE_SIZE);
            let (mut carry_spaces, last) = page.await?;
            carry_spaces.retain(is_in_range);
            for carry_space in &carry_spaces {
                deferred.defer(self.apply_quota(carry_space).await)?;
            }
            after = last.filter(is_in_range);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Freezes or unfreezes the spaces of one carry space according to its usage.
    pub(crate) async fn apply_quota(&self, carry_space: &ContentId) -> Result<(), StoreError> {
        let (_, usage) = quota_usage(&*self.store, &self.policy, carry_space).await?;
        let now = self.billing_time().await?;
        for subscription in self.store.subscriptions_for(carry_space).await? {
            self.meter(&subscription, usage.bytes, now).await?;
        }
        let waiting: Vec<_> = usage.waiting.iter().map(|(space, _)| *space).collect();
        self.store
            .set_quota_state(carry_space, &waiting, &usage.frozen, usage.quota_level())
            .await
    }
}
