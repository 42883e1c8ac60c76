//! The price that applies to a subscription at a given time, in Unix seconds.

use minca_hosting::billing::Money;
use minca_hosting::policy::Pricing;

use crate::policy::Policy;
use crate::price::Rise;
use crate::subscription::Subscription;

impl Rise {
    /// Whether a subscription that stores `bytes` pays more after this rise than under `policy`, or
    /// loses grace, retention or its free plan.
    pub fn affects(&self, subscription: &Subscription, bytes: u64, policy: &Policy) -> bool {
        if subscription.referrer_id().is_none() || subscription.lifecycle.ending().is_some() {
            return false;
        }

        let id = &subscription.id;
        let later = self.price.policy();
        let old = policy.terms(id, bytes);
        let new = later.terms(id, bytes);
        new.monthly_rate > old.monthly_rate
            || new.grace_seconds < old.grace_seconds
            || self.shortens_retention(policy)
            || (policy.free_tier_for(id).is_some() && later.free_tier.is_none())
    }

    /// Whether data is kept for fewer days after this rise than under `policy`.
    pub fn shortens_retention(&self, policy: &Policy) -> bool {
        (1..policy.retention_days).contains(&self.price.retention_days)
    }
}

impl Subscription {
    /// The host's prices, with the smallest payment that it accepts for this subscription. No rise
    /// applies to that while data is offline, so an amount that was quoted is still accepted.
    pub fn pricing(&self, policy: &Policy, now: u64) -> Option<Pricing> {
        let Some(ended_at) = self.ended_at(now) else {
            return policy.pricing;
        };
        Some(Pricing {
            min_payment: policy
                .schedule()
                .offline_price(ended_at)
                .pricing?
                .min_payment,
            ..policy.pricing?
        })
    }

    /// The smallest amount to quote. The host accepts it even after an announced rise.
    pub(crate) fn smallest_quote(&self, policy: &Policy, now: u64) -> Option<Money> {
        let announced = policy.schedule().announced_rise();
        let coming = announced.filter(|_| self.ended_at(now).is_none());
        let coming = coming.and_then(|rise| rise.price.pricing);
        let pricings = coming.into_iter().chain(self.pricing(policy, now));
        pricings.map(|pricing| pricing.min_payment).max()
    }
}
