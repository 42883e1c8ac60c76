//! Takes each statement, and checks that its dates come true if only time passes, and that its advice
//! works.

use std::collections::BTreeMap;

use billing::ledger::{self, Event};
use billing::statement::{Advice, ServiceState, Statement};
use billing::time::Clocks;
use minca_hosting::billing::Money;
use minca_hosting::retention::{Cause, Notice, STATED_DAY_SECONDS};

use super::HOUR;
use super::host::Host;

/// How far an end may be from its stated time. A rate that changes by less than 5% is recorded up to
/// a day late.
const TOLERANCE_SECONDS: u64 = 2 * HOUR;

/// Pays for longer than a notice lasts, at the simulation's largest size and price.
const AMPLE_PAYMENT: Money = Money::from_cents(6_000);

/// The first dates that each key was told since the last event, by the key's index.
#[derive(Default)]
pub(super) struct Promises(BTreeMap<usize, Promise>);

#[derive(Clone, Copy)]
struct Promise {
    /// `None` if it had passed.
    paid_until: Option<u64>,
    lapses_at: u64,
    /// The size that the dates assume.
    bytes: u64,
    is_before_rise: bool,
}

impl Promises {
    pub(super) fn forget(&mut self) {
        self.0.clear();
    }

    /// The coming times just before and after each promised date.
    pub(super) fn checks_after(&self, now: u64) -> impl Iterator<Item = u64> {
        let promises = self.0.values();
        let dates = promises.flat_map(|each| each.paid_until.into_iter().chain([each.lapses_at]));
        let times = dates.flat_map(|at| [at - TOLERANCE_SECONDS, at + TOLERANCE_SECONDS]);
        times.filter(move |at| *at > now)
    }
}

impl Host {
    fn statement(&self, index: usize) -> Option<Statement> {
        let row = self.database.keys[index].row.as_ref();
        let row = row.filter(|row| row.referrer_id().is_some())?;
        Some(self.ask(index, |facts| Statement::of(facts, row)))
    }

    /// The size that the customer is charged for.
    pub(super) fn charged_bytes(&self) -> u64 {
        let ledgers = self.database.attached().map(|row| row.ledger);
        let metered =
            ledgers.filter(|each| each.balance().state(self.now) != ledger::State::Lapsed);
        metered.map(|each| each.terms().bytes).max().unwrap_or(0)
    }

    /// Checks the statements once no review is due.
    pub(super) fn check_statements(&mut self) {
        if self.clocks != Clocks::at(self.now) {
            return;
        }
        let indexes = 0..self.database.keys.len();
        let statements: Vec<_> = indexes
            .filter_map(|index| Some((index, self.statement(index)?)))
            .collect();

        let served = statements.iter().filter(|(_, each)| each.is_in_service());
        let figures: Vec<_> = served
            .map(|(_, each)| {
                let money = [each.balance, each.daily_rate, each.payments.monthly_total()];
                (money, each.paid_until, each.lapses_at)
            })
            .collect();
        self.ensure(
            figures.iter().all(|each| *each == figures[0]),
            "the keys of one customer are told different things",
        );

        // A lapsed key is kept as long as another one, which a payment could still bring back.
        let dates = statements.iter().filter_map(|(_, each)| each.delete_at());
        self.ensure(
            dates
                .max()
                .is_none_or(|at| self.now <= at + STATED_DAY_SECONDS + TOLERANCE_SECONDS),
            "a deletion date has passed without effect",
        );

        for (index, statement) in &statements {
            self.check_promise(*index, statement, figures.len());
        }
    }

    fn check_promise(&mut self, index: usize, statement: &Statement, served_keys: usize) {
        let now = self.now;
        let bytes = self.charged_bytes();
        let is_served = statement.is_in_service();
        let known = self.promises.0.remove(&index);
        // Dates move with the size, which a quota or a postponed measurement changes by itself.
        let Some(promise) = known.filter(|known| bytes == 0 || known.bytes == bytes) else {
            let promise = statement.lapses_at.map(|lapses_at| Promise {
                paid_until: Some(statement.paid_until)
                    .filter(|at| *at > now && statement.state != ServiceState::Grace),
                lapses_at,
                bytes,
                is_before_rise: self.policy.get().price_changes.announced.is_some(),
            });
            return self
                .promises
                .0
                .extend(promise.map(|promise| (index, promise)));
        };

        let is_before = |at: u64| now + TOLERANCE_SECONDS <= at;
        let is_after = |at: u64| at + TOLERANCE_SECONDS <= now;
        if let Some(at) = promise.paid_until.filter(|_| is_served) {
            let is_on_credit = statement.state == ServiceState::Grace;
            self.ensure(
                !(is_before(at) && is_on_credit),
                "the paid time ends before its date",
            );
            self.ensure(
                !is_after(at) || statement.balance <= Money::ZERO,
                "the paid time outlasts its date",
            );
        }

        if is_served {
            self.ensure(
                !is_after(promise.lapses_at),
                "a service outlasts its stated end",
            );
            self.promises.0.insert(index, promise);
        } else if self.row(index).lifecycle.stopped.map(|stop| stop.cause) == Some(Cause::Lapsed) {
            self.ensure(
                !is_before(promise.lapses_at),
                "a service ends before its stated end",
            );
            self.note("stated end");
            if served_keys == 0 && self.database.attached().count() > 1 {
                self.note("stated end of several keys");
            }
            if promise.is_before_rise && self.policy.get().price_changes.announced.is_none() {
                self.note("stated end after a rise");
            }
        }
    }

    /// Does what the statement of a key advises, which must end the notice that it is about.
    pub(super) fn follow_advice(&mut self, index: usize) {
        let Some(statement) = self.statement(index) else {
            return;
        };
        let Some(notice) = statement.urgent_notice() else {
            return;
        };
        let minimum = self.policy.get().pricing.unwrap().min_payment;
        let smallest = statement.smallest_payment(minimum);

        match statement.advice() {
            Advice::Pay if notice.ends_at > self.now => {
                self.note("advised payment");
                self.post(index, Event::Payment(smallest + AMPLE_PAYMENT));
            }
            // Without a device, a payment has the same effect as adding the host.
            Advice::Pay | Advice::AddHost if statement.is_selling => {
                self.note("advised return");
                self.post(index, Event::Payment(smallest));
            }
            Advice::Sync => {
                self.note("advised sync");
                self.resize();
            }
            Advice::ContactOperator | Advice::Move => {
                self.note("futile payment");
                self.post(index, Event::Payment(AMPLE_PAYMENT));
                self.react();
                let after = self.statement(index);
                let is_open = after.is_none_or(|after| after.urgent_notice().is_some());
                return self.ensure(is_open, "a payment has helped, but was not advised");
            }
            _ => return,
        }

        self.react();
        let is_served = self.row(index).is_served();
        let is_open = self.has_notice(index, notice);
        self.ensure(is_served && !is_open, "the advice has not helped");
    }

    fn has_notice(&mut self, index: usize, notice: Notice) -> bool {
        let retention = &self.row(index).lifecycle.retention;
        retention.notice_for(notice.ending()).is_some()
    }
}
