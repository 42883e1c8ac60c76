//! The references that keep a space hosted, and their effects (08 §11).

use billing::subscription::{Reference, Subscription};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use rows::IngestPolicy;

use super::NewSpace;

/// A record of a carry space that may be a pass and has changed since it was last processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedPass {
    /// The carry space.
    pub carry_space: ContentId,
    /// The record's key.
    pub key: String,
    /// The record's current version.
    pub version: ContentId,
}

/// The space that a valid pass references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassTarget {
    /// The space, with its constitution's read key.
    pub space: NewSpace,
    /// Whether the pass must wait for free quota before it hosts the space. The flag is ignored if
    /// the pass is already active or withheld. The flag is also ignored if the space was restored
    /// and no subscription has referenced the space since. A new pass for a space that the
    /// shared-space limit has stopped waits regardless of the flag.
    pub is_waiting: bool,
    /// Whether the space exceeds the payer's ceiling. A pass for a space that is stored but not
    /// served normally does not wait for quota. If this flag is set, such a pass must wait too.
    pub exceeds_ceiling: bool,
    /// The read key that the account held when it wrote the pass.
    pub reader_key: Option<Did>,
    /// The current time in seconds since 1970 if the host charges for time offline, and `None`
    /// otherwise. If it is set, a pass for an offline space hosts nothing until a review has
    /// charged for the time offline.
    pub unpaid_at: Option<u64>,
}

/// The references to a space, and whether the space is hosted, suspended or due for deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceReferences {
    /// Whether the space is hosted.
    pub is_hosted: bool,
    /// Whether the operator references the space.
    pub by_operator: bool,
    /// The subscriptions' references to the space, each paired with a flag. The flag is true if the
    /// reference waits for quota or is withheld, and so does not host the space. Otherwise it is
    /// false.
    pub by_subscriptions: Vec<(Reference, bool)>,
    /// Whether the operator suspended the space.
    pub is_suspended: bool,
    /// When the space may be deleted unless it is referenced again, in seconds since 1970.
    pub delete_at: Option<u64>,
}

/// A subscription whose pass hosts or retains a space.
#[derive(Clone, Debug, PartialEq)]
pub struct RetainingSubscription {
    /// The subscription.
    pub subscription: Subscription,
    /// Whether it belongs to a current member of the space, or to the space itself. Anyone who
    /// knows a space's constitution can write a pass for it.
    pub is_member: bool,
}

/// The conditions under which a space is hosted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostingState {
    /// The current read key of a private space.
    pub read_key: Option<Did>,
    /// The writes that the space accepts.
    pub policy: IngestPolicy,
}

/// The subscription that a reference to `space` belongs to, or `None` for the operator's.
pub fn referencing_subscription(
    reference: &Reference,
    space: &ContentId,
) -> Option<SubscriptionId> {
    match reference {
        Reference::CarrySpace(id) | Reference::Pass(id) => Some(*id),
        Reference::SelfFunded => Some(SubscriptionId::Space(*space)),
        Reference::Operator => None,
    }
}
