//! Builds a subscription's [`Standing`].

use minca_hosting::billing::Money;
use minca_hosting::standing::{ServiceState, Standing};
use minca_hosting::subscription::Subscription;
use store::StoreError;

use super::SubscriptionService;

impl SubscriptionService {
    /// Returns the standing of `subscription` at `now`, in seconds since 1970. A subscription
    /// without a notice needs no query.
    pub async fn standing(
        &self,
        subscription: &Subscription,
        now: u64,
    ) -> Result<Standing, StoreError> {
        let notices = Box::pin(self.notices().of(subscription)).await?;
        let mut amount_due = None;
        if !notices.is_empty() {
            let quote = Box::pin(self.offline().quote(subscription, None, now)).await?;
            amount_due = quote.amount_due;
        }

        let balance = subscription.ledger.balance().amount(now);
        Ok(Standing {
            state: ServiceState::of(subscription, &self.policy(), now),
            notices,
            debt: (Money::ZERO - balance).max(Money::ZERO),
            amount_due,
        })
    }
}
