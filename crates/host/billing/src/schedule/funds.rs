//! When a customer's money ends. Times are in Unix seconds.
//!
//! This is the only answer to that question. With one key and no rises, it is what that key's ledger
//! says. With several keys, each balance is charged in its turn.

use std::cmp::Reverse;

use minca_hosting::billing::Money;

use crate::ledger::{self, Balance, Change};
use crate::price::Rise;
use crate::subscription::Subscription;

/// What a customer's balances, monthly payments and the operator's dates cover.
#[derive(Clone, Copy, Default)]
pub(super) struct Funds {
    /// A status's `paidUntil`.
    pub(super) paid_until: u64,
    /// When the last balance reaches zero.
    pub(super) depleted_at: u64,
    /// The first second that is not paid for, with a few more days while a monthly payment is due.
    pub(super) unpaid_from: u64,
    /// When the last balance has used up its overdraft.
    pub(super) lapses_at: u64,
    /// What the customer is charged for 30 days after the rises.
    pub(super) monthly_rate: Money,
}

impl Funds {
    /// Follows the money of `keys`, which pay in this order for the same spaces, along `rises`.
    pub(super) fn of(keys: &[&Subscription], rises: &[Rise], now: u64) -> Funds {
        let last = LastBalance::of(keys, rises, now);
        let mut all = Funds::default();
        for key in keys {
            let own = key.ledger.balance();
            let (paid_until, depleted_at, lapses_at) = match last {
                Some(last) => last.dates(now),
                None => (own.paid_until(now), own.depleted_at(), own.lapses_at()),
            };
            let unpaid_from = key
                .covered_until(own.depleted_at().min(depleted_at))
                .max(depleted_at)
                .max(key.paid_until.saturating_add(1));
            let rate = last.map_or(key.ledger.terms().monthly_rate, |last| last.monthly_rate);

            all.paid_until = all.paid_until.max(key.paid_until).max(paid_until);
            all.depleted_at = all.depleted_at.max(depleted_at);
            all.unpaid_from = all.unpaid_from.max(unpaid_from);
            all.lapses_at = all.lapses_at.max(lapses_at);
            all.monthly_rate = all.monthly_rate.max(rate);
        }
        all
    }
}

/// What the balance of `key` will be at `at`, after `rises`.
pub(super) fn amount_at(key: &Subscription, rises: &[Rise], at: u64, now: u64) -> Money {
    let last = LastBalance::of(&[key], rises, now);
    last.map_or(*key.ledger.balance(), |last| last.balance)
        .amount(at)
}

/// The balance that runs out last, as it will be once its turn and the rises have come.
#[derive(Clone, Copy)]
struct LastBalance {
    balance: Balance,
    monthly_rate: Money,
    /// When the last rise reached it, or 0. A shorter grace period ends nothing before that.
    raised_at: u64,
    /// Whether any of the balances has money now.
    is_active: bool,
}

impl LastBalance {
    /// `keys` are in their order of payment. Returns `None` if all their balances have lapsed.
    fn of(keys: &[&Subscription], rises: &[Rise], now: u64) -> Option<LastBalance> {
        let state = |key: &Subscription| key.ledger.balance().state(now);
        let mut keys = keys.to_vec();
        keys.retain(|key| state(key) != ledger::State::Lapsed);
        // The rate may not have passed to the payer yet.
        keys.sort_by_key(|key| Reverse(key.ledger.terms().monthly_rate));
        let (charged, waiting) = keys.split_first()?;

        let terms = charged.ledger.terms();
        let is_active = keys.iter().any(|key| state(key) == ledger::State::Active);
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
        for key in waiting {
            let turn_at = last.balance.depleted_at();
            if state(key) == ledger::State::Active && turn_at < u64::MAX / 2 {
                let mut balance = *key.ledger.balance();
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
            ledger::State::Grace | ledger::State::Lapsed if self.is_active => balance.depleted_at(),
            _ => balance.paid_until(now),
        };
        let lapses_at = balance.lapses_at().max(self.raised_at);
        (paid_until, balance.depleted_at(), lapses_at)
    }
}
