//! Changes to subscriptions, and the signed requests that cause them (08 §4 to §8).

use minca_hosting::request::ReplayKey;
use minca_hosting::subscription::{Subscription, SubscriptionId};

use super::NewSpace;

/// An accepted signed request that changes state. It is stored to detect replays (08 §5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedRequest {
    /// The request's identity.
    pub key: ReplayKey,
    /// The current time, in seconds since 1970.
    pub now: u64,
    /// When the entry expires, in seconds since 1970.
    pub expires_at: u64,
}

/// A change to a subscription.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionChange<'a> {
    /// The new state of the subscription.
    pub subscription: &'a Subscription,
    /// The stored revision that the change replaces, which must be lower than the new revision. `None`
    /// for a new subscription.
    pub replaces: Option<u64>,
    /// The signed request that caused the change, if any.
    pub request: Option<&'a AcceptedRequest>,
    /// The space that the subscription references directly: its carry space, or a self-funded space. The
    /// space is required when the carry space or the pass changes. Giving it at other times is harmless,
    /// and only makes the host process the carry space's passes again.
    pub space: Option<&'a NewSpace>,
    /// Whether the change comes from a backup. The space is then restored, unless it already has a
    /// row.
    pub is_from_bucket: bool,
    /// When spaces that lose their last reference may be deleted, in seconds since 1970. If the
    /// subscription was given a later deletion date, that date applies instead.
    pub delete_at: u64,
}

impl<'a> SubscriptionChange<'a> {
    /// A change that has no signed request and does not affect the referenced spaces.
    pub fn new(subscription: &'a Subscription, replaces: Option<u64>) -> SubscriptionChange<'a> {
        SubscriptionChange {
            subscription,
            replaces,
            request: None,
            space: None,
            is_from_bucket: false,
            delete_at: 0,
        }
    }
}

/// The outcome of
/// [`Store::write_subscription`](crate::Store::write_subscription).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The subscription and the request were written.
    Written,
    /// Nothing was written, because the request had already been accepted.
    Replayed,
    /// Nothing was written, because the subscription changed after it was read. Read it again and
    /// retry.
    Conflict,
}

/// An entry of the review queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueReview {
    /// The subscription, which may have been deleted.
    pub id: SubscriptionId,
    /// The shard whose owner runs the review.
    pub shard: super::Shard,
    /// The number of requests for this review when it was read. A higher stored number shows that the
    /// review was requested again in the meantime.
    pub(crate) requests: u64,
}

/// A host property that records the progress of a recurring job. Its value is normally a time, in seconds
/// since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
    /// The time of the billing job's last heartbeat. All outages of the host before this time are
    /// recorded.
    Heartbeat,
    /// The time of the last comparison of the ledgers with the payment provider's records.
    Reconciliation,
    /// The last request to scrub everything, by the operator or because the bucket was outdated.
    ScrubRequest,
    /// The start of the current interval between scrubs of the host records.
    RecordScrub,
    /// A recent checkpoint that is known to have reached the bucket. This value is a counter and not a
    /// time.
    BucketCheckpoint,
}

impl Milestone {
    /// Returns the milestone's name in `host_properties`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Milestone::Heartbeat => "billing_heartbeat",
            Milestone::Reconciliation => "reconciled_at",
            Milestone::ScrubRequest => "scrub_requested_at",
            Milestone::RecordScrub => "records_scrubbed_at",
            Milestone::BucketCheckpoint => "bucket_checkpoint",
        }
    }
}
