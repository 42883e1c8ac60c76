//! Decides what the periodic sweep does with unpaid, idle or disallowed subscriptions (08 §8.3).

use super::policy::Policy;
use super::references::EndReason;
use super::{INVOICE_TTL_SECONDS, State, Subscription};
use crate::constants::DAY;

/// How long a subscription that was never paid is retained after its creation.
pub const NEVER_PAID_RETENTION_SECONDS: u64 = 14 * DAY;

/// The sweep runs only if the host and database clocks differ by at most this much.
pub const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// The sweep's action for one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SweepAction {
    /// Leave the subscription unchanged.
    Keep,
    /// Remove its carry space or pass, but keep the subscription.
    Detach(EndReason),
    /// Detach the subscription and delete it from the database and the bucket.
    Delete,
}

impl SweepAction {
    /// Decides the action for one subscription at `now`, in Unix seconds. Called on every sweep and
    /// whenever the allowlist changes.
    pub fn decide(subscription: &Subscription, policy: &Policy, now: u64) -> SweepAction {
        let retained_until = subscription
            .created_at
            .saturating_add(NEVER_PAID_RETENTION_SECONDS);
        let is_new = subscription.paid_until == 0 && retained_until >= now;
        let may_still_be_paid = is_new || subscription.awaits_payment(now);
        let is_lapsed = subscription.state(policy, now) == State::Lapsed;
        if is_lapsed && !may_still_be_paid {
            return SweepAction::Delete;
        }
        if subscription.referrer_id().is_none() {
            return SweepAction::Keep;
        }
        if is_lapsed {
            // Detach even while an invoice is open. Otherwise a subscriber could extend hosting
            // without paying by requesting a new invoice every week.
            return SweepAction::Detach(EndReason::Swept);
        }
        let is_allowed = match &subscription.carry {
            Some(carry) => policy.allows_account(&carry.account),
            None => policy.allows_self_funded(),
        };
        if !is_allowed {
            return SweepAction::Detach(EndReason::NotAllowed);
        }
        SweepAction::Keep
    }

    /// Whether it is safe to sweep. During a restore the references are incomplete, and a wrong
    /// clock would expire paid subscriptions.
    pub fn may_run(is_restored: bool, host_clock: u64, database_clock: u64) -> bool {
        is_restored && host_clock.abs_diff(database_clock) <= MAX_CLOCK_SKEW_SECONDS
    }
}

/// The new idle deadline for a signed request at `now`, or `None` if `idle_at` is late enough. It
/// includes a spare day, so that it is written at most daily. Times are in Unix seconds.
pub fn renewed_idle_deadline(idle_at: u64, idle_seconds: u64, now: u64) -> Option<u64> {
    let earliest = now.saturating_add(idle_seconds);
    (idle_at < earliest).then(|| earliest.saturating_add(DAY))
}

/// The time until which payments keep an account that has passed its idle deadline, or `None` if it
/// expires at `now`. The idle period starts no earlier than the end of the paid plan.
pub fn idle_reprieve(subscription: &Subscription, idle_seconds: u64, now: u64) -> Option<u64> {
    let until = subscription.unpaid_from().min(now.saturating_add(1));
    Some(until.saturating_add(idle_seconds)).filter(|until| *until > now)
}

/// Time thresholds with which a store can query for lapsed subscriptions. For every match,
/// [`SweepAction::decide`] returns an action other than `Keep`. All times are in Unix seconds.
///
/// Accounts removed from the allowlist do not match, because that depends on configuration and not
/// on time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverdueFilter {
    /// The paid period must have ended before this time.
    pub paid_before: u64,
    /// Any invoice must have been issued before this time.
    pub invoiced_before: u64,
    /// A subscription that was never paid must have been created before this time. A lapsed
    /// subscription with a carry space or pass matches regardless of this and `invoiced_before`.
    pub created_before: u64,
    /// The balance's grace must have ended by this time.
    pub lapsed_by: u64,
    /// Whether only self-funded spaces match, because accounts have a free tier or recently had.
    pub excludes_accounts: bool,
}

impl OverdueFilter {
    /// The filter at `now`, in Unix seconds. Returns `None` if the host is free or only recently
    /// started charging.
    pub fn at(policy: &Policy, now: u64) -> Option<OverdueFilter> {
        // If the host only recently started charging, all older subscriptions are in their grace
        // period. The few unpaid ones created since then are swept once that period ends.
        let is_in_grace =
            |since: u64| since > 0 && since.saturating_add(policy.grace_seconds) >= now;
        if policy.is_free || is_in_grace(policy.charges_since) {
            return None;
        }
        Some(OverdueFilter {
            // A subscription that was never paid has `paid_until == 0` and no grace period.
            paid_before: now.saturating_sub(policy.grace_seconds).max(1),
            invoiced_before: now.saturating_sub(INVOICE_TTL_SECONDS),
            created_before: now.saturating_sub(NEVER_PAID_RETENTION_SECONDS),
            lapsed_by: now,
            excludes_accounts: policy.free_tier.is_some() || is_in_grace(policy.free_tier_ended_at),
        })
    }
}
