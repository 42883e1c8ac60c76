//! The prices and the free tier that a host's description states (08 §17, §18).

use serde::{Deserialize, Serialize};

use crate::billing::Money;

/// The prices of a host with prepaid balances (08 §18).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pricing {
    /// The price of 10⁹ bytes for 30 days.
    pub per_gb: Money,
    /// The smallest payment.
    pub min_payment: Money,
}

/// The limits within which every account is hosted without paying (08 §17).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The days for which the host keeps data after its service has ended.
    pub keep_days: u64,
    /// A free subscription is idle after this long without a sync or a signed request. `None` if it
    /// never is.
    pub idle_days: Option<u64>,
}
