//! The sweep: what becomes of a subscription that nobody pays for (08 §8.3).

use crate::policy::Policy;
use crate::reasons::End;
use crate::subscription::{INVOICE_SECONDS, State, Subscription};

/// How long a subscription is kept that was made and never paid, in seconds.
pub const NEVER_PAID_SECONDS: u64 = 14 * 24 * 60 * 60;

/// How far the clocks of a host and its database may differ for a sweep, in seconds.
pub const MAX_CLOCK_DIFFERENCE_SECONDS: u64 = 60;

/// What a sweep does with one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sweep {
    /// Nothing.
    Keep,
    /// Take its carry space from it, or the pass of a space's own, and keep the rest.
    Detach(End),
    /// Take that from it and forget it, here and in the bucket.
    Forget,
}

impl Sweep {
    /// Decides about one subscription at `now`, in seconds since 1970. Asked at each sweep, and
    /// whenever the accounts that the host carries spaces for change.
    pub fn of(subscription: &Subscription, policy: &Policy, now: u64) -> Sweep {
        let may_be_paid_yet = subscription.awaits_payment(now)
            || (subscription.paid_until == 0
                && subscription.since.saturating_add(NEVER_PAID_SECONDS) >= now);
        let is_lapsed = subscription.state(policy, now) == State::Lapsed;
        if is_lapsed && !may_be_paid_yet {
            return Sweep::Forget;
        }
        if subscription.asks_by().is_none() {
            return Sweep::Keep;
        }
        if is_lapsed {
            // Else whoever asks for a payment every week never makes one.
            return Sweep::Detach(End::Swept);
        }
        let is_taken = match &subscription.carry {
            Some(carry) => policy.takes(&carry.account),
            None => policy.takes_spaces(),
        };
        if !is_taken {
            return Sweep::Detach(End::NotNamed);
        }
        Sweep::Keep
    }

    /// Whether a sweep may run at all. A restore that isn't done knows too few reasons to serve a
    /// space, and a wrong clock ends what is paid for.
    pub fn may_run(is_restored: bool, host_clock: u64, database_clock: u64) -> bool {
        is_restored && host_clock.abs_diff(database_clock) <= MAX_CLOCK_DIFFERENCE_SECONDS
    }
}

/// Which subscriptions lapsed and are still kept or carried for, told by their times alone, so that
/// a store can find those among many: of each, [`Sweep::of`] says something else than to keep it.
///
/// Those of accounts that the host no longer carries spaces for aren't among them: that changes with
/// the host's settings, not with time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// Paid until before this,
    pub paid_before: u64,
    /// with no payment asked for since this,
    pub asked_before: u64,
    /// and made before this if it was never paid. One that has anything carried is overdue all the same.
    pub made_before: u64,
}

impl Overdue {
    /// Those at `now`, in seconds since 1970; `None` where the host is free, or was lately, and none
    /// lapses.
    pub fn at(policy: &Policy, now: u64) -> Option<Overdue> {
        // Where the host charges since lately, all that was made before is in its grace period; the
        // few made and not paid since can wait.
        let is_in_grace = policy.charges_since.saturating_add(policy.grace_seconds) >= now;
        if policy.is_free || (policy.charges_since > 0 && is_in_grace) {
            return None;
        }
        Some(Overdue {
            // What was never paid is paid until 0, and has no grace.
            paid_before: now.saturating_sub(policy.grace_seconds).max(1),
            asked_before: now.saturating_sub(INVOICE_SECONDS),
            made_before: now.saturating_sub(NEVER_PAID_SECONDS),
        })
    }
}
