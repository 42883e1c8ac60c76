//! Ledger entries, and the balances that are computed from them.

use std::collections::BTreeMap;

use billing::ledger::{Entry, LedgerState, Posting, Terms};
use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde::Serialize;
use store_macros::operation;

use super::subscription_row::decode_ledger;
use super::{reviews, subscriptions};
use crate::error::{StoreError, StoreResult, corrupt};
use crate::model::{BackupState, LedgerPosition, ListedBalance, ListedEntry, Milestone, RecordKey};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::records;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;

/// Creates a balance's row if necessary, and returns its state. The no-op update locks an existing
/// row and makes `RETURNING` yield it.
const LOCK_BALANCE: &str = "INSERT INTO balances (id, state) VALUES ($1, $2)
    ON CONFLICT (id) DO UPDATE SET state = balances.state RETURNING state";

const INSERT_ENTRY: &str = "INSERT INTO ledger_entries (id, key, name, entry)
    VALUES ($1, $2, $3, $4) ON CONFLICT (id, key) DO NOTHING";

/// Inserts ledger entries from the bucket, and replaces the rows that differ from them.
const RESTORE_ENTRIES: Sql = Sql::PerDatabase {
    postgres: "INSERT INTO ledger_entries AS old (id, key, name, entry)
        SELECT * FROM unnest($1::text[], $2::text[], $3::text[], $4::bytea[])
        ON CONFLICT (id, key) DO UPDATE SET name = excluded.name, entry = excluded.entry
        WHERE old.name <> excluded.name OR old.entry <> excluded.entry",
    sqlite: "INSERT INTO ledger_entries AS old (id, key, name, entry) VALUES ($1, $2, $3, $4)
        ON CONFLICT (id, key) DO UPDATE SET name = excluded.name, entry = excluded.entry
        WHERE old.name <> excluded.name OR old.entry <> excluded.entry",
};

const BALANCE: &str = "SELECT state FROM balances WHERE id = $1";

pub(crate) const BALANCES: &str = "SELECT b.state, b.id
    FROM unnest($1::text[]) AS requested (name) INNER JOIN balances b ON b.id = requested.name";

const SET_DATES: &str = "UPDATE subscriptions SET depleted_at = $2, lapses_at = $3 WHERE id = $1";

const COPY_DATES: Sql = Sql::PerDatabase {
    postgres: "UPDATE subscriptions s SET depleted_at = new.depleted_at, lapses_at = new.lapses_at
        FROM unnest($1::text[], $2::bigint[], $3::bigint[]) AS new (id, depleted_at, lapses_at)
        WHERE s.id = new.id",
    sqlite: SET_DATES,
};

pub(crate) const ANY_EMPTY: &str =
    "SELECT EXISTS (SELECT 1 FROM unnest($1::text[]) AS requested (name)
    WHERE (SELECT 1 FROM ledger_entries e WHERE e.id = requested.name LIMIT 1) IS NULL)";

pub(crate) const HAS_KEY: &str =
    "SELECT EXISTS (SELECT 1 FROM ledger_entries WHERE id = $1 AND key = $2)";

pub(crate) const ENTRIES: &str = "SELECT entry FROM ledger_entries WHERE id = $1";

pub(crate) const PAGE: &str = "SELECT entry, id, name FROM ledger_entries
    WHERE (id, name) > ($1, $2) ORDER BY id, name LIMIT $3";

pub(crate) const BALANCE_PAGE: &str =
    "SELECT state, id, (SELECT 1 FROM subscriptions s WHERE s.id = b.id) IS NULL
    FROM balances b WHERE id > $1 ORDER BY id LIMIT $2";

pub(crate) const BY_NAME: &str = "SELECT entry FROM ledger_entries WHERE id = $1 AND name = $2";

/// Append-only ledgers (08 §18). Every write also updates the subscription's
/// [`ledger`](billing::subscription::Subscription::ledger) state.
impl Store {
    /// Atomically appends to a subscription's ledger: an entry for the billing `terms` if they
    /// change what the subscription is charged, and an entry for each of `postings` whose key the
    /// ledger lacks. Returns the new entries. `now` is in seconds since 1970.
    ///
    /// A new posting also creates the subscription or raises its revision. The sweep deletes a
    /// subscription only at the revision that it has read, so a concurrent sweep cannot delete a
    /// subscription that has just received a posting.
    #[operation("subscriptions")]
    pub async fn append_to_ledger(
        &self,
        id: &SubscriptionId,
        terms: Terms,
        postings: &[Posting],
        now: u64,
    ) -> StoreResult<Vec<Entry>> {
        let mut tx = self.begin_hosting().await?;
        let (state, entries) = append(&mut tx, id, Some(terms), postings, now).await?;
        save_and_commit(tx, id, &state).await?;
        Ok(entries)
    }

    /// Atomically inserts the entries whose keys are new, with their original times, and recomputes
    /// the balance from the whole ledger. Entries that are [`BackupState::BackedUp`] come from the
    /// bucket, and also replace the rows that differ from them. Returns the number of rows written.
    #[operation("subscriptions")]
    pub async fn merge_into_ledger(
        &self,
        id: &SubscriptionId,
        entries: &[Entry],
        backup: BackupState,
    ) -> StoreResult<u64> {
        let mut tx = self.begin_hosting().await?;
        lock_balance(&mut tx, id).await?;
        let inserted = insert_entries(&mut tx, id, entries, backup).await?;
        let is_backed_up = backup == BackupState::BackedUp;
        match tx.fetch_all(ENTRIES, &[id]).await {
            // An entry was just repaired from the bucket, but another entry is still damaged,
            // so the balance cannot be computed yet. Repairing the last damaged entry will
            // update the balance.
            Err(StoreError::Corrupt(_)) if is_backed_up && inserted > 0 => tx.commit().await?,
            all => save_and_commit(tx, id, &LedgerState::fold(all?)).await?,
        }
        Ok(inserted)
    }

    /// Whether the subscription's ledger already has an entry for each of `postings`. Entries are
    /// matched by key.
    #[operation("subscriptions")]
    pub async fn has_postings(
        &self,
        id: &SubscriptionId,
        postings: &[Posting],
    ) -> StoreResult<bool> {
        for posting in postings {
            if !self.read_one::<bool>(HAS_KEY, &[id, &posting.key]).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the ledger of any of the subscriptions `ids` has no entries.
    #[operation("subscriptions")]
    pub async fn is_any_ledger_empty(&self, ids: &[SubscriptionId]) -> StoreResult<bool> {
        self.read_one(ANY_EMPTY, &[&ids]).await
    }

    /// Returns all entries of a ledger, in no order.
    #[operation("subscriptions")]
    pub async fn ledger_entries(&self, id: &SubscriptionId) -> StoreResult<Vec<Entry>> {
        self.read_all(ENTRIES, &[id]).await
    }

    /// Returns at most `limit` entries of all ledgers. The entries of one ledger are adjacent, in no
    /// order. The next page begins after the last entry's `position`.
    #[operation("maintenance")]
    pub async fn all_ledger_entries(
        &self,
        after: &LedgerPosition,
        limit: usize,
    ) -> StoreResult<Vec<ListedEntry>> {
        self.read_all(PAGE, &[&after.id, &after.name, &limit]).await
    }

    /// Returns at most `limit` ledgers with ids after `after`, ordered by id.
    #[operation("maintenance")]
    pub async fn balances(
        &self,
        after: Option<SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<ListedBalance>> {
        let after = after.map(|id| id.to_string()).unwrap_or_default();
        self.read_all(BALANCE_PAGE, &[&after, &limit]).await
    }

    /// Returns the stored state that a ledger's entries add up to, or the default state if the
    /// ledger has no entries.
    #[operation("subscriptions")]
    pub async fn ledger_state(&self, id: &SubscriptionId) -> StoreResult<LedgerState> {
        let state = self.read_optional(BALANCE, &[id]).await?;
        Ok(state.unwrap_or_default())
    }

    /// Returns the entry of a subscription's ledger that is named `name`, if there is one. An
    /// entry's name is the content id computed from its key.
    #[operation("subscriptions")]
    pub async fn ledger_entry(
        &self,
        id: &SubscriptionId,
        name: &ContentId,
    ) -> StoreResult<Option<Entry>> {
        self.read_optional(BY_NAME, &[id, &name.to_string()]).await
    }

    /// Returns the time that a recurring job has recorded as its progress under `milestone`, in
    /// seconds since 1970. Returns `None` if the job has recorded none.
    #[operation("maintenance")]
    pub async fn milestone(&self, milestone: Milestone) -> StoreResult<Option<u64>> {
        let sql = "SELECT CAST(value AS bigint) FROM host_properties WHERE name = $1";
        self.read_optional(sql, &[&milestone.name()]).await
    }

    /// Records `now` (seconds since 1970) as a recurring job's progress under `milestone`. The
    /// stored time is replaced even if it is later.
    #[operation("maintenance")]
    pub async fn set_milestone(&self, milestone: Milestone, now: u64) -> StoreResult<()> {
        let sql = "INSERT INTO host_properties (name, value) VALUES ($1, $2)
            ON CONFLICT (name) DO UPDATE SET value = excluded.value";
        let mut tx = self.begin_hosting().await?;
        tx.execute(sql, &[&milestone.name(), &now.to_string()])
            .await?;
        tx.commit().await
    }
}

/// Implements [`Store::append_to_ledger`] within a transaction. The caller must pass the returned
/// state to [`save_and_commit`]. If `terms` is `None`, the subscription continues to be charged as
/// before.
pub(super) async fn append(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    terms: Option<Terms>,
    postings: &[Posting],
    now: u64,
) -> StoreResult<(LedgerState, Vec<Entry>)> {
    let mut state = LedgerState::from_row(lock_balance(tx, id).await?)?;
    let mut new: Vec<Posting> = Vec::new();
    for posting in postings {
        let is_stored: bool = tx.fetch_one(HAS_KEY, &[id, &posting.key]).await?;
        if !is_stored && new.iter().all(|other| other.key != posting.key) {
            new.push(posting.clone());
        }
    }
    if !new.is_empty() {
        subscriptions::create_or_revise(tx, id, now).await?;
    }
    let entries = state.append(terms.unwrap_or(state.terms()), new, now);
    insert_entries(tx, id, &entries, BackupState::NeedsBackup).await?;
    Ok((state, entries))
}

/// Locks a balance's row, creating it if necessary. Returns the row without decoding it, so that a
/// damaged balance can be replaced.
async fn lock_balance(tx: &mut Transaction<'_>, id: &SubscriptionId) -> StoreResult<Row> {
    let empty = encode(&LedgerState::default())?;
    tx.fetch_one(LOCK_BALANCE, &[id, &empty]).await
}

/// Inserts ledger entries, and queues their backups if the bucket lacks them. Returns the number of
/// rows written.
async fn insert_entries(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    entries: &[Entry],
    backup: BackupState,
) -> StoreResult<u64> {
    if backup == BackupState::BackedUp {
        return restore_entries(tx, id, entries).await;
    }

    let mut inserted = 0;
    for entry in entries {
        let params: Params = &[id, &entry.key, &object_name(entry), &encode(entry)?];
        let written = tx.execute(INSERT_ENTRY, params).await?;
        if written > 0 {
            records::queue_backup(tx, &RecordKey::ledger_entry(id, &entry.key), 0, None).await?;
        }
        inserted += written;
    }
    Ok(inserted)
}

/// Writes entries from the bucket with one statement. Returns the number of rows written.
async fn restore_entries(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    entries: &[Entry],
) -> StoreResult<u64> {
    // A listing may repeat an object, and one statement cannot write a row twice.
    let by_key: BTreeMap<_, _> = entries.iter().map(|entry| (&entry.key, entry)).collect();
    let entries: Vec<&Entry> = by_key.into_values().collect();
    let encoded = entries.iter().map(|entry| encode(*entry));
    let encoded: Vec<_> = encoded.collect::<StoreResult<_>>()?;

    let columns: Params = &[
        &column(&entries, |_| id.to_string()),
        &column(&entries, |entry| entry.key.clone()),
        &column(&entries, |entry| object_name(entry)),
        &encoded,
    ];
    tx.execute_batch(RESTORE_ENTRIES, columns).await
}

fn object_name(entry: &Entry) -> String {
    ContentId::of(entry.key.as_bytes()).to_string()
}

pub(super) async fn save_and_commit(
    mut tx: Transaction<'_>,
    id: &SubscriptionId,
    state: &LedgerState,
) -> StoreResult<()> {
    let sql = "UPDATE balances SET state = $2 WHERE id = $1";
    tx.execute(sql, &[id, &encode(state)?]).await?;
    copy_dates(&mut tx, id, state).await?;
    reviews::request(&mut tx, Some(id), None).await?;
    tx.commit().await
}

/// Copies two dates from each subscription's balance to its new or restored row: when the balance
/// runs out, and when the subscription then lapses. Skips the subscriptions that have no balance.
pub(super) async fn restore_dates(
    tx: &mut Transaction<'_>,
    ids: &[SubscriptionId],
) -> StoreResult<()> {
    let mut balances = Vec::new();
    for row in tx.fetch_all::<Row>(BALANCES, &[&ids]).await? {
        let id: SubscriptionId = row.get(1)?;
        balances.push((id, LedgerState::from_row(row)?));
    }
    if balances.is_empty() {
        return Ok(());
    }

    let columns: Params = &[
        &column(&balances, |(id, _)| *id),
        &column(&balances, |(_, state)| state.balance().depleted_at()),
        &column(&balances, |(_, state)| state.balance().lapses_at()),
    ];
    tx.execute_batch(COPY_DATES, columns).await.map(drop)
}

impl Store {
    /// Makes the dates by which lists and totals select a subscription include those of its pool.
    /// A ledger entry resets them to the balance's, and requests the review that calls this.
    #[operation("maintenance")]
    pub async fn copy_pool_dates(&self, id: &SubscriptionId) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        let sql = "SELECT depleted_at, lapses_at FROM subscriptions WHERE id = $1 FOR UPDATE";
        let stored: Option<(u64, u64)> = tx.fetch_optional(sql, &[id]).await?;
        if let Some(found) = tx
            .fetch_optional::<Subscription>(subscriptions::BY_ID, &[id])
            .await?
        {
            let balance = found.ledger.balance();
            let mut dates = (balance.depleted_at(), balance.lapses_at());
            if let Some(pool) = found.lifecycle.pool {
                dates = (dates.0.max(pool.paid_until), dates.1.max(pool.lapses_at));
            }
            let as_stored = |at: u64| at.min(i64::MAX.cast_unsigned());
            if stored != Some((as_stored(dates.0), as_stored(dates.1))) {
                tx.execute(SET_DATES, &[id, &dates.0, &dates.1]).await?;
            }
        }
        tx.commit().await
    }
}

async fn copy_dates(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    state: &LedgerState,
) -> StoreResult<()> {
    let balance = state.balance();
    let params: Params = &[id, &balance.depleted_at(), &balance.lapses_at()];
    tx.execute(SET_DATES, params).await.map(drop)
}

fn encode(value: &impl Serialize) -> StoreResult<Vec<u8>> {
    serde_json::to_vec(value).map_err(|_| corrupt("a ledger cannot be serialized as JSON"))
}

impl FromRow for Entry {
    fn from_row(row: Row) -> StoreResult<Entry> {
        decode_ledger(row.get(0)?)
    }
}

impl FromRow for ListedEntry {
    fn from_row(row: Row) -> StoreResult<ListedEntry> {
        Ok(ListedEntry {
            subscription: row.get(1)?,
            position: LedgerPosition {
                id: row.get(1)?,
                name: row.get(2)?,
            },
            entry: Entry::from_row(row)?,
        })
    }
}

impl FromRow for ListedBalance {
    fn from_row(row: Row) -> StoreResult<ListedBalance> {
        let is_left_over: bool = row.get(2)?;
        Ok(ListedBalance {
            subscription: row.get(1)?,
            left_over: is_left_over
                .then(|| LedgerState::from_row(row))
                .transpose()?,
        })
    }
}

impl FromRow for LedgerState {
    fn from_row(row: Row) -> StoreResult<LedgerState> {
        decode_ledger(row.get(0)?)
    }
}
