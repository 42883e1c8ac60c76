//! References, which keep a space hosted (08 §11).
//!
//! The store tracks each reference separately, so removing one does not affect the others.

use minca_hosting::subscription::SubscriptionId;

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
