//! Why a host serves a space, and how long one is kept once it doesn't (08 §11). Who asks for what the
//! store keeps, each reason by itself, so that what ends for one never ends for another.

use crate::subscription::SubscriptionId;

const HOUR: u64 = 60 * 60;

/// How long a space is kept that was given up, in seconds. Its bytes are to be gone within 24 hours,
/// and deleting takes its time. Whoever attaches another carry space in place of the first hands its
/// passes over meanwhile, and finds everything as it was.
pub const GIVEN_UP_SECONDS: u64 = 12 * HOUR;

/// How long a space is kept whose pass is gone, in seconds: that may be a mistake, and undone.
pub const PASS_GONE_SECONDS: u64 = 7 * 24 * HOUR;

/// What a host holds of a carry space that it holds for no other reason, in bytes (08 §10.1).
pub const CARRY_SPACE_BYTES: u64 = 64 << 20;

/// Why a space is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// The operator said so.
    Operator,
    /// It is the carry space attached to this subscription.
    CarrySpace(SubscriptionId),
    /// A pass in this subscription's carry space names it.
    Pass(SubscriptionId),
    /// It pays for itself, and handed a pass.
    Own,
}

/// How a reason ended (08 §11.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum End {
    /// The carry space was taken from the subscription by a call.
    Detached,
    /// The account closed the carry space.
    Closed,
    /// Another carry space was attached in its place.
    Replaced,
    /// The subscription lapsed and was swept.
    Swept,
    /// The account is no longer one the host carries spaces for.
    NotNamed,
    /// The pass was deleted or withdrawn.
    PassGone,
}

impl End {
    /// How long the space is kept for it, in seconds.
    pub fn keeps_for(self) -> u64 {
        match self {
            End::Detached | End::Closed | End::Replaced | End::Swept => GIVEN_UP_SECONDS,
            End::NotNamed | End::PassGone => PASS_GONE_SECONDS,
        }
    }
}
