//! The ledgers behind prepaid balances.

use async_trait::async_trait;
use minca_hosting::billing::{Entry, LedgerState, Posting, Terms};
use minca_hosting::subscription::SubscriptionId;

use crate::error::StoreResult;

/// Append-only ledgers (08 §18). Every write also updates the subscription's
/// [`ledger`](minca_hosting::subscription::Subscription::ledger) state.
#[async_trait]
pub trait LedgerStore: Send + Sync {
    /// Atomically appends `terms`, if they change the charge, and the postings whose keys are new.
    /// Returns the new entries. `now` is in seconds since 1970.
    ///
    /// A new posting also creates the subscription or raises its revision, so that a concurrent
    /// sweep cannot delete it.
    async fn append_to_ledger(
        &self,
        id: &SubscriptionId,
        terms: Terms,
        postings: &[Posting],
        now: u64,
    ) -> StoreResult<Vec<Entry>>;

    /// Atomically inserts the entries whose keys are new, at their own times, and folds the whole
    /// ledger again. Returns the number inserted. `is_backed_up` is whether the bucket has them.
    async fn merge_into_ledger(
        &self,
        id: &SubscriptionId,
        entries: &[Entry],
        is_backed_up: bool,
    ) -> StoreResult<u64>;

    /// All entries of a ledger, in no order.
    async fn ledger_entries(&self, id: &SubscriptionId) -> StoreResult<Vec<Entry>>;

    /// The stored fold of a ledger, which is the default if it has no entries.
    async fn ledger_state(&self, id: &SubscriptionId) -> StoreResult<LedgerState>;

    /// At most `limit` ledgers after `after`, ordered by id. Includes those of swept subscriptions.
    async fn ledger_ids(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<SubscriptionId>>;

    /// At most `limit` ledgers with entries that are not backed up, after `after`, ordered by id.
    async fn ledgers_to_back_up(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<SubscriptionId>>;

    /// The entries of a ledger that are not backed up, in no order.
    async fn ledger_entries_to_back_up(&self, id: &SubscriptionId) -> StoreResult<Vec<Entry>>;

    /// Records that the bucket has an entry.
    async fn mark_ledger_entry_backed_up(&self, id: &SubscriptionId, key: &str) -> StoreResult<()>;

    /// The last billing heartbeat, in seconds since 1970.
    async fn billing_heartbeat(&self) -> StoreResult<Option<u64>>;

    /// Replaces the billing heartbeat, even with an earlier time.
    async fn set_billing_heartbeat(&self, now: u64) -> StoreResult<()>;
}
