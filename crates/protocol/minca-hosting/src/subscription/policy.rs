//! The operator's hosting policy: allowlist, prices, free tier, grace period and default quota.

use std::collections::BTreeSet;

use crate::billing::{Money, Tariff, Terms};
use minca_record::did::Did;
use thiserror::Error;

use super::SubscriptionId;
use super::retention::deletion_date;
use crate::constants::DAY;

/// Default grace period after the paid period ends.
pub const DEFAULT_GRACE_SECONDS: u64 = 30 * DAY;

/// Default number of days for which data is kept after its service has ended.
pub const DEFAULT_RETENTION_DAYS: u64 = 30;

/// Default storage quota per subscription on a paid host.
pub const DEFAULT_QUOTA_BYTES: u64 = 10 << 30;

/// Which accounts the host serves, and their quota and grace period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// Grace period after the paid period ends.
    pub grace_seconds: u64,
    /// Days for which data is kept after its service has ended, for whatever cause.
    pub retention_days: u64,
    /// When a formerly free host started charging, in Unix seconds, or 0 if it always charged.
    /// Older subscriptions count as paid until then, so that they get a grace period instead of
    /// lapsing immediately.
    pub charges_since: u64,
    /// When the free tier was turned off, in Unix seconds, or 0 if it is on or never was. It has the
    /// effect of `charges_since`, but only on accounts.
    pub free_tier_ended_at: u64,
    /// Default storage quota per subscription, in bytes. `None` means unlimited.
    pub quota: Option<u64>,
    /// The only accounts that may use the host. `None` allows all accounts.
    pub allowlist: Option<BTreeSet<Did>>,
    /// The prices, if subscriptions have prepaid balances. `None` on a free host.
    pub pricing: Option<Pricing>,
    /// The free tier. Requires `pricing`.
    pub free_tier: Option<FreeTier>,
}

/// The prices of a host with prepaid balances (08 §18).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pricing {
    /// The price of 10⁹ bytes for 30 days.
    pub per_gb: Money,
    /// The smallest payment.
    pub min_payment: Money,
}

/// The limits within which every account is hosted without paying (08 §17).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeTier {
    /// The storage quota of an account that does not pay.
    pub account_bytes: u64,
    /// A shared space with more writers than this is over the shared-space limit.
    pub space_writers: u64,
    /// A space with several writers and more bytes than this is over the shared-space limit.
    pub space_bytes: u64,
    /// The period over which writers are counted, and after which a notice clears. At least 1.
    pub window_days: u64,
    /// The time between a notice and its enforcement.
    pub grace_days: u64,
    /// The host's [`Policy::retention_days`], which its description states here.
    pub keep_days: u64,
    /// A free subscription is idle after this long without a sync or a signed request. `None` if it
    /// never is.
    pub idle_days: Option<u64>,
}

/// The policy would offer free hosting to anyone who can reach the host (08 §17.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a free host that is reachable from other machines requires an account allowlist")]
pub struct MissingAllowlistError;

impl Policy {
    /// A paid host with the protocol's defaults.
    pub fn paid() -> Policy {
        Policy {
            is_free: false,
            grace_seconds: DEFAULT_GRACE_SECONDS,
            retention_days: DEFAULT_RETENTION_DAYS,
            charges_since: 0,
            free_tier_ended_at: 0,
            quota: Some(DEFAULT_QUOTA_BYTES),
            allowlist: None,
            pricing: None,
            free_tier: None,
        }
    }

    /// A free host without a quota. An `allowlist` of `None` allows all accounts.
    pub fn free(allowlist: Option<BTreeSet<Did>>) -> Policy {
        Policy {
            is_free: true,
            quota: None,
            allowlist,
            ..Policy::paid()
        }
    }

    /// Validates the policy. `is_reachable` is whether other machines can connect to the host.
    ///
    /// # Errors
    /// Returns [`MissingAllowlistError`] for a free, reachable host without an allowlist.
    pub fn check(&self, is_reachable: bool) -> Result<(), MissingAllowlistError> {
        if is_reachable && self.is_free && self.allowlist.is_none() {
            return Err(MissingAllowlistError);
        }
        Ok(())
    }

    /// The free tier, if it applies to this subscription. Self-funded spaces always pay.
    pub fn free_tier_for(&self, id: &SubscriptionId) -> Option<FreeTier> {
        self.free_tier
            .filter(|_| matches!(id, SubscriptionId::Account(_)))
    }

    /// When accounts last stopped being hosted for free, in Unix seconds, or 0.
    pub fn charges_accounts_since(&self) -> u64 {
        self.charges_since.max(self.free_tier_ended_at)
    }

    /// After how long without activity a free account is idle. `None` if it never is.
    pub fn idle_seconds(&self) -> Option<u64> {
        Some(self.free_tier?.idle_days?.saturating_mul(DAY))
    }

    /// The deletion date for a service that ends at `end`, both in Unix seconds.
    pub fn deletion_date(&self, end: u64) -> u64 {
        deletion_date(end, self.retention_days)
    }

    /// The terms for a subscription whose spaces total `bytes`. Without prices the rate is zero.
    pub fn terms(&self, id: &SubscriptionId, bytes: u64) -> Terms {
        let free_tier = self.free_tier_for(id);
        let tariff = Tariff {
            per_gb: self.pricing.map_or(Money::ZERO, |pricing| pricing.per_gb),
            free_account_bytes: free_tier.map_or(0, |tier| tier.account_bytes),
        };
        Terms {
            bytes,
            monthly_rate: match id {
                SubscriptionId::Account(_) => tariff.account_rate(bytes),
                SubscriptionId::Space(_) => tariff.space_rate(bytes),
            },
            // On the free tier, the quota notice takes the place of an overdraft.
            grace_seconds: free_tier.map_or(self.grace_seconds, |_| 0),
            is_paused: false,
        }
    }

    /// Whether `account` may use the host.
    pub fn allows_account(&self, account: &Did) -> bool {
        let allowlist = self.allowlist.as_ref();
        allowlist.is_none_or(|allowlist| allowlist.contains(account))
    }

    /// Whether the host accepts self-funded spaces. They have no account, so an allowlist excludes
    /// them.
    pub fn allows_self_funded(&self) -> bool {
        self.allowlist.is_none()
    }
}
