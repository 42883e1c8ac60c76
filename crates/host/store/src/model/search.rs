//! The operator's search for subscriptions.

use billing::subscription::Subscription;
use minca_hosting::subscription::{State, SubscriptionId};

/// The criteria of a search, and the position of a page in its results.
#[derive(Clone, Copy, Debug, Default)]
pub struct SubscriptionSearch<'a> {
    /// The search text. A whole DID matches the subscription with that DID, or the subscriptions of
    /// the account with that DID. A whole space id matches the subscriptions that reference the
    /// space. Other text matches the start of a subscription's id, with or without `did:key:` or
    /// `space:`.
    pub text: &'a str,
    /// The state that a subscription must be in. `None` matches every state.
    pub state: Option<State>,
    /// The id of the last subscription on the previous page of results. `None` for the first page.
    pub after: Option<SubscriptionId>,
}

/// A search result.
#[derive(Clone, Debug)]
pub struct SubscriptionMatch {
    /// The subscription that matched.
    pub subscription: Subscription,
    /// The size of the subscription's spaces at its last review, in bytes.
    pub bytes: u64,
}

/// A subscription that has a deletion date.
#[derive(Clone, Debug)]
pub struct SubscriptionWithNotice {
    /// The subscription and its size.
    pub found: SubscriptionMatch,
    /// When its first notice comes due, in seconds since 1970, and its id.
    pub position: (u64, SubscriptionId),
}
