//! What an operator decides about whom the host carries spaces for.

use std::collections::BTreeSet;

use minca_record::did::Did;
use thiserror::Error;

const DAY: u64 = 24 * 60 * 60;

/// How long a subscription goes on after what was paid for, unless the operator says otherwise.
pub const GRACE_SECONDS: u64 = 30 * DAY;

/// What a subscription's spaces may take on a paying host, in bytes, unless the operator says
/// otherwise.
pub const QUOTA_BYTES: u64 = 10 << 30;

/// Whom the host carries spaces for, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// How long a subscription goes on after what was paid for, in seconds.
    pub grace_seconds: u64,
    /// Since when a host charges that was free before, in seconds since 1970; 0 for one that always
    /// did. What was made before that counts as paid until then, so that nobody's spaces go the hour
    /// in which the host begins to charge.
    pub charges_since: u64,
    /// What a subscription's spaces may take, in bytes; `None` for any.
    pub quota: Option<u64>,
    /// The only accounts it carries spaces for; `None` for all.
    pub named_accounts: Option<BTreeSet<Did>>,
}

/// Anybody could have anything carried for nothing (08 §17.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a free host that is reachable from other machines requires an account allowlist")]
pub struct OpenToAll;

impl Policy {
    /// A host that is paid, with the protocol's defaults.
    pub fn paid() -> Policy {
        Policy {
            is_free: false,
            grace_seconds: GRACE_SECONDS,
            charges_since: 0,
            quota: Some(QUOTA_BYTES),
            named_accounts: None,
        }
    }

    /// A host that carries for nothing what these accounts have; `None` for all accounts.
    pub fn free(named_accounts: Option<BTreeSet<Did>>) -> Policy {
        Policy {
            is_free: true,
            quota: None,
            named_accounts,
            ..Policy::paid()
        }
    }

    /// Whether a host may serve under this policy that others `can_reach`.
    ///
    /// # Errors
    /// [`OpenToAll`].
    pub fn check(&self, can_reach: bool) -> Result<(), OpenToAll> {
        if can_reach && self.is_free && self.named_accounts.is_none() {
            return Err(OpenToAll);
        }
        Ok(())
    }

    /// Whether the host carries spaces for `account`.
    pub fn takes(&self, account: &Did) -> bool {
        let named = self.named_accounts.as_ref();
        named.is_none_or(|named| named.contains(account))
    }

    /// Whether the host carries spaces that pay for themselves: no account speaks for one.
    pub fn takes_spaces(&self) -> bool {
        self.named_accounts.is_none()
    }
}
