//! The listing of all ledgers' entries.

use billing::ledger::{Entry, LedgerState};
use minca_hosting::subscription::SubscriptionId;

/// An entry of any ledger.
#[derive(Clone, Debug)]
pub struct ListedEntry {
    /// The ledger's subscription, which need not exist.
    pub subscription: SubscriptionId,
    /// The entry.
    pub entry: Entry,
    /// Its place in the listing.
    pub position: LedgerPosition,
}

/// A ledger in the list of all ledgers.
#[derive(Clone, Debug)]
pub struct ListedBalance {
    /// The ledger's subscription, which need not exist.
    pub subscription: SubscriptionId,
    /// The ledger's state if that subscription does not exist, and otherwise `None`.
    pub left_over: Option<LedgerState>,
}

/// A place in the listing. The default precedes all entries.
#[derive(Clone, Debug, Default)]
pub struct LedgerPosition {
    pub(crate) id: String,
    pub(crate) name: String,
}
