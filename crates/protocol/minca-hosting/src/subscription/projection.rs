//! Projects a subscription along the host's schedule: the price in force, an announced rise and a
//! closing date.
//!
//! Every predicted date, quote and warning comes from here. The state and the charges follow the
//! ledger alone, so a rise that comes late or never ends no service early. Times are in Unix
//! seconds.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Subscription;
use super::commitments::{Price, Rise};
use super::policy::{FreeTier, Policy};
use crate::billing::{Balance, Change, Money, State};
use crate::constants::DAY;

/// A renewal that is this late no longer counts. Bank debits take several days to settle.
const RENEWAL_OVERDUE_SECONDS: u64 = 7 * DAY;

/// What becomes of a subscription if only time passes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Projection {
    /// A status's `paidUntil`: the later of the operator's date and [`Balance::paid_until`].
    pub paid_until: u64,
    /// When the money and the granted time run out or ran out. 0 if there never were any.
    pub runs_out_at: u64,
    /// What [`Subscription::unpaid_from`] will be.
    pub unpaid_from: u64,
    /// When the service ends for lack of money. `None` if it needs none.
    pub lapses_at: Option<u64>,
    /// When the next monthly payment is due, if the monthly payments cover the coming price.
    pub renews_at: Option<u64>,
}

/// The balance that runs out last, as it will be once its turn and the rises have come.
#[derive(Clone, Copy)]
pub(super) struct LastBalance {
    pub(super) balance: Balance,
    monthly_rate: Money,
    /// When the last rise reached it, or 0. A shorter grace period ends nothing before that.
    raised_at: u64,
    /// Whether any of the balances has money now.
    is_active: bool,
}

impl Subscription {
    /// What becomes of this subscription under `policy` if only time passes after `now`.
    pub fn project(&self, policy: &Policy, now: u64) -> Projection {
        match (policy.closing.date(), self.active_pool()) {
            (Some(date), _) => Projection {
                paid_until: date,
                runs_out_at: date,
                unpaid_from: date.saturating_add(1),
                lapses_at: None,
                renews_at: None,
            },
            (None, Some(pool)) => pool.projection,
            (None, None) => Projection::of(&[self], policy, now),
        }
    }

    /// What the balance will be at `at`.
    pub(crate) fn projected_amount(&self, policy: &Policy, at: u64, now: u64) -> Money {
        let mut rises = rises(policy);
        rises.retain(|rise| rise.at < at && now < at);
        let last = LastBalance::of(&[self], &rises, now);
        last.map_or(*self.ledger.balance(), |last| last.balance)
            .amount(at)
    }
}

impl Projection {
    /// The projection of `members`, which pay in this order for the same spaces.
    pub(super) fn of(members: &[&Subscription], policy: &Policy, now: u64) -> Projection {
        let mut rises = rises(policy);
        let planned = Projection::along(members, &rises, policy, now);
        if policy
            .price_changes
            .announced
            .is_none_or(|rise| rise.at > now)
        {
            return planned;
        }

        // The rise is late. Apps answer each new date with a write, so the dates stay until one of
        // them has passed without coming true. From then on the rise is expected at midnight.
        let actual = Projection::along(members, &[], policy, now);
        let dates = |each: Projection| [each.runs_out_at, each.lapses_at.unwrap_or(u64::MAX)];
        let mut pairs = dates(planned).into_iter().zip(dates(actual));
        if !pairs.any(|(planned, actual)| planned <= now && now < actual) {
            return planned;
        }
        if let Some(announced) = rises.last_mut() {
            announced.at = (now / DAY + 1) * DAY;
        }
        Projection::along(members, &rises, policy, now)
    }

    fn along(members: &[&Subscription], rises: &[Rise], policy: &Policy, now: u64) -> Projection {
        let last = LastBalance::of(members, rises, now);
        let mut all = Projection::default();
        for member in members {
            let own = member.ledger.balance();
            let (paid_until, depleted_at, lapses_at) = match last {
                Some(last) => last.dates(now),
                None => (own.paid_until(now), own.depleted_at(), own.lapses_at()),
            };
            let granted_until = match policy.free_tier_for(&member.id) {
                Some(_) => member.paid_until,
                None => member.granted_until(policy),
            };
            let unpaid_from = member
                .covered_until(own.depleted_at().min(depleted_at))
                .max(depleted_at)
                .max(member.paid_until.saturating_add(1));
            let granted_end = granted_end(member, rises, policy);

            all.paid_until = all.paid_until.max(member.paid_until).max(paid_until);
            all.runs_out_at = all.runs_out_at.max(granted_until).max(depleted_at);
            all.unpaid_from = all.unpaid_from.max(unpaid_from);
            all.lapses_at = all.lapses_at.max(granted_end.map(|end| end.max(lapses_at)));
        }

        let renewals = members.iter().flat_map(|member| &member.lifecycle.renewals);
        let working = renewals.filter(|renewal| renewal.is_working());
        let total = working
            .clone()
            .fold(Money::ZERO, |sum, renewal| sum + renewal.amount);
        let rates = members.iter().map(|each| each.ledger.terms().monthly_rate);
        let rate = last.map(|last| last.monthly_rate).or(rates.max());
        let next_at = working.map(|renewal| renewal.next_at).max();
        all.renews_at = next_at.filter(|_| Some(total) >= rate);
        all
    }

    /// Until when monthly payments can be relied on to prevent an end of service at `end`. `None`
    /// if they fail, are too small, or come too late.
    pub(crate) fn renewed_until(&self, end: u64) -> Option<u64> {
        let next_at = self.renews_at.filter(|next_at| *next_at < end)?;
        Some(next_at.saturating_add(RENEWAL_OVERDUE_SECONDS))
    }

    /// When the free quota applies to an account that stores `bytes` and has no quota notice yet:
    /// a notice period after it neither pays nor fits. `None` if the free tier has ended by then.
    pub fn quota_applies_at(&self, bytes: u64, policy: &Policy) -> Option<u64> {
        let mut since = self.unpaid_from;
        if bytes <= policy.free_tier?.account_bytes
            && let Some(rise) = policy.price_changes.announced
        {
            since = since.max(rise.at);
        }
        let grace = policy.free_tier_at(since)?.grace_days.saturating_mul(DAY);
        let at = since.saturating_add(grace);
        policy.free_tier_at(at).map(|_| at)
    }
}

impl Policy {
    /// The free tier that will be in force at `time`.
    pub fn free_tier_at(&self, time: u64) -> Option<FreeTier> {
        let rise = self.price_changes.announced.filter(|rise| rise.at <= time);
        rise.map_or(self.free_tier, |rise| rise.price.free_tier)
    }
}

impl LastBalance {
    /// `members` are in their order of payment. Returns `None` if all their balances have lapsed.
    pub(super) fn of(members: &[&Subscription], rises: &[Rise], now: u64) -> Option<LastBalance> {
        let state = |member: &Subscription| member.ledger.balance().state(now);
        let mut members = members.to_vec();
        members.retain(|member| state(member) != State::Lapsed);
        // The rate may not have passed to the payer yet.
        members.sort_by_key(|member| Reverse(member.ledger.terms().monthly_rate));
        let (charged, waiting) = members.split_first()?;

        let terms = charged.ledger.terms();
        let is_active = members.iter().any(|member| state(member) == State::Active);
        let follow = |balance: Balance| {
            let mut last = LastBalance {
                balance,
                monthly_rate: terms.monthly_rate,
                raised_at: 0,
                is_active,
            };
            let mut grace_seconds = terms.grace_seconds;
            for rise in rises
                .iter()
                .filter(|_| charged.is_served() && !terms.is_paused)
            {
                let new = rise.price.terms(&charged.id, terms.bytes);
                let is_change =
                    (new.monthly_rate, new.grace_seconds) != (last.monthly_rate, grace_seconds);
                (last.monthly_rate, grace_seconds) = (new.monthly_rate, new.grace_seconds);
                if is_change && rise.at < last.balance.lapses_at() {
                    last.balance.apply(Change::Rate(new.monthly_rate), rise.at);
                    last.balance
                        .apply(Change::GracePeriod(grace_seconds), rise.at);
                    last.raised_at = rise.at;
                }
            }
            last
        };

        let mut last = follow(*charged.ledger.balance());
        for member in waiting {
            let turn_at = last.balance.depleted_at();
            if state(member) == State::Active && turn_at < u64::MAX / 2 {
                let mut balance = *member.ledger.balance();
                balance.apply(Change::Rate(terms.monthly_rate), turn_at);
                last = follow(balance);
            }
        }
        Some(last)
    }

    /// Its `paidUntil`, when it runs out, and when it lapses.
    fn dates(&self, now: u64) -> (u64, u64, u64) {
        let balance = &self.balance;
        let paid_until = match balance.state(now) {
            // It runs out between now and the rise.
            State::Grace | State::Lapsed if self.is_active => balance.depleted_at(),
            _ => balance.paid_until(now),
        };
        let lapses_at = balance.lapses_at().max(self.raised_at);
        (paid_until, balance.depleted_at(), lapses_at)
    }
}

/// The last rise, which a ledger lacks until its next review, and then the announced one.
fn rises(policy: &Policy) -> Vec<Rise> {
    let changes = &policy.price_changes;
    let price = Price::of(policy);
    let last = changes.last_rise_at().map(|at| Rise { price, at });
    last.into_iter().chain(changes.announced).collect()
}

/// The end of the grace period after the time that `member` gets for free, or 0 if it gets none.
/// `None` if that time does not end.
fn granted_end(member: &Subscription, rises: &[Rise], policy: &Policy) -> Option<u64> {
    let has_free_tier = policy.free_tier_for(&member.id).is_some();
    let end = member.granted_grace_ends_at(policy);
    let announced = policy.price_changes.announced.and(rises.last());
    let Some(rise) = announced else {
        return (!policy.is_free && !has_free_tier).then_some(end);
    };

    let mut until = member.granted_until(policy);
    if has_free_tier {
        rise.price.free_tier.is_none().then_some(())?;
        until = until.max(rise.at);
    } else if end <= rise.at {
        return Some(end);
    }
    Some(until.saturating_add(rise.price.grace_seconds).max(rise.at))
}
