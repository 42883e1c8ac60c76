//! A prepaid balance with its overdraft and grace period.
//!
//! A balance stores its amount at the last change and the rate since then. The current amount and
//! all dates follow in closed form, so the passage of time needs no write, and `paidUntil` does not
//! drift between requests. Clients would answer each new value with a write of their own.

use minca_hosting::billing::{MONTH_SECONDS, Money};
use serde::{Deserialize, Serialize};

use crate::time::DAY;

/// How far ahead `paidUntil` is at most, as when the rate is zero.
pub(crate) const HORIZON_SECONDS: u64 = 3_650 * DAY;

/// Whether a balance pays for service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The amount is above zero.
    Active,
    /// The amount has run out. Service and charges continue, as an overdraft.
    Grace,
    /// The overdraft or the grace period is used up, or nothing was ever paid. Nothing is charged.
    Lapsed,
}

/// A balance as another host left it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Opening {
    /// The amount; negative for a debt.
    pub amount: Money,
    /// The most that may be owed.
    pub overdraft_limit: Money,
    /// How long ago the amount ran out. `None` if it has not, or if nothing was ever paid.
    pub grace_used_seconds: Option<u64>,
}

/// An event that changes a balance. Negative payments, reversals and rates count as zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A payment or a manual credit.
    Payment(Money),
    /// A refund or a disputed payment.
    Reversal(Money),
    /// A reversal that was undone. Restores the overdraft and any grace that has not expired.
    Reinstatement(Money),
    /// A new monthly rate, after a change in size or price.
    Rate(Money),
    /// A new grace period, in seconds.
    GracePeriod(u64),
    /// Nothing is charged, and no grace is used, until this time.
    PauseUntil(u64),
    /// Starts or ends a pause without a known end.
    Suspended(bool),
    /// Ends a [`Change::PauseUntil`] early.
    Resume,
    /// A balance carried over from another host.
    Opening(Opening),
}

/// The state at the last change, with the date that later states depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Active,
    Grace { depleted_at: u64 },
    Lapsed { depleted_at: u64, lapsed_at: u64 },
}

/// A subscription's prepaid balance. Times before the last change count as the time of that change,
/// so a clock that steps back neither refunds nor charges anything twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    changed_at: u64,
    /// The amount at `changed_at`.
    amount: Money,
    phase: Phase,
    monthly_rate: Money,
    /// The most that may be owed: the largest payment since the last lapse.
    overdraft_limit: Money,
    /// The overdraft limit if there had been no reversals.
    uncapped_limit: Money,
    /// Payments minus reversals. Caps the overdraft, so that a refunded payment buys no grace.
    net_paid: Money,
    grace_seconds: u64,
    is_suspended: bool,
}

impl Balance {
    /// An empty balance with a rate of zero. A `grace_seconds` of 0 allows no overdraft, as for
    /// accounts on a host with a free tier.
    pub fn new(grace_seconds: u64) -> Balance {
        Balance {
            changed_at: 0,
            amount: Money::ZERO,
            phase: Phase::Lapsed {
                depleted_at: 0,
                lapsed_at: 0,
            },
            monthly_rate: Money::ZERO,
            overdraft_limit: Money::ZERO,
            uncapped_limit: Money::ZERO,
            net_paid: Money::ZERO,
            grace_seconds,
            is_suspended: false,
        }
    }

    /// Applies `change` at `now`, and returns the charge that accrued since the previous change.
    ///
    /// The amount always equals the payments minus the reversals and these charges, so a ledger of
    /// them explains it exactly.
    pub fn apply(&mut self, change: Change, now: u64) -> Money {
        if self.is_suspended {
            self.pause_until(now);
        }
        let charge = self.accrued(now);
        self.phase = self.phase_at(now);
        self.amount = self.amount - charge;
        self.changed_at = self.changed_at.max(now);
        match change {
            Change::Payment(amount) => self.credit(amount.max(Money::ZERO)),
            Change::Reversal(amount) => self.reverse(amount.max(Money::ZERO)),
            Change::Reinstatement(amount) => self.reinstate(amount.max(Money::ZERO)),
            Change::Suspended(is_suspended) => self.is_suspended = is_suspended,
            Change::Resume => self.resume(now),
            Change::Rate(rate) => self.monthly_rate = rate.max(Money::ZERO),
            Change::GracePeriod(seconds) => self.grace_seconds = seconds,
            Change::PauseUntil(end) => self.pause_until(end),
            Change::Opening(opening) => self.open(opening),
        }
        charge
    }

    /// The amount at `now`, plus the overdraft that its payments allow.
    pub(crate) fn spendable(&self, now: u64) -> Money {
        self.amount(now).max(Money::ZERO) + self.overdraft_limit
    }

    /// The amount at `now`; negative when overdrawn.
    pub fn amount(&self, now: u64) -> Money {
        self.amount - self.accrued(now)
    }

    /// The cost of one day at the current rate.
    pub fn daily_rate(&self) -> Money {
        self.monthly_rate.over(DAY)
    }

    /// The state at `now`.
    pub fn state(&self, now: u64) -> State {
        match self.phase_at(now) {
            Phase::Active => State::Active,
            Phase::Grace { .. } => State::Grace,
            Phase::Lapsed { .. } => State::Lapsed,
        }
    }

    /// A status's `paidUntil`: when an active balance runs out, and afterwards the end of its grace
    /// minus the grace period. 0 before any payment.
    pub fn paid_until(&self, now: u64) -> u64 {
        let horizon = self.changed_at.saturating_add(HORIZON_SECONDS);
        match self.state(now) {
            State::Active => self.depleted_at().min(horizon),
            State::Grace if self.is_suspended => self.depleted_at(),
            State::Grace | State::Lapsed => self.lapses_at().saturating_sub(self.grace_seconds),
        }
    }

    fn credit(&mut self, payment: Money) {
        self.amount = self.amount + payment;
        self.net_paid = self.net_paid + payment;
        let raise = |limit: Money| match self.phase {
            // Otherwise a small payment would borrow a large earlier payment's grace again.
            Phase::Lapsed { .. } => self.amount.max(Money::ZERO),
            Phase::Active | Phase::Grace { .. } => limit.max(payment),
        };
        (self.overdraft_limit, self.uncapped_limit) =
            (raise(self.overdraft_limit), raise(self.uncapped_limit));
        if self.amount > Money::ZERO {
            self.phase = Phase::Active;
        }
    }

    fn reverse(&mut self, reversal: Money) {
        self.amount = self.amount - reversal;
        self.net_paid = self.net_paid - reversal;
        self.overdraft_limit = self.overdraft_limit.min(self.net_paid.max(Money::ZERO));
    }

    fn reinstate(&mut self, amount: Money) {
        let limit = self.uncapped_limit;
        self.credit(amount);
        self.uncapped_limit = self.uncapped_limit.max(limit);
        self.overdraft_limit = self.overdraft_limit.max(limit.min(self.net_paid));
        if let Phase::Lapsed { depleted_at, .. } = self.phase
            && self.amount + self.overdraft_limit > Money::ZERO
            && depleted_at.saturating_add(self.grace_seconds) > self.changed_at
        {
            self.phase = Phase::Grace { depleted_at };
        }
    }

    fn open(&mut self, opening: Opening) {
        self.amount = self.amount + opening.amount;
        self.overdraft_limit = opening.overdraft_limit.max(Money::ZERO);
        self.uncapped_limit = self.overdraft_limit;
        // The earlier payments are unknown, but totalled at least this much.
        self.net_paid = self.amount.max(self.overdraft_limit);
        if self.amount > Money::ZERO {
            self.phase = Phase::Active;
        } else if let Some(seconds) = opening.grace_used_seconds {
            let depleted_at = self.changed_at.saturating_sub(seconds);
            self.phase = Phase::Grace { depleted_at };
        }
    }

    fn pause_until(&mut self, end: u64) {
        let skipped = end.saturating_sub(self.changed_at);
        self.changed_at += skipped;
        if let Phase::Grace { depleted_at } = &mut self.phase {
            *depleted_at = depleted_at.saturating_add(skipped);
        }
    }

    fn resume(&mut self, now: u64) {
        let unused = self.changed_at - now;
        self.changed_at = now;
        match &mut self.phase {
            Phase::Active => {}
            Phase::Grace { depleted_at } => *depleted_at = depleted_at.saturating_sub(unused),
            Phase::Lapsed {
                depleted_at,
                lapsed_at,
            } => {
                (*depleted_at, *lapsed_at) = (now.min(*depleted_at), now.min(*lapsed_at));
            }
        }
    }

    pub(crate) fn changed_at(&self) -> u64 {
        self.changed_at
    }

    fn phase_at(&self, now: u64) -> Phase {
        if let Phase::Lapsed { .. } = self.phase {
            return self.phase;
        }
        let now = now.max(self.changed_at);
        let depleted_at = self.depleted_at();
        let lapsed_at = self.lapses_at();
        if now >= lapsed_at {
            Phase::Lapsed {
                depleted_at,
                lapsed_at,
            }
        } else if now >= depleted_at {
            Phase::Grace { depleted_at }
        } else {
            Phase::Active
        }
    }

    /// When the amount runs out or ran out: 0 before any payment, `u64::MAX` if never.
    pub fn depleted_at(&self) -> u64 {
        match self.phase {
            Phase::Active if self.is_suspended => u64::MAX,
            Phase::Active => self.time_to_spend(self.amount),
            Phase::Grace { depleted_at } => depleted_at,
            Phase::Lapsed { lapsed_at, .. } => lapsed_at,
        }
    }

    /// When the grace ends or ended: 0 before any payment, `u64::MAX` if never.
    pub fn lapses_at(&self) -> u64 {
        if let Phase::Lapsed { lapsed_at, .. } = self.phase {
            return lapsed_at;
        }
        if self.is_suspended {
            return u64::MAX;
        }
        let grace_ends_at = self.depleted_at().saturating_add(self.grace_seconds);
        grace_ends_at.min(self.time_to_spend(self.amount + self.overdraft_limit))
    }

    /// The charge between `changed_at` and `now`.
    fn accrued(&self, now: u64) -> Money {
        if self.is_suspended {
            return Money::ZERO;
        }
        let seconds = now.min(self.lapses_at()).saturating_sub(self.changed_at);
        // Dates are rounded up to a second, whose cost must not exceed the overdraft.
        let overdraft = match self.grace_seconds {
            0 => Money::ZERO,
            _ => self.overdraft_limit,
        };
        let available = (self.amount + overdraft).max(Money::ZERO);
        self.monthly_rate.over(seconds).min(available)
    }

    /// The first second at which the charge since `changed_at` reaches `amount`, or `u64::MAX`.
    fn time_to_spend(&self, amount: Money) -> u64 {
        if amount <= Money::ZERO {
            return self.changed_at;
        }
        let rate = self.monthly_rate.wide().unsigned_abs();
        if rate == 0 {
            return u64::MAX;
        }
        let seconds = (amount.wide().unsigned_abs() * u128::from(MONTH_SECONDS)).div_ceil(rate);
        u64::try_from(seconds).map_or(u64::MAX, |seconds| self.changed_at.saturating_add(seconds))
    }
}
