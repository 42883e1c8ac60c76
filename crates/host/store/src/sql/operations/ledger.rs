//! Ledger entries and the balances that are folded from them.

use minca_hosting::billing::{Entry, LedgerState, Posting, Terms};
use minca_hosting::subscription::SubscriptionId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{reviews, subscriptions};
use crate::error::{StoreFuture, StoreResult, corrupt};
use crate::middleware::Operation;
use crate::model::Milestone;
use crate::sql::Store;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;

/// The no-op update locks an existing row and makes `RETURNING` yield it.
const LOCK_BALANCE: &str = "INSERT INTO balances (id, state) VALUES ($1, $2)
    ON CONFLICT (id) DO UPDATE SET state = balances.state RETURNING state";

const INSERT_ENTRY: &str = "INSERT INTO ledger_entries (id, key, entry, is_backed_up)
    VALUES ($1, $2, $3, $4) ON CONFLICT (id, key) DO NOTHING";

pub(crate) const HAS_KEY: &str =
    "SELECT EXISTS (SELECT 1 FROM ledger_entries WHERE id = $1 AND key = $2)";

pub(crate) const ENTRIES: &str = "SELECT entry FROM ledger_entries WHERE id = $1";

pub(crate) const LEDGERS_TO_BACK_UP: &str = "SELECT DISTINCT id
    FROM ledger_entries /*sqlite INDEXED BY ledger_entries_to_back_up*/
    WHERE NOT is_backed_up AND id > $1 ORDER BY id LIMIT $2";

pub(crate) const ENTRIES_TO_BACK_UP: &str = "SELECT entry
    FROM ledger_entries /*sqlite INDEXED BY ledger_entries_to_back_up*/
    WHERE NOT is_backed_up AND id = $1";

/// Append-only ledgers (08 §18). Every write also updates the subscription's
/// [`ledger`](minca_hosting::subscription::Subscription::ledger) state.
impl Store {
    /// Atomically appends `terms`, if they change the charge, and the postings whose keys are new.
    /// Returns the new entries. `now` is in seconds since 1970.
    ///
    /// A new posting also creates the subscription or raises its revision, so that a concurrent
    /// sweep cannot delete it.
    pub fn append_to_ledger<'a>(
        &'a self,
        id: &'a SubscriptionId,
        terms: Terms,
        postings: &'a [Posting],
        now: u64,
    ) -> StoreFuture<'a, Vec<Entry>> {
        let op = Operation::new("append_to_ledger", "subscriptions");
        self.run(op, async move {
            let mut tx = self.begin_hosting().await?;
            let mut state = lock_balance(&mut tx, id).await?;
            let mut new: Vec<Posting> = Vec::new();
            for posting in postings {
                let is_stored: bool = tx.fetch_one(HAS_KEY, &[id, &posting.key]).await?;
                if !is_stored && new.iter().all(|other| other.key != posting.key) {
                    new.push(posting.clone());
                }
            }
            if !new.is_empty() {
                subscriptions::create_or_revise(&mut tx, id, now).await?;
            }
            let entries = state.append(terms, new, now);
            insert_entries(&mut tx, id, &entries, false).await?;
            save_and_commit(tx, id, &state).await?;
            Ok(entries)
        })
    }

    /// Atomically inserts the entries whose keys are new, at their own times, and folds the whole
    /// ledger again. Returns the number inserted. `is_backed_up` is whether the bucket has them.
    pub fn merge_into_ledger<'a>(
        &'a self,
        id: &'a SubscriptionId,
        entries: &'a [Entry],
        is_backed_up: bool,
    ) -> StoreFuture<'a, u64> {
        let op = Operation::new("merge_into_ledger", "subscriptions");
        self.run(op, async move {
            let mut tx = self.begin_hosting().await?;
            lock_balance(&mut tx, id).await?;
            let inserted = insert_entries(&mut tx, id, entries, is_backed_up).await?;
            let state = LedgerState::fold(tx.fetch_all(ENTRIES, &[id]).await?);
            save_and_commit(tx, id, &state).await?;
            Ok(inserted)
        })
    }

    /// Whether a ledger has the keys of all `postings`.
    pub fn has_postings<'a>(
        &'a self,
        id: &'a SubscriptionId,
        postings: &'a [Posting],
    ) -> StoreFuture<'a, bool> {
        let op = Operation::new("has_postings", "subscriptions");
        self.run(op, async move {
            for posting in postings {
                if !self.read_one::<bool>(HAS_KEY, &[id, &posting.key]).await? {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// All entries of a ledger, in no order.
    pub fn ledger_entries<'a>(&'a self, id: &'a SubscriptionId) -> StoreFuture<'a, Vec<Entry>> {
        let op = Operation::new("ledger_entries", "subscriptions");
        self.run(op, async move { self.read_all(ENTRIES, &[id]).await })
    }

    /// The stored fold of a ledger, which is the default if it has no entries.
    pub fn ledger_state<'a>(&'a self, id: &'a SubscriptionId) -> StoreFuture<'a, LedgerState> {
        let op = Operation::new("ledger_state", "subscriptions");
        self.run(op, async move {
            let sql = "SELECT state FROM balances WHERE id = $1";
            let state = self.read_optional(sql, &[id]).await?;
            Ok(state.unwrap_or_default())
        })
    }

    /// At most `limit` ledgers after `after`, ordered by id. Includes those of swept subscriptions.
    pub fn ledger_ids<'a>(
        &'a self,
        after: Option<&'a SubscriptionId>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<SubscriptionId>> {
        let op = Operation::new("ledger_ids", "subscriptions");
        self.run(op, async move {
            let after = after.map(ToString::to_string).unwrap_or_default();
            let sql = "SELECT id FROM balances WHERE id > $1 ORDER BY id LIMIT $2";
            self.read_all(sql, &[&after, &limit]).await
        })
    }

    /// At most `limit` ledgers with entries that are not backed up, after `after`, ordered by id.
    pub fn ledgers_to_back_up<'a>(
        &'a self,
        after: Option<&'a SubscriptionId>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<SubscriptionId>> {
        let op = Operation::new("ledgers_to_back_up", "subscriptions");
        self.run(op, async move {
            let after = after.map(ToString::to_string).unwrap_or_default();
            self.read_all(LEDGERS_TO_BACK_UP, &[&after, &limit]).await
        })
    }

    /// The entries of a ledger that are not backed up, in no order.
    pub fn ledger_entries_to_back_up<'a>(
        &'a self,
        id: &'a SubscriptionId,
    ) -> StoreFuture<'a, Vec<Entry>> {
        let op = Operation::new("ledger_entries_to_back_up", "subscriptions");
        self.run(
            op,
            async move { self.read_all(ENTRIES_TO_BACK_UP, &[id]).await },
        )
    }

    /// Records that the bucket has an entry.
    pub fn mark_ledger_entry_backed_up<'a>(
        &'a self,
        id: &'a SubscriptionId,
        key: &'a str,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("mark_ledger_entry_backed_up", "subscriptions");
        self.run(op, async move {
            let sql = "UPDATE ledger_entries SET is_backed_up = true WHERE id = $1 AND key = $2";
            self.write(sql, &[id, &key]).await.map(drop)
        })
    }

    /// The time of a milestone, in seconds since 1970. `None` if it was never reached.
    pub fn milestone(&self, milestone: Milestone) -> StoreFuture<'_, Option<u64>> {
        let op = Operation::new("milestone", "subscriptions");
        self.run(op, async move {
            let sql = "SELECT CAST(value AS bigint) FROM host_properties WHERE name = $1";
            self.read_optional(sql, &[&milestone.name()]).await
        })
    }

    /// Replaces the time of a milestone, even with an earlier one.
    pub fn set_milestone(&self, milestone: Milestone, now: u64) -> StoreFuture<'_, ()> {
        let op = Operation::new("set_milestone", "subscriptions");
        self.run(op, async move {
            let sql = "INSERT INTO host_properties (name, value) VALUES ($1, $2)
                ON CONFLICT (name) DO UPDATE SET value = excluded.value";
            let mut tx = self.begin_hosting().await?;
            tx.execute(sql, &[&milestone.name(), &now.to_string()])
                .await?;
            tx.commit().await
        })
    }
}

async fn lock_balance(tx: &mut Transaction<'_>, id: &SubscriptionId) -> StoreResult<LedgerState> {
    let empty = encode(&LedgerState::default())?;
    tx.fetch_one(LOCK_BALANCE, &[id, &empty]).await
}

/// Returns the number of entries that were new.
async fn insert_entries(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    entries: &[Entry],
    is_backed_up: bool,
) -> StoreResult<u64> {
    let mut inserted = 0;
    for entry in entries {
        let params: Params = &[id, &entry.key, &encode(entry)?, &is_backed_up];
        inserted += tx.execute(INSERT_ENTRY, params).await?;
    }
    Ok(inserted)
}

async fn save_and_commit(
    mut tx: Transaction<'_>,
    id: &SubscriptionId,
    state: &LedgerState,
) -> StoreResult<()> {
    let sql = "UPDATE balances SET state = $2 WHERE id = $1";
    tx.execute(sql, &[id, &encode(state)?]).await?;
    let balance = state.balance();
    let sql = "UPDATE subscriptions SET depleted_at = $2, lapses_at = $3 WHERE id = $1";
    let params: Params = &[id, &balance.depleted_at(), &balance.lapses_at()];
    tx.execute(sql, params).await?;
    reviews::request(&mut tx, Some(id), None).await?;
    tx.commit().await
}

fn encode(value: &impl Serialize) -> StoreResult<Vec<u8>> {
    serde_json::to_vec(value).map_err(|_| corrupt("a ledger cannot be serialized as JSON"))
}

pub(super) fn decode<T: DeserializeOwned>(json: &[u8]) -> StoreResult<T> {
    serde_json::from_slice(json).map_err(|_| corrupt("a ledger entry or balance is malformed"))
}

impl FromRow for Entry {
    fn from_row(row: Row) -> StoreResult<Entry> {
        decode(row.get(0)?)
    }
}

impl FromRow for LedgerState {
    fn from_row(row: Row) -> StoreResult<LedgerState> {
        decode(row.get(0)?)
    }
}
