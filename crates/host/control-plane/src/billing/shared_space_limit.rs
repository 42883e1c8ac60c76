//! Reports the shared-space limit in statuses (08 §17).

use billing::shared_space_limit::first_day;
use billing::subscription::Subscription;
use minca_hosting::status::{SpaceUsage, Status};
use minca_hosting::subscription::{State, SubscriptionId};
use minca_record::content_id::ContentId;
use store::{SharedSpaceStatus, StoreError};

use super::SubscriptionService;

impl SubscriptionService {
    /// Returns a space's recent activity and its state under the shared-space limit. Returns `None`
    /// if the host has no free tier.
    pub async fn shared_space_status(
        &self,
        space: ContentId,
    ) -> Result<Option<SharedSpaceStatus>, StoreError> {
        let Some(tier) = &self.policy().free_tier else {
            return Ok(None);
        };
        let first_day = first_day(tier, (self.clock)());
        Ok(self
            .store
            .shared_space_statuses(&[space], first_day)
            .await?
            .pop())
    }

    /// Fills in the fields of `status` that concern the shared-space limit. `over` lists the spaces
    /// that exceed the limit. `usage` has a space's writers, readers and size, and is set only in a
    /// space's status. `subscription` is `None` if the subscription does not exist.
    pub(crate) async fn report_shared_space_limits(
        &self,
        status: &mut Status,
        subscription: Option<&Subscription>,
    ) -> Result<(), StoreError> {
        let Some(tier) = &self.policy().free_tier else {
            return Ok(());
        };

        if let SubscriptionId::Space(space) = status.subscription
            && let Some(SharedSpaceStatus {
                activity, limit, ..
            }) = self.shared_space_status(space).await?
        {
            status
                .over
                .extend(limit.and_then(|limit| limit.report(space)));
            status.usage = Some(SpaceUsage {
                writers: activity.writers,
                readers: activity.readers,
                bytes: activity.bytes,
                window_days: tier.window_days,
            });
        }

        let Some(carry) = subscription.and_then(|subscription| subscription.carry.as_ref()) else {
            return Ok(());
        };
        // Leave a space out of `over` only if the space's own subscription is active and also has a
        // pass. Without a pass, that subscription hosts nothing, however large its balance is.
        let is_funded = |own: Subscription| {
            own.pass.is_some() && own.state(&self.policy(), status.at) == State::Active
        };
        for (space, limit) in self.store.shared_space_limits_for(&carry.space).await? {
            if let Some(entry) = limit.report(space) {
                let own = self.store.subscription(&SubscriptionId::Space(space)).await;
                if !own?.is_some_and(is_funded) {
                    status.over.push(entry);
                }
            }
        }
        Ok(())
    }
}
