//! The operator's search for subscriptions.

use minca_hosting::subscription::{State, Subscription, SubscriptionId};

/// The criteria of a search, and the position of a page in its results.
#[derive(Clone, Copy, Debug, Default)]
pub struct SubscriptionSearch<'a> {
    /// A whole DID matches that subscription, or those of that account. A whole space id matches
    /// the subscriptions that reference the space. Other text matches the start of an id, with or
    /// without `did:key:` or `space:`.
    pub text: &'a str,
    /// The state that a subscription must be in. `None` matches every state.
    pub state: Option<State>,
    /// The last id of the previous page.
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
