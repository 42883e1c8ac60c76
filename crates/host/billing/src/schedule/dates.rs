//! A customer's state and dates: its money and its free time, along the schedule (08 §8.1, §18).
//!
//! The state and the charges follow the ledgers without any rise, so a rise that comes late or never
//! ends no service early. The dates that a customer is told follow the rises too. Times are in Unix
//! seconds.

use minca_hosting::billing::Money;
use minca_hosting::subscription::{Plan, State, SubscriptionId};

use super::funds::{Funds, amount_at};
use super::host::Schedule;
use crate::policy::Policy;
use crate::price::Rise;
use crate::subscription::{Pool, Projection, Subscription};
use crate::time::{Clocks, DAY};

/// A renewal that is this late no longer counts. Bank debits take several days to settle.
const RENEWAL_OVERDUE_SECONDS: u64 = 7 * DAY;

/// When a customer's money and free time end.
#[derive(Clone, Copy)]
struct Ends {
    funds: Funds,
    /// When the money and the granted time have both run out.
    runs_out_at: u64,
    /// When their grace periods have both ended.
    lapses_at: u64,
    /// Whether the service needs money to continue after that.
    needs_money: bool,
}

impl Schedule<'_> {
    /// The ends of `keys`, which pay in this order for the same spaces, along `rises`. Every state
    /// and date comes from here.
    fn ends(self, keys: &[&Subscription], rises: &[Rise], now: u64) -> Ends {
        let funds = Funds::of(keys, rises, now);
        let mut ends = Ends {
            funds,
            runs_out_at: funds.depleted_at,
            lapses_at: funds.lapses_at,
            needs_money: false,
        };
        for key in keys {
            let granted_until = match self.policy.free_tier_for(&key.id) {
                Some(_) => key.paid_until,
                None => key.granted_until(self.policy),
            };
            let (lapses_at, needs_money) = self.granted_end(key, rises);
            ends.runs_out_at = ends.runs_out_at.max(granted_until);
            ends.lapses_at = ends.lapses_at.max(lapses_at);
            ends.needs_money |= needs_money;
        }
        ends
    }

    /// The end of the grace period after the time that `key` gets for free, or 0 if it gets none,
    /// and whether it needs money after that.
    fn granted_end(self, key: &Subscription, rises: &[Rise]) -> (u64, bool) {
        let has_free_tier = self.policy.free_tier_for(&key.id).is_some();
        let end = key.granted_grace_ends_at(self.policy);
        let Some(rise) = self.announced_rise().and(rises.last()) else {
            return (end, !self.policy.is_free && !has_free_tier);
        };

        let until = match key.granted_until(self.policy) {
            _ if has_free_tier && rise.price.free_tier.is_some() => return (end, false),
            until if has_free_tier => until.max(rise.at),
            _ if end <= rise.at => return (end, true),
            until => until,
        };
        (
            until.saturating_add(rise.price.grace_seconds).max(rise.at),
            true,
        )
    }

    /// The ends that `keys` are told.
    fn expected_ends(self, keys: &[&Subscription], now: u64) -> Ends {
        let mut rises = self.rises();
        let planned = self.ends(keys, &rises, now);
        if self.announced_rise().is_none_or(|rise| rise.at > now) {
            return planned;
        }

        // The rise is late. Apps answer each new date with a write, so the dates stay until one of
        // them has passed without coming true. From then on the rise is expected at midnight.
        let actual = self.ends(keys, &[], now);
        let dates = |ends: Ends| [ends.runs_out_at, ends.lapse().unwrap_or(u64::MAX)];
        let mut pairs = dates(planned).into_iter().zip(dates(actual));
        if !pairs.any(|(planned, actual)| planned <= now && now < actual) {
            return planned;
        }
        if let Some(announced) = rises.last_mut() {
            announced.at = (now / DAY + 1) * DAY;
        }
        self.ends(keys, &rises, now)
    }

    /// What becomes of `keys` if only time passes, and the host stays open.
    fn project(self, keys: &[&Subscription], now: u64) -> Projection {
        let ends = self.expected_ends(keys, now);
        let renewals = keys.iter().flat_map(|key| &key.lifecycle.renewals);
        let working = renewals.filter(|renewal| renewal.is_working());
        let total = working
            .clone()
            .fold(Money::ZERO, |sum, renewal| sum + renewal.amount);
        let next_at = working.map(|renewal| renewal.next_at).max();

        Projection {
            paid_until: ends.funds.paid_until,
            runs_out_at: ends.runs_out_at,
            unpaid_from: ends.funds.unpaid_from,
            lapses_at: ends.lapse(),
            renews_at: next_at.filter(|_| total >= ends.funds.monthly_rate),
        }
    }

    /// The dates that `keys` share, in the form in which a review stores them with each key.
    pub(crate) fn pool(self, payer: SubscriptionId, keys: &[&Subscription], now: u64) -> Pool {
        let together = self.ends(keys, &[], now);
        let mut pool = Pool {
            payer,
            paid_until: together.funds.paid_until,
            unpaid_from: together.funds.unpaid_from,
            lapses_at: together.lapses_at,
            projection: self.project(keys, now),
            disputed_at: None,
        };

        // A key's own overdraft can outlast the last balance, and keeps the others in service until
        // a review has passed the charge to it. A balance that waits for its turn has no end.
        let finite = |at| if at < u64::MAX { at } else { 0 };
        for key in keys {
            let alone = self.ends(&[key], &[], now);
            pool.unpaid_from = pool.unpaid_from.max(finite(alone.funds.unpaid_from));
            pool.lapses_at = pool.lapses_at.max(finite(alone.lapses_at));
        }
        pool
    }

    /// Whether the service of `key` must stop for lack of money.
    pub(crate) fn has_lapsed(self, key: &Subscription, clocks: Clocks) -> bool {
        // Only granted time waits for the retention clock, because a jump of the system clock could
        // end it. A balance skips such a jump as an outage.
        self.common_end().is_none()
            && self.state(key, clocks.now) == State::Lapsed
            && key.granted_grace_ends_at(self.policy) < clocks.passed()
    }

    fn state(self, key: &Subscription, now: u64) -> State {
        if self.has_ended(now) {
            return State::Lapsed;
        }

        let own = self.ends(&[key], &[], now);
        let pool = key.lifecycle.pool;
        let runs_out_at = own.runs_out_at.max(pool.map_or(0, |pool| pool.paid_until));
        let lapses_at = own.lapses_at.max(pool.map_or(0, |pool| pool.lapses_at));
        // Unlike a balance, granted time includes its last second.
        if !own.needs_money || runs_out_at > now || key.granted_until(self.policy) == now {
            State::Active
        } else if lapses_at > now || key.granted_grace_ends_at(self.policy) == now {
            State::Grace
        } else {
            State::Lapsed
        }
    }
}

impl Ends {
    /// When the service ends for lack of money. `None` if it needs none.
    fn lapse(self) -> Option<u64> {
        self.needs_money.then_some(self.lapses_at)
    }
}

impl Subscription {
    /// The state at `now`.
    pub fn state(&self, policy: &Policy, now: u64) -> State {
        policy.schedule().state(self, now)
    }

    /// What becomes of this key's customer under `policy` if only time passes after `now`.
    pub fn project(&self, policy: &Policy, now: u64) -> Projection {
        let schedule = policy.schedule();
        match (schedule.common_end(), self.active_pool()) {
            (Some(end), _) => Projection {
                paid_until: end.at,
                runs_out_at: end.at,
                unpaid_from: end.at.saturating_add(1),
                lapses_at: None,
                renews_at: None,
            },
            (None, Some(pool)) => pool.projection,
            (None, None) => schedule.project(&[self], now),
        }
    }

    /// What the balance will be at `at`.
    pub(crate) fn projected_amount(&self, policy: &Policy, at: u64, now: u64) -> Money {
        let mut rises = policy.schedule().rises();
        rises.retain(|rise| rise.at < at && now < at);
        amount_at(self, &rises, at, now)
    }

    /// When the grace period ends or ended without any rise. 0 if there never was one.
    pub fn lapses_at(&self, policy: &Policy) -> u64 {
        // The ends of a single ledger are the same at any time.
        let own = policy.schedule().ends(&[self], &[], 0).lapses_at;
        own.max(self.lifecycle.pool.map_or(0, |pool| pool.lapses_at))
    }

    /// The first second that neither the operator's date nor the customer's money covers without any
    /// rise, with a few more days while a monthly payment is due.
    pub fn unpaid_from(&self) -> u64 {
        let own = Funds::of(&[self], &[], 0).unpaid_from;
        own.max(self.lifecycle.pool.map_or(0, |pool| pool.unpaid_from))
    }

    /// The plan at `now`, if the free tier applies. The operator's date counts as payment.
    pub fn plan(&self, policy: &Policy, now: u64) -> Option<Plan> {
        let is_paid = self.unpaid_from() > now;
        let plan = if is_paid { Plan::Paid } else { Plan::Free };
        policy.free_tier_for(&self.id).map(|_| plan)
    }

    /// The effective quota in bytes at `now`. `None` means unlimited.
    pub fn quota(&self, policy: &Policy, now: u64) -> Option<u64> {
        match policy.free_tier_for(&self.id) {
            Some(_) if self.unpaid_from() > now => None,
            Some(tier) => self.quota.or(Some(tier.account_bytes)),
            None => self.quota.or(policy.quota),
        }
    }

    /// The operator's date, or the end of free hosting if that is later.
    pub(crate) fn granted_until(&self, policy: &Policy) -> u64 {
        let since = match self.id {
            SubscriptionId::Account(_) => policy.charges_accounts_since(),
            SubscriptionId::Space(_) => policy.charges_since,
        };
        let free_until = if self.created_at < since { since } else { 0 };
        self.paid_until.max(free_until)
    }

    /// The end of the grace period after the granted time, or 0 if none was granted.
    pub(crate) fn granted_grace_ends_at(&self, policy: &Policy) -> u64 {
        match self.granted_until(policy) {
            0 => 0,
            until => until.saturating_add(policy.grace_seconds),
        }
    }
}

impl Projection {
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
            && let Some(rise) = policy.schedule().announced_rise()
        {
            since = since.max(rise.at);
        }
        let grace = policy
            .schedule()
            .free_tier_at(since)?
            .grace_days
            .saturating_mul(DAY);
        let at = since.saturating_add(grace);
        policy.schedule().free_tier_at(at).map(|_| at)
    }
}
