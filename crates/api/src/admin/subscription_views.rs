//! What the operator is told of a subscription.

use hosting::policy::Policy;
use hosting::room::{InTheWay, Room};
use hosting::subscription::Subscription;
use serde::{Deserialize, Serialize};
use store::RoomTaken;
use utoipa::ToSchema;

/// A subscription, as it is listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionView {
    /// Whose it is: a DID, or `space:` and the id of a space that pays for itself.
    pub id: String,
    /// `active`, `grace` or `lapsed`.
    pub state: String,
    /// Until when it is paid, in seconds since 1970; 0 before any payment.
    pub paid_until: u64,
    /// When it was made, in seconds since 1970.
    pub since: u64,
    /// What its spaces may take, in bytes; null for any.
    pub quota: Option<u64>,
    /// Whether that was set for it alone.
    pub has_own_quota: bool,
    /// The account whose spaces are carried for it.
    pub account: Option<String>,
    /// That account's carry space.
    pub carry_space: Option<String>,
}

impl SubscriptionView {
    pub(super) fn of(subscription: &Subscription, policy: &Policy, now: u64) -> SubscriptionView {
        let carry = subscription.carry.as_ref();
        SubscriptionView {
            id: subscription.id.to_string(),
            state: subscription.state(policy, now).word().to_owned(),
            paid_until: subscription.paid_until,
            since: subscription.since,
            quota: subscription.quota(policy),
            has_own_quota: subscription.quota.is_some(),
            account: carry.map(|carry| carry.account.to_string()),
            carry_space: carry.map(|carry| carry.space.to_string()),
        }
    }
}

/// A subscription, and what it has carried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionDetails {
    /// The subscription.
    pub subscription: SubscriptionView,
    /// What its spaces take; null where it has neither a carry space nor the pass of a space that pays
    /// for itself.
    pub room: Option<RoomView>,
}

/// What a subscription's spaces take, and may.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoomView {
    /// Whether the account is suspended, or the space that pays for itself, so that nothing is held for
    /// it.
    pub is_suspended: bool,
    /// Bytes that count against the quota.
    pub bytes: u64,
    /// What they may take, in bytes; null for any. Where several subscriptions have the carry space
    /// attached, it is the most that one of them gives.
    pub quota: Option<u64>,
    /// Whether a space that is passed now would wait.
    pub is_full: bool,
    /// Bytes of the carry space itself, if there is one.
    pub carry_space_bytes: u64,
    /// The spaces passed, in the order they were first seen.
    pub spaces: Vec<PassedView>,
}

/// A space that a subscription asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PassedView {
    /// The space's id.
    pub space: String,
    /// Bytes kept of it.
    pub bytes: u64,
    /// How it stands.
    pub standing: Standing,
}

/// How a space stands that a subscription asks for, by the room there is now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// There is room for it.
    Carried,
    /// It takes in nothing but its own records, since the subscription's spaces take far too much.
    Frozen,
    /// It waits, since the subscription's spaces take all they may.
    WaitsForBytes,
    /// It waits, since there are as many as there may be.
    WaitsForPlace,
}

impl RoomView {
    pub(super) fn of(room: &Room, taken: &RoomTaken, is_suspended: bool) -> RoomView {
        let standing = |space| {
            let waits = room.waiting.iter().find(|(waiting, _)| *waiting == space);
            match waits {
                Some((_, InTheWay::Bytes)) => Standing::WaitsForBytes,
                Some((_, InTheWay::Spaces)) => Standing::WaitsForPlace,
                None if room.frozen.contains(&space) => Standing::Frozen,
                None => Standing::Carried,
            }
        };
        let spaces = taken.passed.iter().map(|passed| PassedView {
            space: passed.space.to_string(),
            bytes: passed.bytes,
            standing: standing(passed.space),
        });
        RoomView {
            is_suspended,
            bytes: room.bytes,
            quota: room.quota,
            is_full: room.is_full,
            carry_space_bytes: taken.carry_space_bytes,
            spaces: spaces.collect(),
        }
    }
}
