//! The overdraft and grace rules, one scenario each. The rate is a dollar a day.

use billing::ledger::{Balance, Change, State};
use minca_hosting::billing::Money;

use crate::ledger::{DAY, START};

fn dollars(amount: i64) -> Money {
    Money::from_micros(amount * 1_000_000)
}

fn day(number: u64) -> u64 {
    START + number * DAY
}

fn funded(amount: i64, grace_days: u64) -> Balance {
    let mut balance = Balance::new(grace_days * DAY);
    balance.apply(Change::Rate(dollars(30)), day(0));
    balance.apply(Change::Payment(dollars(amount)), day(0));
    balance
}

/// When the balance's state next changes by itself after `now`, if ever.
pub(super) fn next_transition(balance: &Balance, now: u64) -> Option<u64> {
    let at = match balance.state(now) {
        State::Active => balance.depleted_at(),
        State::Grace => balance.lapses_at(),
        State::Lapsed => return None,
    };
    (at < u64::MAX).then_some(at)
}

#[test]
fn an_unpaid_balance_is_lapsed_and_owes_nothing() {
    let mut balance = Balance::new(30 * DAY);
    balance.apply(Change::Rate(dollars(30)), day(0));
    assert_eq!(balance.state(day(9)), State::Lapsed);
    assert_eq!(balance.amount(day(9)), Money::ZERO);
    assert_eq!(balance.paid_until(day(9)), 0);
    assert_eq!(next_transition(&balance, day(9)), None);
}

#[test]
fn grace_ends_at_the_largest_payment_or_after_the_grace_period() {
    for (paid, lapse_day, debt) in [(5, 10, 5), (100, 130, 30)] {
        let balance = funded(paid, 30);
        assert_eq!(balance.state(day(lapse_day) - 1), State::Grace);
        assert_eq!(balance.state(day(lapse_day)), State::Lapsed);
        assert_eq!(balance.amount(day(999)), dollars(-debt));
        assert_eq!(balance.paid_until(day(999)), day(lapse_day) - 30 * DAY);
    }
}

#[test]
fn a_partial_payment_extends_grace_only_within_the_grace_period() {
    let mut balance = funded(20, 30);
    balance.apply(Change::Payment(dollars(4)), day(35));
    assert_eq!(next_transition(&balance, day(35)), Some(day(44)));
    balance.apply(Change::Payment(dollars(10)), day(35));
    assert_eq!(next_transition(&balance, day(35)), Some(day(50)));
}

#[test]
fn a_payment_that_leaves_a_lapsed_balance_in_debt_changes_no_date() {
    let mut balance = funded(5, 30);
    let before = balance.paid_until(day(20));
    balance.apply(Change::Payment(dollars(5)), day(20));
    assert_eq!(balance.state(day(20)), State::Lapsed);
    assert_eq!(balance.paid_until(day(20)), before);
    assert_eq!(balance.amount(day(99)), Money::ZERO);
}

#[test]
fn a_revived_balance_borrows_only_its_surplus() {
    let mut balance = funded(20, 30);
    balance.apply(Change::Payment(dollars(22)), day(100));
    assert_eq!(balance.paid_until(day(100)), day(102));
    assert_eq!(next_transition(&balance, day(102)), Some(day(104)));
}

#[test]
fn a_reversed_payment_buys_no_grace() {
    let mut balance = funded(20, 30);
    balance.apply(Change::Reversal(dollars(20)), day(3));
    assert_eq!(balance.state(day(3)), State::Lapsed);
    assert_eq!(balance.amount(day(99)), dollars(-3));
}

#[test]
fn reversing_one_of_two_payments_keeps_the_grace_of_the_other() {
    let mut balance = funded(10, 30);
    balance.apply(Change::Payment(dollars(10)), day(0));
    balance.apply(Change::Reversal(dollars(10)), day(1));
    assert_eq!(next_transition(&balance, day(10)), Some(day(20)));
}

#[test]
fn without_a_grace_period_nothing_is_owed() {
    let mut balance = funded(5, 0);
    // This rate runs out within a second rather than at its end.
    balance.apply(Change::Rate(dollars(31)), day(0));
    assert_eq!(balance.state(day(5)), State::Lapsed);
    assert_eq!(balance.amount(day(5)), Money::ZERO);
}

#[test]
fn paid_until_is_stable_between_changes() {
    let mut balance = funded(100, 30);
    for (rate, expected) in [(30, day(100)), (0, day(3_650))] {
        balance.apply(Change::Rate(dollars(rate)), day(0));
        for now in [day(0), day(0) + 1, day(99)] {
            assert_eq!(balance.paid_until(now), expected);
        }
    }
    assert_eq!(next_transition(&balance, day(0)), None);
}

#[test]
fn a_clock_that_steps_back_charges_nothing_twice() {
    let mut balance = funded(100, 30);
    balance.apply(Change::Rate(dollars(30)), day(10));
    assert_eq!(balance.apply(Change::Rate(dollars(30)), day(4)), dollars(0));
    assert_eq!(balance.amount(day(10)), dollars(90));
}
