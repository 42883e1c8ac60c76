//! What one payer may make the host store, send and write to the bucket at full speed (08 §17.2).
//!
//! Allowances bound the provider's cost, and are not billed. Beyond an allowance, traffic continues
//! at the payer's minimum rate.

use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::limits_report::{Allowance, LimitsReport, StorageReport};
use minca_hosting::subscription::Plan;
use serde::{Deserialize, Serialize};

use crate::policy::Policy;
use crate::subscription::Subscription;
use crate::time::DAY;

/// A plan's ceiling is this multiple of its quota.
pub const CEILING_FACTOR: u64 = 4;

/// A tiny quota must still leave room for an account's own spaces and a few files.
const MIN_CEILING: u64 = 4_000_000;

/// The allowances are proportional to a size in bytes, the *basis*. On a free plan, that is the
/// quota, but at least this.
const MIN_FREE_BASIS: u64 = 20_000_000;

/// A paid plan's basis starts with this, which covers a working day of live editing.
const PAID_BASIS: u64 = 600_000_000;

/// Each millionth of a dollar in the balance adds this many bytes to a paid plan's basis.
const BASIS_PER_MICRODOLLAR: u64 = 10;

/// The lowest minimum rates, in bytes per second.
const FREE_RATE: u64 = 6_000;
const PAID_RATE: u64 = 32_000;

/// A larger plan's minimum rate transfers this multiple of its basis in 30 days.
const RATE_FACTOR: u64 = 20;

/// The limits of one payer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowances {
    /// The most bytes of current data that the host keeps. `None` for a plan that is billed by
    /// size.
    pub ceiling: Option<u64>,
    /// When a paid plan ended, in Unix seconds, for as long as the ceiling starts from the size
    /// that was paid for.
    pub paid_plan_ended_at: Option<u64>,
    /// The basis of the paid plan, or 0. Record it as [`RecentUsage::paid_basis`].
    pub paid_basis: u64,
    free_basis: u64,
    /// The basis that the operator has set, or 0.
    granted_basis: u64,
}

/// Recent usage. It decays by 1/720 an hour, so a steady rate settles at 30 days' worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentUsage {
    /// The hour to which the amounts have decayed, counted from 1970.
    pub hour: u64,
    /// Indexed by [`Traffic`], and then by [`Scope`].
    pub traffic: [[u64; 4]; 2],
    /// Estimated microseconds of CPU time. It has no allowance.
    pub cpu: u64,
    /// The largest [`Allowances::paid_basis`]. It decays with the traffic that it allowed, so that
    /// deleting data or ending a plan does not put the payer over its allowances.
    pub paid_basis: u64,
    /// The milliseconds that the minimum rate needs to catch up with the traffic that it admitted.
    pub backlog_ms: u64,
    /// When the payer last met a limit.
    pub hits: LimitHits,
}

/// When a payer last met each kind of limit, in Unix seconds, or 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LimitHits {
    /// Some of its traffic was slowed.
    pub slowed_at: u64,
    /// One of its own writes did not fit.
    pub refused_at: u64,
}

pub(crate) fn ceiling_of(quota: u64) -> u64 {
    quota.saturating_mul(CEILING_FACTOR).max(MIN_CEILING)
}

impl Allowances {
    /// The limits at `now` (Unix seconds) of a subscription that is billed for `bytes`. `None` if
    /// it has neither a quota nor a price.
    pub fn of(
        subscription: &Subscription,
        bytes: u64,
        policy: &Policy,
        now: u64,
    ) -> Option<Allowances> {
        let quota = subscription.quota(policy, now);
        let tier = policy.free_tier_for(&subscription.id);
        let free_bytes = tier.map_or(0, |tier| subscription.quota.unwrap_or(tier.account_bytes));
        let size = match quota {
            Some(quota) => quota,
            None => {
                let paid_bytes = bytes.min(affordable_bytes(subscription, policy, now)?);
                free_bytes.max(paid_bytes)
            }
        };
        let is_free = policy.is_free || subscription.plan(policy, now) == Some(Plan::Free);
        let balance = subscription.ledger.balance().amount(now).micros();
        let prepaid = u64::try_from(balance).unwrap_or(0);
        let paid_basis = PAID_BASIS
            .saturating_add(size)
            .saturating_add(prepaid.saturating_mul(BASIS_PER_MICRODOLLAR));
        let ended_at = subscription.unpaid_from();
        // A notice may open late. The retention period covers that.
        let days = tier.map(|tier| tier.grace_days.saturating_add(policy.retention_days));
        let is_recent = |days: u64| now.saturating_sub(ended_at) < days.saturating_mul(DAY);
        Some(Allowances {
            ceiling: quota.map(ceiling_of),
            paid_plan_ended_at: (is_free && days.is_some_and(is_recent)).then_some(ended_at),
            paid_basis: if is_free { 0 } else { paid_basis },
            free_basis: size.max(MIN_FREE_BASIS),
            granted_basis: subscription
                .lifecycle
                .allowance_size
                .map_or(0, |size| size.saturating_add(PAID_BASIS)),
        })
    }

    /// The amount in `usage` from which `traffic` in `scope` is slowed.
    pub fn limit(&self, traffic: Traffic, scope: Scope, usage: &RecentUsage) -> u64 {
        // The free and the paid allowance for a basis of one megabyte. Thirty members download 40
        // times a space's size, because files travel as base64.
        let (free, paid): (u64, u64) = match (traffic, scope) {
            (Traffic::Egress, Scope::Personal) => (8_000_000, 48_000_000),
            (Traffic::Egress, Scope::Shared) => (20_000_000, 48_000_000),
            (Traffic::Egress, Scope::Joined) => (4_000_000, 48_000_000),
            (Traffic::Egress, Scope::Public) => (4_000_000, 4_000_000),
            (Traffic::BucketWrites, Scope::Personal) => (140, 250),
            (Traffic::BucketWrites, Scope::Shared) => (100, 250),
            (Traffic::BucketWrites, Scope::Joined) => (50, 250),
            (Traffic::BucketWrites, Scope::Public) => (10, 10),
        };
        let scale =
            |basis: u64, per_megabyte: u64| (basis / 1_000_000).saturating_mul(per_megabyte);
        scale(self.free_basis, free).max(scale(self.largest_paid_basis(usage), paid))
    }

    /// The bytes per second that all of the payer's slowed traffic shares. Never 0.
    pub fn minimum_rate(&self, usage: &RecentUsage) -> u64 {
        let paid = self.largest_paid_basis(usage);
        let lowest = FREE_RATE.max(PAID_RATE * paid.min(PAID_BASIS) / PAID_BASIS);
        lowest.max(paid.max(self.free_basis) / (30 * DAY / RATE_FACTOR))
    }

    /// The payer's use of these limits. `usage` must have decayed to the present.
    pub fn report(&self, usage: &RecentUsage, storage: Option<StorageReport>) -> LimitsReport {
        let allowance = |kind, scope| Allowance {
            kind,
            scope,
            used: usage.used(kind, scope),
            limit: self.limit(kind, scope, usage),
        };
        let traffic = Traffic::ALL.map(|kind| Scope::ALL.map(|scope| allowance(kind, scope)));
        LimitsReport {
            storage,
            traffic: traffic.concat(),
            minimum_rate: self.minimum_rate(usage),
        }
    }

    fn largest_paid_basis(&self, usage: &RecentUsage) -> u64 {
        self.paid_basis
            .max(usage.paid_basis)
            .max(self.granted_basis)
    }
}

/// The bytes that a subscription's money would store for 30 days. Storing more for an hour is
/// almost free, so it must not raise the allowances. `None` if the host has no price.
fn affordable_bytes(subscription: &Subscription, policy: &Policy, now: u64) -> Option<u64> {
    let price = policy.pricing?.per_gb.micros();
    if subscription.granted_until(policy) >= now || price <= 0 {
        return Some(u64::MAX);
    }
    let funds = subscription.ledger.balance().spendable(now).micros();
    let bytes = i128::from(funds) * 1_000_000_000 / i128::from(price);
    Some(u64::try_from(bytes.max(0)).unwrap_or(u64::MAX))
}

impl RecentUsage {
    /// The hours in the 30 days over which usage decays.
    pub const HOURS: u64 = 720;

    /// The amount of `traffic` in `scope`.
    pub fn used(&self, traffic: Traffic, scope: Scope) -> u64 {
        self.traffic[traffic as usize][scope as usize]
    }

    /// Adds to the amount of `traffic` in `scope`.
    pub fn charge(&mut self, traffic: Traffic, scope: Scope, amount: u64) {
        let used = &mut self.traffic[traffic as usize][scope as usize];
        *used = used.saturating_add(amount);
    }

    /// The amounts at `now`, in Unix seconds. A clock that was set back changes nothing.
    #[must_use]
    pub fn at(self, now: u64) -> RecentUsage {
        if now / 3_600 <= self.hour {
            return self;
        }
        let hour = now / 3_600;
        let hours = u128::from((hour - self.hour).min(Self::HOURS));
        let lost = |amount: u64| (u128::from(amount) * hours).div_ceil(Self::HOURS.into());
        let decay = |amount: u64| amount - u64::try_from(lost(amount)).unwrap_or(amount);
        RecentUsage {
            hour,
            traffic: self.traffic.map(|scopes| scopes.map(decay)),
            cpu: decay(self.cpu),
            paid_basis: decay(self.paid_basis),
            ..self
        }
    }

    /// Adds the amounts of `other`, whatever its hour, and keeps the larger basis and the later
    /// hits.
    pub fn add(&mut self, other: &RecentUsage) {
        let amounts = self.traffic.as_flattened_mut().iter_mut();
        for (amount, added) in amounts.zip(other.traffic.as_flattened()) {
            *amount = amount.saturating_add(*added);
        }
        self.cpu = self.cpu.saturating_add(other.cpu);
        self.backlog_ms = self.backlog_ms.saturating_add(other.backlog_ms);
        self.paid_basis = self.paid_basis.max(other.paid_basis);
        self.hits.slowed_at = self.hits.slowed_at.max(other.hits.slowed_at);
        self.hits.refused_at = self.hits.refused_at.max(other.hits.refused_at);
    }
}
