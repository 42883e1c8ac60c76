//! Tracks monthly payments, and pauses or cancels those that pay for nothing (08 §18).

use jobs::Error;
use minca_hosting::lifecycle::{Lifecycle, Renewal};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use store::StoreError;

use super::{MAX_ATTEMPTS, SubscriptionService};

impl SubscriptionService {
    /// Applies `change` to a subscription's lifecycle, if the subscription exists.
    pub(in crate::hosting) async fn update_lifecycle(
        &self,
        id: &SubscriptionId,
        change: impl Fn(&mut Lifecycle),
    ) -> Result<(), StoreError> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(mut subscription) = self.store.subscription(id).await? else {
                return Ok(());
            };
            let before = subscription.lifecycle.clone();
            change(&mut subscription.lifecycle);
            if subscription.lifecycle == before || self.save(&mut subscription).await? {
                return Ok(());
            }
        }
        let message = "a subscription kept changing while its payments were recorded";
        Err(StoreError::Unavailable(message.to_owned()))
    }

    /// Cancels, pauses or resumes the subscription's monthly payments at the payment provider. A monthly
    /// payment is cancelled if the subscriber has left the host or has replaced the payment with a newer
    /// one. A monthly payment that buys no service for any other reason is only paused, because that
    /// reason may be a mistake. The host resumes a payment that it has paused once the reason is gone.
    pub(in crate::hosting) async fn adjust_renewals(
        &self,
        subscription: &Subscription,
    ) -> Result<(), Error> {
        let id = &subscription.id;
        let lifecycle = &subscription.lifecycle;
        let Some(provider) = self.provider() else {
            return Ok(());
        };
        let newest = lifecycle.renewals.iter().rposition(Renewal::is_working);
        for (position, renewal) in lifecycle.renewals.iter().enumerate() {
            // For an account, a newer monthly payment replaces an older one. For a self-funded space it
            // does not, because several people may pay for one space.
            let is_replaced = matches!(id, SubscriptionId::Account(_)) && Some(position) < newest;
            let is_paused = subscription.must_pause(renewal);
            let is_own_pause = lifecycle.paused_renewals.contains(&renewal.id);
            if is_replaced || lifecycle.left_at.is_some_and(|at| renewal.started_at <= at) {
                self.cancel_renewal(id, &renewal.id).await?;
            } else if (is_paused && !renewal.is_paused) || (!is_paused && is_own_pause) {
                // Record that the host is pausing this monthly payment before asking the provider to do
                // so. The host resumes only the payments that it has paused itself, so with the other
                // order a crash in between would leave the payment paused forever.
                if !is_own_pause {
                    let add = |lifecycle: &mut Lifecycle| {
                        lifecycle.paused_renewals.push(renewal.id.clone())
                    };
                    self.update_lifecycle(id, add).await?;
                }
                provider.pause_renewal(&renewal.id, is_paused).await?;
                self.update_lifecycle(id, |lifecycle| {
                    let renewals = lifecycle.renewals.iter_mut();
                    (renewals.filter(|stored| stored.id == renewal.id))
                        .for_each(|stored| stored.is_paused = is_paused);
                    lifecycle
                        .paused_renewals
                        .retain(|paused_id| is_paused || *paused_id != renewal.id);
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Cancels a monthly payment, if this process takes payments.
    pub(super) async fn cancel_renewal(
        &self,
        id: &SubscriptionId,
        renewal: &str,
    ) -> Result<(), Error> {
        if let Some(provider) = self.provider() {
            provider.cancel_renewal(renewal).await?;
            let remove =
                |lifecycle: &mut Lifecycle| lifecycle.renewals.retain(|other| other.id != renewal);
            self.update_lifecycle(id, remove).await?;
        }
        Ok(())
    }
}
