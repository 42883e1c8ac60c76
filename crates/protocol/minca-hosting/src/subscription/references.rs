//! References, which keep a space hosted, and retention periods for orphaned spaces (08 §11).
//!
//! The store tracks each reference separately, so removing one does not affect the others.

use super::SubscriptionId;
use crate::constants::{DAY, HOUR};

/// Retention period for a space whose carry space was detached, closed, replaced or swept.
///
/// The data must be gone within 24 hours, and deletion itself takes time. The delay lets an account
/// that replaces its carry space resubmit its passes without losing data.
pub const DETACHED_RETENTION_SECONDS: u64 = 12 * HOUR;

/// Retention period for a space whose pass was removed. It is longer because the removal may be a
/// mistake.
pub const PASS_REMOVED_RETENTION_SECONDS: u64 = 7 * DAY;

/// Storage limit for a carry space that has no other reference (08 §10.1).
pub const MAX_CARRY_SPACE_BYTES: u64 = 64 << 20;

/// A reference that keeps a space hosted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reference {
    /// The operator added the space.
    Operator,
    /// The space is this subscription's carry space.
    CarrySpace(SubscriptionId),
    /// A pass in this subscription's carry space names the space.
    Pass(SubscriptionId),
    /// The space has its own subscription and submitted a pass.
    SelfFunded,
}

/// Why a reference ended (08 §11.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EndReason {
    /// The carry space was detached by an API call.
    Detached,
    /// The account closed the carry space.
    Closed,
    /// Another carry space was attached in its place.
    Replaced,
    /// The subscription lapsed and was swept.
    Swept,
    /// The account was removed from the allowlist.
    NotAllowed,
    /// The pass was deleted or withdrawn.
    PassRemoved,
}

impl EndReason {
    /// How long the space is retained after the reference ends.
    pub fn retention_seconds(self) -> u64 {
        match self {
            EndReason::Detached | EndReason::Closed | EndReason::Replaced | EndReason::Swept => {
                DETACHED_RETENTION_SECONDS
            }
            EndReason::NotAllowed | EndReason::PassRemoved => PASS_REMOVED_RETENTION_SECONDS,
        }
    }
}
