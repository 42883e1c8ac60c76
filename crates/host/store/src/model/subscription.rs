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
    /// The revision that it replaces, which must be lower. `None` for a new subscription.
    pub replaces: Option<u64>,
    /// The signed request that caused the change, if any.
    pub request: Option<&'a AcceptedRequest>,
    /// The space that the subscription references directly: its carry space, or a self-funded
    /// space. Required when the carry space or pass changes. Otherwise harmless: the carry space's
    /// passes are processed again.
    pub space: Option<&'a NewSpace>,
    /// Whether the change comes from a backup. The space is then restored, unless it already has a
    /// row.
    pub is_from_bucket: bool,
    /// When spaces that lose their last reference may be deleted, in seconds since 1970. The latest
    /// date that the subscription was given is a lower bound.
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
    /// Identifies the last request that the review covers.
    pub(crate) requests: u64,
}

/// The last completion of a recurring billing job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
    /// The heartbeat, up to which all outages are recorded.
    Heartbeat,
    /// The comparison of the ledgers with the payment provider's records.
    Reconciliation,
    /// The last request to scrub everything, by the operator or because the bucket was outdated.
    ScrubRequest,
    /// The start of the current interval between scrubs of the host records.
    RecordScrub,
    /// Not a time: a recent checkpoint that is known to have reached the bucket.
    BucketCheckpoint,
}

impl Milestone {
    /// Its name in `host_properties`.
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
