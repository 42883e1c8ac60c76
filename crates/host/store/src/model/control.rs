//! The database rows that [`Control`](crate::Control) uses: outbox rows, flush requests and the
//! state of an operator's `bucket pause`.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::{HostingState, Shard};

/// The spaces whose changes a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// One space.
    Space(ContentId),
    /// An account's carry spaces and the spaces that their passes name.
    Account(Did),
    /// The spaces that a subscription references or has just detached.
    Subscription(SubscriptionId),
}

/// The kind of an outbox row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The space's hosting state or its pending passes may have changed.
    Hosting = 0,
    /// The operator may have replaced the read key.
    ReadKey = 1,
    /// The space is scheduled for restore or deletion, which invalidates its state in memory.
    Reset = 2,
}

/// An outbox row, with the current state of its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceChange {
    /// The id of the outbox row. An id is never reused.
    pub id: i64,
    /// The changed space.
    pub space: ContentId,
    /// How the space changed.
    pub kind: ChangeKind,
    /// The space's current hosting state, or `None` if the space is not hosted.
    pub state: Option<HostingState>,
}

/// The progress of a shard's flush requests, which are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushStatus {
    /// The shard whose spaces must be flushed.
    pub shard: Shard,
    /// The number of the latest flush request for the shard.
    pub requested: i64,
    /// The number of the latest request that the shard's owner has finished, successfully or not.
    pub attempted: i64,
    /// The number of the latest request that succeeded.
    pub succeeded: i64,
}

/// The state of `holdfast bucket pause`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PauseState {
    /// Whether bucket maintenance is paused.
    pub is_paused: bool,
    /// The version of this state, which every pause and resume increments. Workers acknowledge a
    /// pause by its version.
    pub version: i64,
}
