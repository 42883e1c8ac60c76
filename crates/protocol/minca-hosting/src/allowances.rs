//! The most that one payer may make the host store, send and write to the bucket (08 §17.2).
//!
//! Allowances bound the provider's cost. They are not billed.

use crate::subscription::Subscription;
use crate::subscription::policy::Policy;

/// A plan's ceiling is this multiple of its quota.
pub const CEILING_FACTOR: u64 = 4;

/// A tiny quota must still leave room for an account's own spaces and a few files.
const MIN_CEILING: u64 = 4_000_000;

/// The traffic allowances are proportional to the quota, or to the stored size of a plan without
/// one. These are the smallest sizes assumed.
const MIN_QUOTA_BASIS: u64 = 10_000_000;
const MIN_METERED_BASIS: u64 = 1_000_000_000;

/// Traffic that is counted against an allowance, across the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Bytes sent to current members.
    Egress,
    /// Bytes sent to everyone else.
    PublicEgress,
    /// Requests that write to the bucket.
    BucketWrites,
}

/// The limits of one payer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowances {
    /// The most bytes that the host keeps, including retained and superseded data. `None` for a
    /// plan that is billed by size.
    pub ceiling: Option<u64>,
    basis: u64,
}

/// Recent usage. It decays by 1/720 an hour, so a steady rate settles at 30 days' worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentUsage {
    /// The hour to which the amounts have decayed, counted from 1970.
    pub hour: u64,
    /// Indexed by [`Traffic`].
    pub traffic: [u64; 3],
    /// Estimated microseconds of CPU time. It has no allowance.
    pub cpu: u64,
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
        Some(match subscription.quota(policy, now) {
            Some(quota) => Allowances {
                ceiling: Some(ceiling_of(quota)),
                basis: quota.max(MIN_QUOTA_BASIS),
            },
            None => Allowances {
                ceiling: None,
                basis: policy.pricing.map(|_| bytes.max(MIN_METERED_BASIS))?,
            },
        })
    }

    /// The ceiling, if `kept` bytes are so close to it that a large write may not fit.
    pub fn reached_ceiling(&self, kept: u64) -> Option<u64> {
        self.ceiling.filter(|ceiling| kept >= ceiling / 4 * 3)
    }

    /// The [`RecentUsage`] from which `traffic` is refused.
    pub fn limit(&self, traffic: Traffic) -> u64 {
        match traffic {
            Traffic::Egress => self.basis.saturating_mul(20),
            Traffic::PublicEgress => self.basis.saturating_mul(4),
            Traffic::BucketWrites => self.basis / 2_000,
        }
    }
}

impl RecentUsage {
    /// The hours in the 30 days over which usage decays.
    pub const HOURS: u64 = 720;

    /// The amounts at `now`, in Unix seconds. A clock that was set back changes nothing.
    #[must_use]
    pub fn at(self, now: u64) -> RecentUsage {
        let hour = self.hour.max(now / 3_600);
        let hours = u128::from((hour - self.hour).min(Self::HOURS));
        let lost = |amount: u64| (u128::from(amount) * hours).div_ceil(Self::HOURS.into());
        let decay = |amount: u64| amount - u64::try_from(lost(amount)).unwrap_or(amount);
        RecentUsage {
            hour,
            traffic: self.traffic.map(decay),
            cpu: decay(self.cpu),
        }
    }

    /// Adds the amounts of `other`, whatever its hour.
    pub fn add(&mut self, other: &RecentUsage) {
        for (amount, added) in self.traffic.iter_mut().zip(other.traffic) {
            *amount = amount.saturating_add(added);
        }
        self.cpu = self.cpu.saturating_add(other.cpu);
    }
}
