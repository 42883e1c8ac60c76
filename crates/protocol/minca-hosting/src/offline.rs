//! The charge for the time that retained spaces were offline (08 §18).
//!
//! Retention is free, but whoever brings a space back online first pays for it. Otherwise leaving
//! and returning would buy storage for nothing. All times are in Unix seconds.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;

use crate::allowances::ceiling_of;
use crate::billing::{self, Entry, Event, Money, Posting, Tariff};
use crate::constants::DAY;
use crate::policy::Policy;
use crate::quota::{Limits, PassState};
use crate::retention::{Ending, STATED_DAY_SECONDS};
use crate::review::Usage;
use crate::subscription::{State, Subscription, SubscriptionId};

/// A smaller charge may use the overdraft. A space is offline for moments whenever an app replaces
/// its carry space.
const NEGLIGIBLE: Money = Money::from_cents(1);

/// The charges for new spaces that the subscriber has not accepted total at most the host's minimum
/// payment in any period of this length. With a limit per charge, a stranger could drain a balance
/// with many invites.
const UNACCEPTED_PERIOD_SECONDS: u64 = 30 * DAY;

/// The start of the ledger key of a charge for the subscriber's own spaces, or of an accepted one.
const KEY_PREFIX: &str = "offline:";

/// The start of the ledger key of a charge for new spaces that the subscriber has not accepted.
const UNACCEPTED_KEY_PREFIX: &str = "offline:new:";

/// While a monthly payment is being collected, the time offline is free up to this multiple of its
/// amount. A small monthly payment must not keep any amount of data.
const COLLECTION_FACTOR: i64 = 2;

/// A space that went offline this much later than a service ended had another subscriber until
/// then.
const PAUSE_SECONDS: u64 = 60;

/// A withdrawn closing leaves deletion dates that can be years away. At most this much time offline
/// is then charged, or a quote would have to cover all of it.
const AFTER_CLOSING_SECONDS: u64 = 60 * DAY;

/// A stored space whose time offline nobody has paid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfflineSpace {
    /// The space's id.
    pub space: ContentId,
    /// Its size.
    pub bytes: u64,
    /// When it went offline, or when its time offline was last paid for.
    pub offline_at: u64,
    /// The start of the time that is charged, which excludes what the operator caused.
    pub since: u64,
    /// The latest time until which a subscription retains it, or 0.
    pub until: u64,
    /// Whether it goes online as soon as the subscription is in service. Otherwise its pass waits.
    pub is_paused: bool,
    /// Whether the account did not host it before, or was removed from it.
    pub is_new: bool,
}

/// The payments that bring a subscription's spaces back online, at any time until their deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quote {
    /// The payment that resumes the service and the spaces that it hosted. `None` if none is
    /// needed.
    pub amount_due: Option<Money>,
    /// The payment that also brings back the listed spaces, which are new to the subscriber.
    pub offer: Option<(Money, Vec<ContentId>)>,
}

/// Prices the time offline for one subscription.
#[derive(Clone, Debug)]
pub struct OfflineTariff<'a> {
    subscription: &'a Subscription,
    policy: &'a Policy,
    /// The part of the free allowance that the spaces which stayed online do not use.
    free_bytes: u64,
    /// The same, once a quota notice has ended.
    lasting_free_bytes: u64,
    /// The spaces of an account's passes.
    passes: BTreeSet<ContentId>,
    /// The earliest end of service in the subscription's notices, or `now`. Unlike the time at which
    /// a space went offline, it survives a restore.
    ended_at: u64,
    now: u64,
}

impl<'a> OfflineTariff<'a> {
    /// The tariff of a subscription whose carry space has `usage` and `limits`.
    pub fn new(
        subscription: &'a Subscription,
        policy: &'a Policy,
        usage: &Usage,
        limits: &Limits,
    ) -> OfflineTariff<'a> {
        let now = limits.now;
        let ended_at = subscription.ended_at(now).unwrap_or(now);

        // The allowance is the same on both plans. Otherwise a payment would raise the charge.
        let tier = policy.offline_price(ended_at).free_tier;
        let tier = tier.filter(|_| matches!(subscription.id, SubscriptionId::Account(_)));
        let quota = tier.map(|tier| subscription.quota.unwrap_or(tier.account_bytes));
        let allowance = match quota {
            // Until its notice ends, the free plan stores more than its quota for nothing.
            Some(quota) if usage.notice.is_some_and(|notice| notice.until > now) => {
                ceiling_of(quota)
            }
            quota => quota.unwrap_or(0),
        };
        let hosted = usage
            .passed
            .iter()
            .filter(|space| space.state == PassState::Hosted);
        let online = hosted.filter(|space| !limits.is_unpaid(space));
        let online_bytes: u64 = online.map(|space| limits.counted_bytes(space)).sum();
        OfflineTariff {
            subscription,
            policy,
            free_bytes: allowance.saturating_sub(online_bytes),
            lasting_free_bytes: quota.unwrap_or(0).saturating_sub(online_bytes),
            passes: usage
                .passed
                .iter()
                .filter(|_| subscription.carry.is_some())
                .map(|space| space.space)
                .collect(),
            ended_at,
            now,
        }
    }

    /// The ledger postings that pay for `spaces` now. Empty if they cost nothing. A charge for new
    /// spaces that the subscriber has not accepted is a separate posting.
    pub fn postings(&self, spaces: &[OfflineSpace]) -> Vec<Posting> {
        let unaccepted = self.unaccepted_posting(spaces);
        let mut accepted = spaces.to_vec();
        if unaccepted.is_some() {
            accepted.retain(|space| !space.is_new);
        }
        let charge = self.charge(&accepted, self.now);
        let posting = (charge > Money::ZERO).then(|| Posting {
            key: posting_key(KEY_PREFIX, &accepted),
            event: Event::OfflineTime(charge),
        });
        posting.into_iter().chain(unaccepted).collect()
    }

    /// The posting for the new ones among `spaces`, if they cost more than the subscriber has
    /// accepted.
    fn unaccepted_posting(&self, spaces: &[OfflineSpace]) -> Option<Posting> {
        let (new, own): (Vec<_>, Vec<_>) = spaces.iter().copied().partition(|space| space.is_new);
        let charge = self.charge(spaces, self.now) - self.charge(&own, self.now);
        (charge > self.subscription.lifecycle.accepted_charge).then(|| Posting {
            key: posting_key(UNACCEPTED_KEY_PREFIX, &new),
            event: Event::OfflineTime(charge),
        })
    }

    /// Whether `posting` and the recent unaccepted charges in `ledger` total at most the minimum
    /// payment.
    fn is_within_unaccepted_limit(&self, posting: &Posting, ledger: &[Entry]) -> bool {
        let start = self.now.saturating_sub(UNACCEPTED_PERIOD_SECONDS);
        let deducted = ledger
            .iter()
            .filter(|entry| entry.at > start && entry.key.starts_with(UNACCEPTED_KEY_PREFIX))
            // After a rollback, the restored ledger may have this posting already.
            .filter(|entry| entry.key != posting.key)
            .fold(posting.event.amount(), |sum, entry| {
                sum + entry.event.amount()
            });
        self.policy
            .pricing
            .is_some_and(|pricing| Money::ZERO - deducted <= pricing.min_payment)
    }

    /// Whether the balance, after a further `payment`, covers `spaces` now without an overdraft.
    pub fn is_covered(&self, spaces: &[OfflineSpace], payment: Money) -> bool {
        self.shortfall(spaces, self.now)
            .is_none_or(|shortfall| shortfall < payment)
    }

    /// Whether a service that has ended may resume without `space`. A free plan must not be lost
    /// over its excess, and no plan over a shared space that others have filled since.
    pub fn is_optional(&self, space: &OfflineSpace) -> bool {
        let subscription = self.subscription;
        let is_foreign =
            |ending: Ending| space.offline_at > ending.at.saturating_add(PAUSE_SECONDS);
        let has_free_plan = self.policy.free_tier_for(&subscription.id).is_some();
        self.passes.contains(&space.space)
            && subscription
                .lifecycle
                .ending()
                .is_some_and(|ending| has_free_plan || is_foreign(ending))
    }

    /// Those of `spaces` that the subscription pays for now: its own before new ones, and small
    /// ones first. New ones cost no more than the subscriber has accepted, or else no more than the
    /// host's minimum payment in 30 days. `ledger` has the subscription's entries, in any order.
    pub fn select(&self, mut spaces: Vec<OfflineSpace>, ledger: &[Entry]) -> Vec<OfflineSpace> {
        spaces.sort_by_key(|space| (space.is_new, space.bytes));
        let counts: Vec<usize> = (1..=spaces.len()).collect();
        let count = counts.partition_point(|&count| {
            let spaces = &spaces[..count];
            self.is_covered(spaces, Money::ZERO)
                && self
                    .unaccepted_posting(spaces)
                    .is_none_or(|posting| self.is_within_unaccepted_limit(&posting, ledger))
        });
        spaces.truncate(count);
        spaces
    }

    /// What the subscriber must pay for `spaces`. Amounts are in whole dollars, so that they do not
    /// reveal a balance, and at least the host's minimum.
    pub fn quote(&self, spaces: &[OfflineSpace]) -> Quote {
        // A service whose end has yet to be recorded has no time offline that could be quoted.
        let is_online = spaces.is_empty() && self.subscription.is_served();
        if is_online || self.policy.closing.date().is_some() {
            return Quote::default();
        }

        // The payment may arrive after a quota notice has ended.
        let tariff = OfflineTariff {
            free_bytes: self.lasting_free_bytes,
            ..self.clone()
        };
        let minimum = self.subscription.smallest_quote(self.policy, self.now);
        let round = |amount: Money| Some(amount.next_dollar().max(minimum?));
        let ends = spaces.iter().map(|space| self.end(space));
        let last = ends.fold(self.now, u64::max);
        let (new, own): (Vec<_>, Vec<_>) = spaces.iter().copied().partition(|space| space.is_new);
        let extra = tariff.charge(spaces, last) - tariff.charge(&own, last);
        let offer = tariff.shortfall(spaces, last).unwrap_or(extra).max(extra);
        let offer = round(offer).filter(|_| extra > Money::ZERO);
        Quote {
            amount_due: tariff.shortfall(&own, last).and_then(round),
            offer: offer.map(|amount| (amount, new.iter().map(|space| space.space).collect())),
        }
    }

    /// The amount that a payment must exceed to bring `spaces` back at `at`. `None` if none is
    /// needed.
    fn shortfall(&self, spaces: &[OfflineSpace], at: u64) -> Option<Money> {
        let charge = self.charge(spaces, at);
        let balance = self.subscription.ledger.balance();
        let is_free = if balance.state(self.now) == billing::State::Lapsed {
            charge == Money::ZERO && self.subscription.state(self.policy, self.now) != State::Lapsed
        } else {
            charge < NEGLIGIBLE
        };
        let amount = self
            .subscription
            .projected_amount(self.policy, at, self.now);
        Some(charge - amount).filter(|missing| !is_free && *missing >= Money::ZERO)
    }

    /// The part of `charge` that is waived, because the balance lacks it only since a rise has made
    /// the spaces that stayed online cost more. An earlier quote did not know of that rise.
    fn waiver(&self, charge: Money) -> Money {
        let subscription = self.subscription;
        let Some(rise_at) = self.policy.price_changes.last_rise_at() else {
            return Money::ZERO;
        };
        let terms = subscription.ledger.terms();
        let quoted = self.policy.offline_price(self.ended_at);
        let extra_rate = terms.monthly_rate - quoted.monthly_rate(&subscription.id, terms.bytes);
        let extra = extra_rate.over(self.now.saturating_sub(rise_at));
        let missing = charge + NEGLIGIBLE - subscription.ledger.balance().amount(self.now);
        extra.min(missing).min(charge).max(Money::ZERO)
    }

    /// The charge for bringing `spaces` back at `at`.
    fn charge(&self, spaces: &[OfflineSpace], at: u64) -> Money {
        let subscription = self.subscription;
        let free_until = subscription.granted_until(self.policy);
        if free_until.max(self.policy.spares_until()) >= at {
            return Money::ZERO;
        }
        let mut spaces: Vec<_> = spaces.iter().collect();
        // The allowance goes to the spaces that have been offline the longest.
        spaces.sort_by_key(|space| space.since);
        let mut charge = Money::ZERO;
        let mut free_bytes = self.free_bytes;
        let collection = subscription.lifecycle.collection;
        let mut free_rate = collection.map_or(Money::ZERO, |period| {
            Money::from_cents(period.amount.cents() * COLLECTION_FACTOR)
        });
        for space in spaces {
            let price = self
                .policy
                .offline_price(space.offline_at.min(self.ended_at));
            let tariff = Tariff {
                per_gb: price.pricing.map_or(Money::ZERO, |pricing| pricing.per_gb),
                free_account_bytes: 0,
            };
            let rate = tariff.rate(space.bytes.saturating_sub(free_bytes));
            let since = space.since.max(self.policy.closing.withdrawn_at());
            let end = at.min(self.end(space));
            // The provider may give up at any time, so a quote does not count on it.
            let collected = collection.map_or(0, |period| {
                end.min(period.until)
                    .min(self.now)
                    .saturating_sub(since.max(period.from))
            });
            let waived = rate.min(free_rate);
            let seconds = end.saturating_sub(since);
            charge = charge + waived.over(seconds - collected) + (rate - waived).over(seconds);
            (free_bytes, free_rate) = (free_bytes.saturating_sub(space.bytes), free_rate - waived);
        }
        if at == self.now {
            charge = charge - self.waiver(charge);
        }
        charge
    }

    /// The end of the time that is charged. A deletion that runs late adds nothing.
    fn end(&self, space: &OfflineSpace) -> u64 {
        let date = self.policy.deletion_date(space.since.min(self.now));
        let until = match self.policy.closing.withdrawn_at() {
            0 => space.until,
            at => space
                .until
                .min(space.since.max(at).saturating_add(AFTER_CLOSING_SECONDS)),
        };
        until.max(date.saturating_add(STATED_DAY_SECONDS))
    }
}

/// The key is the same for the same periods, so a rollback of the database does not repeat the
/// charge.
fn posting_key(prefix: &str, spaces: &[OfflineSpace]) -> String {
    let mut periods: Vec<_> = spaces
        .iter()
        .map(|offline| (offline.space, offline.since))
        .collect();
    periods.sort_unstable();
    let periods: String = periods
        .iter()
        .map(|(id, at)| format!("{id} {at}\n"))
        .collect();
    format!("{prefix}{}", ContentId::of(periods.as_bytes()))
}
