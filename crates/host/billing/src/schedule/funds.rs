//! When a customer's money ends. Times are in Unix seconds.
//!
//! This is the only answer to that question. With one key and no rises, it is what that key's ledger
//! says. With several keys, each balance is charged in its turn.

use std::cmp::Reverse;

use minca_hosting::billing::Money;

use crate::ledger::{self, Balance, Change, HORIZON_SECONDS};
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
    /// When every balance has used up its overdraft.
    pub(super) lapses_at: u64,
    /// What the customer is charged for 30 days after the rises.
    pub(super) monthly_rate: Money,
}

impl Funds {
    /// Follows the money of `keys`, which pay in this order for the same spaces, along `rises`.
    pub(super) fn of(keys: &[&Subscription], rises: &[Rise], now: u64) -> Funds {
        let turns = Turns::of(keys, rises, now);
        let mut all = Funds::default();
        for key in keys {
            let own = key.ledger.balance();
            let (paid_until, depleted_at, lapses_at) = match turns {
                Some(turns) => (turns.paid_until, turns.depleted_at, turns.lapses_at),
                None => (own.paid_until(now), own.depleted_at(), own.lapses_at()),
            };
            let unpaid_from = key
                .covered_until(own.depleted_at().min(depleted_at))
                .max(depleted_at)
                .max(key.paid_until.saturating_add(1));
            let rate = turns.map_or(key.ledger.terms().monthly_rate, |turns| turns.monthly_rate);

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
    let turns = Turns::of(&[key], rises, now);
    turns
        .map_or(*key.ledger.balance(), |turns| turns.last)
        .amount(at)
}

/// How a customer's balances run out, once each has had its turn and the rises have come.
#[derive(Clone, Copy)]
struct Turns {
    /// The balance that is charged last.
    last: Balance,
    monthly_rate: Money,
    paid_until: u64,
    depleted_at: u64,
    lapses_at: u64,
}

impl Turns {
    /// Passes the charge from key to key, as the reviews will: first through all the money, and then
    /// through each overdraft. Returns `None` if all balances have lapsed.
    fn of(keys: &[&Subscription], rises: &[Rise], now: u64) -> Option<Turns> {
        let state = |key: &Subscription| key.ledger.balance().state(now);
        let mut keys = keys.to_vec();
        keys.retain(|key| state(key) != ledger::State::Lapsed);
        keys.sort_by_key(|key| (key.created_at, key.id));
        let mut balances: Vec<Balance> = keys.iter().map(|key| *key.ledger.balance()).collect();

        // The rate may not have passed to the key whose turn it is yet.
        let mut payer = (0..keys.len()).min_by_key(|&index| {
            let rate = keys[index].ledger.terms().monthly_rate;
            (Reverse(rate), state(keys[index]) == ledger::State::Grace)
        })?;
        let charged = keys[payer];
        let mut terms = charged.ledger.terms();
        let is_metered = charged.is_served() && !terms.is_paused;
        let mut rises = rises.iter().filter(|_| is_metered).peekable();
        // A shorter grace period ends nothing before its rise.
        let mut raised_at = 0;

        let mut time = balances.iter().map(Balance::changed_at).max()?;
        while let Some(next) = next_payer(&balances, time).filter(|_| time < u64::MAX / 2) {
            if next != payer {
                change(&mut balances[payer], Change::Rate(Money::ZERO), time);
                change(&mut balances[next], Change::Rate(terms.monthly_rate), time);
                payer = next;
            }
            let turn_ends_at = match balances[payer].state(time) {
                ledger::State::Active => balances[payer].depleted_at(),
                _ => balances[payer].lapses_at(),
            };
            let Some(rise) = rises.next_if(|rise| rise.at < turn_ends_at) else {
                time = turn_ends_at;
                continue;
            };

            let new = rise.price.terms(&charged.id, terms.bytes);
            if (new.monthly_rate, new.grace_seconds) != (terms.monthly_rate, terms.grace_seconds) {
                terms.monthly_rate = new.monthly_rate;
                terms.grace_seconds = new.grace_seconds;
                change(
                    &mut balances[payer],
                    Change::Rate(new.monthly_rate),
                    rise.at,
                );
                for balance in &mut balances {
                    change(balance, Change::GracePeriod(new.grace_seconds), rise.at);
                }
                raised_at = rise.at;
                time = time.max(rise.at);
            }
        }

        let last = balances[payer];
        let depleted_at = balances.iter().map(Balance::depleted_at).max()?;
        let has_money = keys.iter().any(|key| state(key) == ledger::State::Active);
        Some(Turns {
            last,
            monthly_rate: terms.monthly_rate,
            paid_until: if has_money {
                depleted_at.min(last.changed_at().saturating_add(HORIZON_SECONDS))
            } else {
                last.paid_until(now)
            },
            depleted_at,
            lapses_at: last.lapses_at().max(raised_at),
        })
    }
}

/// The index of the balance that is charged at `time`, among those of keys from the oldest to the
/// newest. See [`Subscription::payment_order`].
fn next_payer(balances: &[Balance], time: u64) -> Option<usize> {
    let first = |state| balances.iter().position(|each| each.state(time) == state);
    first(ledger::State::Active).or_else(|| first(ledger::State::Grace))
}

/// Changes the terms of a balance, unless it has lapsed by then.
fn change(balance: &mut Balance, change: Change, at: u64) {
    if balance.state(at) != ledger::State::Lapsed {
        balance.apply(change, at);
    }
}
