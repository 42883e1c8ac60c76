//! Compares the closed-form balance with a model that charges second by second.

use billing::ledger::{Balance, Change, State};
use minca_hosting::billing::{MONTH_SECONDS, Money};
use proptest::prelude::*;

use crate::ledger::START;
use crate::ledger::balance::next_transition;

/// Rates are whole micro-dollars per second, so that the model needs no rounding.
#[derive(Default)]
struct Model {
    amount: i64,
    per_second: i64,
    limit: i64,
    net_paid: i64,
    grace: u64,
    seconds_in_grace: u64,
    is_serving: bool,
}

impl Model {
    fn tick(&mut self) {
        if self.is_serving {
            self.seconds_in_grace += u64::from(self.amount <= 0);
            let floor = if self.grace == 0 { 0 } else { -self.limit };
            self.amount = (self.amount - self.per_second).max(floor);
            self.check_lapse();
        }
    }

    fn check_lapse(&mut self) {
        let is_expired = self.amount <= 0 && self.seconds_in_grace >= self.grace;
        self.is_serving &= self.amount > -self.limit && !is_expired;
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Payment(payment) => {
                self.amount += payment.micros();
                self.net_paid += payment.micros();
                if self.is_serving {
                    self.limit = self.limit.max(payment.micros());
                } else if self.amount > 0 {
                    (self.limit, self.is_serving) = (self.amount, true);
                }
                if self.amount > 0 {
                    self.seconds_in_grace = 0;
                }
            }
            Change::Reversal(reversal) => {
                self.amount -= reversal.micros();
                self.net_paid -= reversal.micros();
                self.limit = self.limit.min(self.net_paid.max(0));
                self.check_lapse();
            }
            Change::Rate(rate) => self.per_second = rate.micros() / MONTH_SECONDS as i64,
            Change::GracePeriod(_)
            | Change::PauseUntil(_)
            | Change::Resume
            | Change::Suspended(_)
            | Change::Reinstatement(_)
            | Change::Opening(_) => {
                unreachable!("not generated")
            }
        }
    }

    fn state(&self) -> State {
        match (self.is_serving, self.amount > 0) {
            (true, true) => State::Active,
            (true, false) => State::Grace,
            (false, _) => State::Lapsed,
        }
    }
}

fn change(
    amount: impl Strategy<Value = i64> + Clone,
    rate: impl Strategy<Value = i64>,
) -> impl Strategy<Value = Change> {
    let amount = amount.prop_map(Money::from_micros);
    prop_oneof![
        3 => amount.clone().prop_map(Change::Payment),
        1 => amount.prop_map(Change::Reversal),
        2 => rate.prop_map(Money::from_micros).prop_map(Change::Rate),
    ]
}

fn schedule(
    seconds: impl Strategy<Value = u64>,
    change: impl Strategy<Value = Change>,
) -> impl Strategy<Value = Vec<(u64, Change)>> {
    proptest::collection::vec((seconds, change), 1..20)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn matches_the_model_at_every_second(
        grace in prop_oneof![Just(0), 1..40u64],
        steps in schedule(0..60u64, change(1..100i64, (0..9i64).prop_map(|rate| rate * MONTH_SECONDS as i64))),
    ) {
        let mut balance = Balance::new(grace);
        let mut now = START;
        let mut model = Model { grace, ..Model::default() };
        for (seconds, change) in steps {
            balance.apply(change, now);
            model.apply(change);
            for _ in 0..seconds {
                prop_assert_eq!(balance.state(now), model.state());
                prop_assert_eq!(balance.amount(now).micros(), model.amount);
                let state = model.state();
                let next = next_transition(&balance, now);
                model.tick();
                now += 1;
                prop_assert_eq!(next == Some(now), model.state() != state);
            }
        }
    }

    #[test]
    fn changes_and_charges_explain_the_amount_and_no_payment_shortens_service(
        steps in schedule(0..MONTH_SECONDS, change(1..20_000_000i64, 0..50_000_000i64)),
    ) {
        let mut balance = Balance::new(MONTH_SECONDS);
        let mut now = START;
        let mut total = Money::ZERO;
        for (seconds, change) in steps {
            now += seconds;
            let before = balance;
            total = total - balance.apply(change, now);
            match change {
                Change::Payment(payment) => {
                    total = total + payment;
                    for later in (0..90).map(|day| now + day * crate::ledger::DAY) {
                        let is_lapsed = |balance: Balance| balance.state(later) == State::Lapsed;
                        prop_assert!(is_lapsed(before) || !is_lapsed(balance));
                    }
                }
                Change::Reversal(reversal) => total = total - reversal,
                _ => {}
            }
            prop_assert_eq!(balance.amount(now), total);
            prop_assert_eq!(balance.state(now) == State::Active, total > Money::ZERO);
        }
    }

    #[test]
    fn extreme_values_do_not_overflow(
        grace: u64,
        steps in schedule(any::<u64>(), change(any::<i64>(), any::<i64>())),
    ) {
        let mut balance = Balance::new(grace);
        for (now, change) in steps {
            prop_assert!(balance.apply(change, now) >= Money::ZERO);
            prop_assert!(balance.amount(u64::MAX) <= balance.amount(now));
            prop_assert!(next_transition(&balance, now).is_none_or(|at| at > now));
            prop_assert!(balance.daily_rate() >= Money::ZERO);
            balance.paid_until(now);
        }
    }
}
