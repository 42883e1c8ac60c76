//! Prices the time that spaces were offline. All times are in Unix seconds.

use std::collections::BTreeSet;

use minca_hosting::billing::Money;
use minca_hosting::retention::Ending;
use minca_hosting::status::Quote;
use minca_hosting::subscription::{State, SubscriptionId};
use minca_record::content_id::ContentId;

use crate::allowances::ceiling_of;
use crate::facts::Measurement;
use crate::ledger::{self, Entry, Event, Posting, Tariff};
use crate::policy::Policy;
use crate::subscription::Subscription;
use crate::time::DAY;
use crate::usage::{OfflineSpace, PassState};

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

/// Prices the time offline for one subscription.
#[derive(Clone, Debug)]
pub(super) struct OfflineTariff<'a> {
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
    /// The tariff of a subscription whose customer has this usage and these limits.
    pub(super) fn new(
        subscription: &'a Subscription,
        policy: &'a Policy,
        Measurement { usage, limits }: Measurement<'_>,
    ) -> OfflineTariff<'a> {
        let now = limits.now;
        let ended_at = subscription.ended_at(now).unwrap_or(now);

        // The allowance is the same on both plans. Otherwise a payment would raise the charge.
        let tier = policy.schedule().offline_price(ended_at).free_tier;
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
    pub(super) fn postings(&self, spaces: &[OfflineSpace]) -> Vec<Posting> {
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
    pub(super) fn is_covered(&self, spaces: &[OfflineSpace], payment: Money) -> bool {
        self.shortfall(spaces, self.now)
            .is_none_or(|shortfall| shortfall < payment)
    }

    /// Whether a service that has ended may resume without `space`. A free plan must not be lost
    /// over its excess, and no plan over a shared space that others have filled since.
    pub(super) fn is_optional(&self, space: &OfflineSpace) -> bool {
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
    pub(super) fn select(
        &self,
        mut spaces: Vec<OfflineSpace>,
        ledger: &[Entry],
    ) -> Vec<OfflineSpace> {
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
    pub(super) fn quote(&self, spaces: &[OfflineSpace]) -> Quote {
        if !self.policy.schedule().is_selling() {
            return Quote::default();
        }

        // The payment may arrive after a quota notice has ended.
        let tariff = OfflineTariff {
            free_bytes: self.lasting_free_bytes,
            ..self.clone()
        };
        let minimum = self.subscription.smallest_quote(self.policy, self.now);
        let round = |amount: Money| Some(amount.next_dollar().max(minimum?));
        let ends = spaces.iter().map(|space| self.charged_time(space).1);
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
        let is_free = if balance.state(self.now) == ledger::State::Lapsed {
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
        let quoted = self.policy.schedule().offline_price(self.ended_at);
        let extra_rate = terms.monthly_rate - quoted.monthly_rate(&subscription.id, terms.bytes);
        let extra = extra_rate.over(self.now.saturating_sub(rise_at));
        let missing = charge + NEGLIGIBLE - subscription.ledger.balance().amount(self.now);
        extra.min(missing).min(charge).max(Money::ZERO)
    }

    /// The charge for bringing `spaces` back at `at`.
    fn charge(&self, spaces: &[OfflineSpace], at: u64) -> Money {
        let subscription = self.subscription;
        let free_until = subscription.granted_until(self.policy);
        if free_until.max(self.policy.schedule().spares_until()) >= at {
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
                .schedule()
                .offline_price(space.offline_at.min(self.ended_at));
            let tariff = Tariff {
                per_gb: price.pricing.map_or(Money::ZERO, |pricing| pricing.per_gb),
                free_account_bytes: 0,
            };
            let rate = tariff.rate(space.bytes.saturating_sub(free_bytes));
            let (since, end) = self.charged_time(space);
            let end = at.min(end);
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

    /// The start and the end of the time that is charged.
    fn charged_time(&self, space: &OfflineSpace) -> (u64, u64) {
        let schedule = self.policy.schedule();
        schedule.charged_time_offline(space.since, space.until, self.now)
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
