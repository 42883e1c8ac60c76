//! What a host's subscribers can rely on, whatever its settings say.
//!
//! A raised limit applies at once, and a lower price after a day. A setting that takes something
//! from subscribers is announced after a day, and applies 30 days later. Times are in Unix seconds.

use serde::{Deserialize, Serialize};

use super::policy::{FreeTier, Policy, Pricing};
use super::retention::Clocks;
use super::{Subscription, SubscriptionId};
use crate::billing::{Money, Terms};
use crate::constants::DAY;

/// How long a new price stays unpublished, so that a typing error can be undone.
const QUIET_SECONDS: u64 = DAY;

/// The time between the announcement of a rise and the rise.
const NOTICE_SECONDS: u64 = 30 * DAY;

/// The settings that decide what a subscriber gets for a payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Price {
    /// See [`Policy::pricing`].
    pub pricing: Option<Pricing>,
    /// See [`Policy::free_tier`]. Its `keep_days` is 0, because it repeats `retention_days`.
    pub free_tier: Option<FreeTier>,
    /// See [`Policy::grace_seconds`].
    pub grace_seconds: u64,
    /// See [`Policy::retention_days`]. 0 in a price from an earlier release, so the settings apply.
    #[serde(default)]
    pub retention_days: u64,
}

/// A coming price that is worse for subscribers in some respect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rise {
    /// The new price.
    pub price: Price,
    /// The earliest time at which it applies.
    pub at: u64,
}

/// The prices before and after the one in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PriceChanges {
    /// The time of each past rise, and the price until then. Oldest first.
    former: Vec<(u64, Price)>,
    /// The rise that subscribers are told of.
    pub announced: Option<Rise>,
    /// The rise that only staff know of yet. Once it is announced, it replaces the other.
    pub proposed: Option<Rise>,
    /// The lower prices that only staff know of yet, and when they apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut: Option<(Pricing, u64)>,
    /// When the shared-space limit was last raised, or 0.
    pub limit_raised_at: u64,
}

/// The host's stored decision on its price and on approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commitments {
    price: Price,
    changes: PriceChanges,
    /// Whether an allowlist in the settings applies.
    pub is_private: bool,
    /// See [`Policy::open_until`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    open_until: Option<u64>,
}

impl Price {
    /// The price of `policy`.
    pub fn of(policy: &Policy) -> Price {
        Price {
            pricing: policy.pricing,
            free_tier: policy.free_tier.map(|tier| FreeTier {
                keep_days: 0,
                ..tier
            }),
            grace_seconds: policy.grace_seconds,
            retention_days: policy.retention_days,
        }
    }

    /// Returns `policy` with this price.
    pub fn set_in(self, policy: Policy) -> Policy {
        let keep_days = self.retention_days;
        Policy {
            pricing: self.pricing,
            free_tier: self.free_tier.map(|tier| FreeTier { keep_days, ..tier }),
            grace_seconds: self.grace_seconds,
            retention_days: self.retention_days,
            ..policy
        }
    }

    /// The cost of `bytes` for 30 days, for the subscription `id`.
    pub fn monthly_rate(self, id: &SubscriptionId, bytes: u64) -> Money {
        self.terms(id, bytes).monthly_rate
    }

    pub(super) fn terms(self, id: &SubscriptionId, bytes: u64) -> Terms {
        self.policy().terms(id, bytes)
    }

    fn policy(self) -> Policy {
        self.set_in(Policy::paid())
    }

    /// The better of both prices for subscribers, in each respect.
    fn lowest(self, other: Price) -> Price {
        Price::of(&self.policy().most_generous(&other.policy()))
    }
}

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

impl PriceChanges {
    /// When the price last rose.
    pub(crate) fn last_rise_at(&self) -> Option<u64> {
        self.former.last().map(|(until, _)| *until)
    }

    pub(super) fn hide_coming(&mut self) {
        (self.announced, self.proposed, self.cut) = (None, None, None);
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
            min_payment: policy.offline_price(ended_at).pricing?.min_payment,
            ..policy.pricing?
        })
    }

    /// The smallest amount to quote. The host accepts it even after an announced rise.
    pub(crate) fn smallest_quote(&self, policy: &Policy, now: u64) -> Option<Money> {
        let announced = policy.price_changes.announced;
        let coming = announced.filter(|_| self.ended_at(now).is_none());
        let coming = coming.and_then(|rise| rise.price.pricing);
        let pricings = coming.into_iter().chain(self.pricing(policy, now));
        pricings.map(|pricing| pricing.min_payment).max()
    }

    /// The earliest end of service in its notices that has passed.
    pub(crate) fn ended_at(&self, now: u64) -> Option<u64> {
        let ends = self.lifecycle.retention.notices().map(|open| open.ends_at);
        ends.filter(|at| *at <= now).min()
    }
}

impl Policy {
    /// The price of the time offline of data whose service ended at `end`. No later rise applies to
    /// it, so a quoted amount stays sufficient.
    pub(crate) fn offline_price(&self, end: u64) -> Price {
        // An amount may be quoted shortly before the data goes offline.
        let quoted_at = end.saturating_sub(DAY);
        let former = self.price_changes.former.iter();
        former
            .filter(|(until, _)| quoted_at < *until)
            .fold(Price::of(self), |lowest, (_, price)| lowest.lowest(*price))
    }
}

impl Commitments {
    /// The commitments of a host whose `settings` are in force.
    pub fn new(settings: &Policy) -> Commitments {
        Commitments {
            price: Price::of(settings),
            changes: PriceChanges::default(),
            is_private: settings.allowlist.is_some(),
            open_until: None,
        }
    }

    /// The policy in force under `settings`.
    pub fn apply(&self, settings: &Policy) -> Policy {
        let mut policy = settings.clone();
        if self.delays_approval(settings) {
            policy.allowlist = None;
        }
        policy.open_until = self.open_until.unwrap_or(0);
        if self.is_dormant(settings) {
            return policy;
        }

        let price = Price {
            pricing: self.price.pricing.or(settings.pricing),
            ..self.price.lowest(Price::of(settings))
        };
        policy = price.set_in(policy);
        policy.price_changes = self.changes.clone();
        // The free accounts' grace period starts when the free tier really ends.
        let mut former = self.changes.former.iter();
        if policy.free_tier.is_some() {
            policy.free_tier_ended_at = 0;
        } else if let Some((until, _)) = former.rfind(|(_, price)| price.free_tier.is_some()) {
            policy.free_tier_ended_at = policy.free_tier_ended_at.max(*until);
        }
        policy
    }

    /// Whether `settings` make a paid host private, which waits until its paying accounts are
    /// admitted.
    pub fn delays_approval(&self, settings: &Policy) -> bool {
        !self.is_private && !settings.is_free && settings.allowlist.is_some()
    }

    /// Lets the allowlist in `settings` apply. The accounts that it excludes get the grace period.
    pub fn make_private(&mut self, settings: &Policy, clocks: Clocks) {
        self.is_private = true;
        let grace_seconds = self.price.grace_seconds.max(settings.grace_seconds);
        self.open_until = Some(clocks.latest.saturating_add(grace_seconds));
    }

    /// The price in force, and its former and coming changes.
    pub fn schedule(&self) -> (Price, &PriceChanges) {
        (self.price, &self.changes)
    }

    /// Takes the steps towards `settings` that are due. All processes must have those settings.
    pub fn follow(&mut self, settings: &Policy, clocks: Clocks) {
        match (settings.is_free, settings.allowlist.is_some()) {
            (true, true) if !self.is_private => self.make_private(settings, clocks),
            (false, false) => self.is_private = false,
            _ => {}
        }
        if self.is_dormant(settings) {
            return;
        }

        // A date that a wrong clock has set could not be taken back.
        let is_time_known = clocks.latest.saturating_sub(clocks.passed()) < DAY;
        let has_passed = |at| is_time_known && at <= clocks.passed();

        // A lower price could be undone only by a rise, so it waits too. A return to the price in
        // force does not.
        let wanted = Price::of(settings);
        let changes = &mut self.changes;
        let coming = changes.announced.map_or(self.price, |rise| rise.price);
        let is_lower = coming.pricing.is_some()
            && coming.lowest(wanted).pricing != coming.pricing
            && wanted.pricing != self.price.pricing;
        let tomorrow = clocks.latest.saturating_add(QUIET_SECONDS);
        let earlier = changes.cut.filter(|(cut, _)| Some(*cut) == wanted.pricing);
        let cut_at = earlier.map_or(tomorrow, |(_, at)| at.min(tomorrow));
        let is_waiting = is_lower && !has_passed(cut_at);
        changes.cut = wanted.pricing.zip(is_waiting.then_some(cut_at));
        let mut due = wanted;
        if is_waiting {
            due.pricing = coming.pricing;
        }

        let space_limit = |price: Price| {
            price
                .free_tier
                .map(|tier| (tier.space_writers, tier.space_bytes))
        };
        let lowest = self.price.lowest(due);
        if space_limit(lowest) != space_limit(self.price) {
            changes.limit_raised_at = clocks.latest;
        }
        self.price = lowest;
        if let Some(rise) = &mut changes.announced {
            rise.price = rise.price.lowest(due);
        }
        changes.announced.take_if(|rise| rise.price == self.price);

        if let Some(rise) = changes
            .announced
            .take_if(|rise| !is_waiting && has_passed(rise.at))
        {
            changes.former.push((clocks.latest, self.price));
            self.price = rise.price;
        }

        let coming = changes.announced.map_or(self.price, |rise| rise.price);
        let earlier = changes.proposed.take().filter(|rise| rise.price == wanted);
        if coming.lowest(wanted) == wanted {
            return;
        }
        let soonest = clocks.latest.saturating_add(NOTICE_SECONDS);
        let at = soonest.saturating_add(QUIET_SECONDS);
        let at = earlier.map_or(at, |rise| rise.at.min(at));
        let price = wanted;
        if has_passed(at - NOTICE_SECONDS) {
            changes.announced = Some(Rise { price, at: soonest });
        } else {
            changes.proposed = Some(Rise { price, at });
        }
    }

    /// Whether `settings` have no price to compare. The stored one is kept, because a start with
    /// incomplete settings must not open a way around the notice.
    fn is_dormant(&self, settings: &Policy) -> bool {
        settings.is_free || (settings.pricing.is_none() && self.price.pricing.is_some())
    }
}
