//! The addresses that receive reminders.

use std::collections::HashMap;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::subscription_row::select_subscriptions;
use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{
    BackupState, Enrollment, ListedRecipient, RecipientLimits, RecipientRow, RecordKey,
    SubscriptionMatch,
};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::records;
use crate::sql::param::{Params, ToParam, id_cursor};
use crate::sql::row::impl_from_row;
use crate::sql::transaction::Transaction;

/// Selects the columns that [`RecipientRow::from_row`] decodes.
macro_rules! select_recipients {
    (where $filter:literal) => {
        concat!(
            "SELECT id, unsubscribe_key, subscription, source, revision, sealed, address_key
            FROM recipients WHERE ",
            $filter
        )
    };
}

pub(crate) const BY_SUBSCRIPTION: &str = select_recipients!(where "subscription = $1");

pub(crate) const PAGE: &str = select_recipients!(where "id > $1 ORDER BY id LIMIT $2");

/// Selects the subscriptions of the reminder recipients whose ids are above `$1` and at most `$2`.
pub(crate) const SUBSCRIPTIONS: &str = select_subscriptions!(where
    "id IN (SELECT subscription FROM recipients WHERE recipients.id > $1 AND recipients.id <= $2)"
);

/// Serializes additions to the recipients of the subscription `$1`. Postgres uses an advisory lock,
/// because the subscription may have no row to lock.
const LOCK_LIST: Sql = Sql::PerDatabase {
    postgres: "SELECT pg_advisory_xact_lock(hashtextextended($1, 0))",
    sqlite: "SELECT $1",
};

const UPSERT: &str = "INSERT INTO recipients
        (id, unsubscribe_key, subscription, source, revision, sealed, address_key)
    VALUES ($1, $2, $3, $4, $5, $6, $7)
    ON CONFLICT (id) DO UPDATE
    SET unsubscribe_key = $2, subscription = $3, source = $4, revision = $5, sealed = $6,
        address_key = $7
    WHERE recipients.revision <= $5";

/// The revision in the tombstone of every removed recipient. A backup is restored only if its
/// revision exceeds the tombstone's, and no revision exceeds this one. So not even a database
/// rollback can revive an unsubscribed address. The address can still be added again, because it
/// then gets a new recipient id.
const FINAL_REVISION: u64 = i64::MAX.unsigned_abs();

/// Reserves the right to mail the recipient `$1` for `$3` seconds, if the recipient is still at the
/// revision `$2`. Changes no row while an earlier reservation lasts. A reservation that expires
/// over a day from now was made under a wrong clock, and is ignored.
const CLAIM: &str = "UPDATE recipients SET claimed_until = extract(epoch FROM now())::bigint + $3
    WHERE id = $1 AND revision = $2
        AND claimed_until - extract(epoch FROM now())::bigint NOT BETWEEN 1 AND 86400";

const UPDATE: &str = "UPDATE recipients
    SET sealed = $3, revision = revision + 1, claimed_until = 0
    WHERE id = $1 AND revision = $2";

/// Deletes the recipients whose id or unsubscribe key is `$1`. The statement uses `UNION ALL`
/// because `OR` would need a bitmap scan, which the store's Postgres sessions disable.
pub(crate) const REMOVE: &str = "DELETE FROM recipients
    WHERE id IN (SELECT id FROM recipients WHERE id = $1
            UNION ALL SELECT id FROM recipients WHERE unsubscribe_key = $1)
    RETURNING id";

/// The recipients of reminders (08 §20). These writes are not fenced by the leader's term, because
/// a former leader must still record a mail that it has sent. They check the recipient's revision
/// instead, and a sender first reserves (claims) the recipient for a limited time.
impl Store {
    /// Atomically adds a recipient, unless its address is already listed or a limit is reached.
    #[operation("subscriptions")]
    pub async fn add_recipient(
        &self,
        row: &RecipientRow,
        limits: RecipientLimits,
    ) -> StoreResult<Enrollment> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        tx.execute(LOCK_LIST, &[&row.subscription]).await?;
        let list: Vec<_> = tx.fetch_all(BY_SUBSCRIPTION, &[&row.subscription]).await?;
        if let Some(outcome) = find_conflict(row, &list, limits) {
            tx.roll_back().await?;
            return Ok(outcome);
        }
        Ok(
            if upsert_and_commit(tx, row, BackupState::NeedsBackup).await? {
                Enrollment::Listed(row.id)
            } else {
                Enrollment::Removed
            },
        )
    }

    /// Stores a reminder recipient from a backup, unless the recipient was removed or its row has a
    /// later revision. `backup` says whether the bucket already has the recipient in Holdfast's own
    /// format. If not, a backup is queued.
    #[operation("subscriptions")]
    pub async fn restore_recipient(
        &self,
        row: &RecipientRow,
        backup: BackupState,
    ) -> StoreResult<()> {
        let tx = self.begin(TransactionKind::Plain).await?;
        upsert_and_commit(tx, row, backup).await.map(drop)
    }

    /// Returns the recipient with this id, or `None` if there is none.
    #[operation("subscriptions")]
    pub async fn recipient(&self, id: &ContentId) -> StoreResult<Option<RecipientRow>> {
        let sql = select_recipients!(where "id = $1");
        self.read_optional(sql, &[id]).await
    }

    /// Returns a recipient that has the unsubscribe key `key`. All such have the same address.
    #[operation("subscriptions")]
    pub async fn recipient_to_unsubscribe(
        &self,
        key: &ContentId,
    ) -> StoreResult<Option<RecipientRow>> {
        let sql = select_recipients!(where "unsubscribe_key = $1 LIMIT 1");
        self.read_optional(sql, &[key]).await
    }

    /// Returns the recipients of one subscription.
    #[operation("subscriptions")]
    pub async fn recipients_of(&self, id: &SubscriptionId) -> StoreResult<Vec<RecipientRow>> {
        self.read_all(BY_SUBSCRIPTION, &[id]).await
    }

    /// Returns at most `limit` recipients after `after`, ordered by id.
    #[operation("subscriptions")]
    pub async fn recipients(
        &self,
        after: Option<&ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ListedRecipient>> {
        let after = id_cursor(after);
        let page: Vec<RecipientRow> = self.read_all(PAGE, &[&after, &limit]).await?;
        let Some(last) = page.last() else {
            return Ok(Vec::new());
        };
        let found: Vec<SubscriptionMatch> =
            self.read_all(SUBSCRIPTIONS, &[&after, &last.id]).await?;
        let by_id: HashMap<_, _> = found
            .iter()
            .map(|found| (found.subscription.id, found))
            .collect();
        let join = |row: RecipientRow| {
            let found = by_id.get(&row.subscription);
            ListedRecipient {
                subscription: found.map(|found| found.subscription.clone()),
                bytes: found.map_or(0, |found| found.bytes),
                row,
            }
        };
        Ok(page.into_iter().map(join).collect())
    }

    /// Reserves the right to mail a recipient for `seconds`, by the database's clock. Returns
    /// `None` if the recipient is no longer at `revision`, or if an earlier reservation has not
    /// expired.
    #[operation("subscriptions")]
    pub async fn claim_recipient(
        &self,
        id: &ContentId,
        revision: u64,
        seconds: u64,
    ) -> StoreResult<Option<RecipientClaim>> {
        let params: Params = &[id, &revision, &seconds];
        let is_claimed = self.write(CLAIM, params).await? == 1;
        Ok(is_claimed.then(|| RecipientClaim {
            store: Store {
                fence: None,
                ..self.clone()
            },
            id: *id,
            revision,
        }))
    }

    /// Replaces a recipient's encrypted data with `sealed`, increments its revision, and ends any
    /// reservation made with `claim_recipient`. Does nothing if the recipient is no longer at
    /// `revision`.
    #[operation("subscriptions")]
    pub async fn update_recipient(
        &self,
        id: &ContentId,
        revision: u64,
        sealed: &[u8],
    ) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        if tx.execute(UPDATE, &[id, &revision, &Some(sealed)]).await? > 0 {
            let key = RecordKey::recipient(id);
            records::queue_backup(&mut tx, &key, revision + 1, Some(revision)).await?;
        }
        tx.commit().await
    }

    /// Deletes the recipients whose id or unsubscribe key is `key`, and returns
    /// their ids.
    #[operation("subscriptions")]
    pub async fn remove_recipients(&self, key: &ContentId) -> StoreResult<Vec<ContentId>> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let ids: Vec<ContentId> = tx.fetch_all(REMOVE, &[key]).await?;
        for id in &ids {
            records::queue_deletion(&mut tx, &RecordKey::recipient(id), FINAL_REVISION).await?;
        }
        tx.commit().await?;
        Ok(ids)
    }
}

/// The right to mail one recipient, from [`Store::claim_recipient`].
///
/// The recipient's revision fences the claim's writes, and the leader's term does not. A leader
/// whose term ends during a delivery must still record the mail, or the next leader would send it
/// again.
pub struct RecipientClaim {
    store: Store,
    id: ContentId,
    revision: u64,
}

impl RecipientClaim {
    /// Stores the recipient's encrypted data after the mail, as [`Store::update_recipient`] does.
    pub fn record<'a>(&'a self, sealed: &'a [u8]) -> StoreFuture<'a, ()> {
        self.store.update_recipient(&self.id, self.revision, sealed)
    }

    /// Lets another process mail the recipient. Does nothing if the recipient has changed since the
    /// claim.
    pub fn release(&self) -> StoreFuture<'_, ()> {
        self.store.run(
            Operation::new("release_recipient", "subscriptions"),
            async move {
                let sql = "UPDATE recipients SET claimed_until = 0 WHERE id = $1 AND revision = $2";
                let params: Params = &[&self.id, &self.revision];
                self.store.write(sql, params).await.map(drop)
            },
        )
    }
}

/// Deletes a recipient if it exists, and keeps any backup from restoring it.
pub(in crate::sql) async fn remove(tx: &mut Transaction<'_>, id: &ContentId) -> StoreResult<()> {
    tx.execute("DELETE FROM recipients WHERE id = $1", &[id])
        .await?;
    records::queue_deletion(tx, &RecordKey::recipient(id), FINAL_REVISION).await
}

/// Writes a recipient, queues its backup if necessary, and commits. Returns false, and writes
/// nothing, if the recipient was removed.
async fn upsert_and_commit(
    mut tx: Transaction<'_>,
    row: &RecipientRow,
    backup: BackupState,
) -> StoreResult<bool> {
    let key = RecordKey::recipient(&row.id);
    let is_written = tx.execute(UPSERT, &columns(row)).await? > 0;
    // Check for a tombstone after the write, not before. If another transaction is removing this
    // recipient, the write waits for that transaction to commit, so the check then sees its
    // tombstone.
    if records::deleted_revision(&mut tx, &key).await?.is_some() {
        tx.roll_back().await?;
        return Ok(false);
    }
    if is_written && backup == BackupState::NeedsBackup {
        records::queue_backup(&mut tx, &key, row.revision, None).await?;
    }
    tx.commit().await?;
    Ok(true)
}

/// Returns the reason not to add the recipient `new` to `list`, its subscription's existing
/// recipients: the address is already listed, or a limit is reached. Returns `None` if `new` can be
/// added.
fn find_conflict(
    new: &RecipientRow,
    list: &[RecipientRow],
    limits: RecipientLimits,
) -> Option<Enrollment> {
    // A payer's address has another `address_key`, so the subscriber can still add the same one.
    let is_same = |row: &&RecipientRow| {
        row.unsubscribe_key == new.unsubscribe_key && row.address_key == new.address_key
    };
    if let Some(row) = list.iter().find(is_same) {
        return Some(Enrollment::Listed(row.id));
    }
    let from_source = list.iter().filter(|row| row.source == new.source).count();
    let is_full = list.len() as u64 >= limits.total || from_source as u64 >= limits.per_source;
    is_full.then_some(Enrollment::Full)
}

fn columns(row: &RecipientRow) -> [&dyn ToParam; 7] {
    [
        &row.id,
        &row.unsubscribe_key,
        &row.subscription,
        &row.source,
        &row.revision,
        &row.sealed,
        &row.address_key,
    ]
}

impl_from_row!(RecipientRow {
    id,
    unsubscribe_key,
    subscription,
    source,
    revision,
    sealed,
    address_key
});
