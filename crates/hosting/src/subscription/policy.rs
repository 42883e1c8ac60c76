//! The operator's hosting policy: allowlist, charging, grace period and default quota.

use std::collections::BTreeSet;

use minca_record::did::Did;
use thiserror::Error;

use crate::constants::DAY;

/// Default grace period after the paid period ends.
pub const DEFAULT_GRACE_SECONDS: u64 = 30 * DAY;

/// Default storage quota per subscription on a paid host.
pub const DEFAULT_QUOTA_BYTES: u64 = 10 << 30;

/// Which accounts the host serves, and their quota and grace period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// Grace period after the paid period ends.
    pub grace_seconds: u64,
    /// When a formerly free host started charging, in Unix seconds, or 0 if it always charged.
    /// Older subscriptions count as paid until then, so that they get a grace period instead of
    /// lapsing immediately.
    pub charges_since: u64,
    /// Default storage quota per subscription, in bytes. `None` means unlimited.
    pub quota: Option<u64>,
    /// The only accounts that may use the host. `None` allows all accounts.
    pub allowlist: Option<BTreeSet<Did>>,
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
            charges_since: 0,
            quota: Some(DEFAULT_QUOTA_BYTES),
            allowlist: None,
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
