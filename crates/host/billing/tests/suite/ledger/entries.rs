//! The ledger's fold, statement and metering schedule.

use billing::ledger::{Entry, Event, LedgerState, Posting, State, Terms, statement};
use minca_hosting::billing::Money;
use proptest::prelude::*;

use crate::ledger::{DAY, START};

fn dollars(amount: i64) -> Money {
    Money::from_cents(amount * 100)
}

fn terms(monthly_dollars: i64) -> Terms {
    Terms {
        bytes: 1,
        monthly_rate: dollars(monthly_dollars),
        grace_seconds: 30 * DAY,
        is_paused: false,
    }
}

/// A ledger that costs a dollar a day from day 0.
fn funded(amount: i64) -> (LedgerState, Vec<Entry>) {
    let mut state = LedgerState::default();
    let payment = Posting {
        key: "card:1".into(),
        event: Event::Payment(dollars(amount)),
    };
    let entries = state.append(terms(30), vec![payment], START);
    (state, entries)
}

fn outage(from_day: u64, until_day: u64) -> Entry {
    Entry {
        at: START + from_day * DAY,
        sequence: 0,
        key: format!("outage:{from_day}"),
        event: Event::Outage {
            until: START + until_day * DAY,
        },
    }
}

#[test]
fn an_outage_is_not_charged_even_if_it_is_recorded_late() {
    let (mut state, mut entries) = funded(10);
    entries.extend(state.append(terms(60), vec![], START + 20 * DAY));
    assert_eq!(state.balance().state(START + 20 * DAY), State::Lapsed);
    entries.push(outage(2, 20));
    let state = LedgerState::fold(entries);
    assert_eq!(state.balance().amount(START + 21 * DAY), dollars(6));
}

#[test]
fn an_outage_does_not_use_up_the_grace_period() {
    let (mut state, mut entries) = funded(40);
    entries.extend(state.append(terms(3), vec![], START + 40 * DAY));
    assert_eq!(state.balance().lapses_at(), START + 70 * DAY);
    entries.push(outage(45, 50));
    let state = LedgerState::fold(entries);
    assert_eq!(state.balance().lapses_at(), START + 75 * DAY);
}

#[test]
fn an_empty_outage_ends_a_pause_unless_an_entry_is_in_the_future() {
    // On day 45, one balance is active and the other is in grace.
    for amount in [40, 100] {
        let (state, mut entries) = funded(amount);
        let now = START + 46 * DAY;
        entries.push(outage(45, 410));
        let mut paused = LedgerState::fold(entries.clone());
        assert!(paused.is_paused(now));
        paused.append(terms(60), vec![], START + 409 * DAY);
        assert!(!paused.is_paused(now));

        entries.push(outage(46, 46));
        let resumed = LedgerState::fold(entries);
        assert!(!resumed.is_paused(now));
        assert_eq!(resumed.balance().amount(now + DAY), dollars(amount - 46));
        assert_eq!(
            resumed.balance().lapses_at(),
            state.balance().lapses_at() + DAY
        );
    }
}

#[test]
fn a_reinstatement_restores_the_overdraft_and_unexpired_grace() {
    for (reversed, reinstated, expected) in [
        (51, 53, State::Grace),
        (45, 47, State::Active),
        (51, 90, State::Lapsed),
    ] {
        let (mut state, _) = funded(50);
        let mut post = |event: Event, day| {
            let key = event.kind().into();
            state.append(terms(30), vec![Posting { key, event }], START + day * DAY);
            state.balance().state(START + day * DAY)
        };
        assert_eq!(post(Event::Reversal(dollars(50)), reversed), State::Lapsed);
        assert_eq!(
            post(Event::Reinstatement(dollars(50)), reinstated),
            expected
        );
        let lapse_day = match expected {
            State::Grace => 80,
            State::Active => 82,
            State::Lapsed => reversed,
        };
        assert_eq!(state.balance().lapses_at(), START + lapse_day * DAY);
    }
}

#[test]
fn small_rate_changes_are_recorded_daily_and_large_ones_at_once() {
    let (state, _) = funded(10);
    let now = START + 60;
    assert_eq!(state.metering_due(terms(30), now), None);
    assert_eq!(state.metering_due(terms(31), now), Some(START + DAY));
    assert_eq!(state.metering_due(terms(32), now), Some(now));
    assert_eq!(state.metering_due(terms(0), now), Some(now));
    let without_grace = Terms {
        grace_seconds: 0,
        ..terms(30)
    };
    assert_eq!(state.metering_due(without_grace, now), Some(now));
    // A lapsed balance is not charged.
    assert_eq!(state.metering_due(terms(90), START + 99 * DAY), None);
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (1..50i64).prop_map(dollars).prop_map(Event::Payment),
        (-50..50i64).prop_map(dollars).prop_map(Event::Credit),
        (1..50i64).prop_map(dollars).prop_map(Event::Reversal),
        (1..50i64).prop_map(dollars).prop_map(Event::Reinstatement),
    ]
}

proptest! {
    /// The times are unordered, as with a clock that steps back.
    #[test]
    fn appending_equals_folding_and_the_statement_adds_up(
        steps in prop::collection::vec((event(), 0..90i64, 0..200 * DAY), 1..30),
    ) {
        let mut state = LedgerState::default();
        let mut entries = Vec::new();
        for (index, (event, rate, offset)) in steps.into_iter().enumerate() {
            let posting = Posting { key: format!("card:{index}"), event };
            entries.extend(state.append(terms(rate), vec![posting], START + offset));
        }
        entries.reverse();
        prop_assert_eq!(LedgerState::fold(entries.clone()), state);
        let mut balance = Money::ZERO;
        for line in statement(entries) {
            balance = balance - line.charge + line.entry.event.amount();
            prop_assert_eq!(line.balance, balance);
        }
        prop_assert_eq!(state.balance().amount(0), balance);
    }
}
