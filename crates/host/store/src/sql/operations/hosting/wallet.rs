//! The invoices, transfers and scan checkpoints of wallet payments.

use billing::wallet::TokenTransfer;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::{Hash, Receiver};
use minca_record::content_id::ContentId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store_macros::operation;

use crate::error::{StoreResult, corrupt};
use crate::model::{
    BackupState, ChainRead, CloseInvoice, RecordKey, Rescan, ScanCursor, ScanFailure,
    WalletCategory, WalletContent, WalletRecord,
};
use crate::sql::Store;
use crate::sql::operations::backup::records;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;

const INSERT: &str = "INSERT INTO wallet_records
    (id, revision, content, category, receiver, amount, subscription, invoiced_at, transaction_hash)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9) ON CONFLICT (id) DO NOTHING";

/// Replaces a record if its revision is still `$10`.
const UPDATE: &str = "UPDATE wallet_records
    SET revision = $2, content = $3, category = $4, receiver = $5, amount = $6, subscription = $7,
        invoiced_at = $8, transaction_hash = $9
    WHERE id = $1 AND revision = $10";

const PAGE: &str = "SELECT id, revision, content FROM wallet_records
    WHERE category = $1 AND (amount, id) < ($2, $3) ORDER BY amount DESC, id DESC LIMIT $4";

const INVOICES_OF: &str = "SELECT id, revision, content FROM wallet_records
    WHERE subscription = $1 AND amount >= $2 AND invoiced_at >= $3 ORDER BY amount LIMIT $4";

const INVOICED_SUBSCRIPTIONS: &str = "SELECT DISTINCT subscription FROM wallet_records
    WHERE receiver = $1 AND invoiced_at >= $2";

/// A difference of whole cents comes first, because the other decimals of an invoice are random.
const CLOSE_INVOICES: &str = "SELECT subscription, amount, invoiced_at, (
        SELECT true FROM wallet_records paid
        WHERE paid.subscription = i.subscription AND paid.amount = i.amount AND paid.invoiced_at IS NULL LIMIT 1
    ) IS NOT NULL AS is_paid
    FROM wallet_records i
    WHERE receiver = $1 AND invoiced_at <= $2 AND amount >= $3 AND amount <= $4
    ORDER BY (amount - $5) % 10000 <> 0, is_paid, abs(amount - $5), invoiced_at DESC LIMIT $6";

const OLDEST_INVOICES: &str = "SELECT id, invoiced_at FROM wallet_records
    WHERE receiver = $1 AND invoiced_at < $2 ORDER BY invoiced_at LIMIT $3";

/// Wallet payments (08 §18). Times are in seconds since 1970.
impl Store {
    /// Inserts the first of `candidates` whose key has no record, and queues its backup. Returns
    /// the new record, or `None` if all keys are taken.
    #[operation("subscriptions")]
    pub async fn insert_wallet_record(
        &self,
        candidates: &[WalletContent],
    ) -> StoreResult<Option<WalletRecord>> {
        let mut tx = self.begin_hosting().await?;
        for &content in candidates {
            let key = RecordKey::wallet(&content.key().id());
            let deleted = records::deleted_revision(&mut tx, &key).await?;
            let revision = deleted.map_or(0, |revision| revision + 1);
            let record = WalletRecord { revision, content };
            if write(&mut tx, &record, None, BackupState::NeedsBackup).await? {
                tx.commit().await?;
                return Ok(Some(record));
            }
        }
        tx.roll_back().await?;
        Ok(None)
    }

    /// Stores `record` if the row has the revision `replaces`. If `replaces` is `None`, there must
    /// be no row. Returns whether the record was stored.
    #[operation("subscriptions")]
    pub async fn write_wallet_record(
        &self,
        record: &WalletRecord,
        replaces: Option<u64>,
        backup: BackupState,
    ) -> StoreResult<bool> {
        let mut tx = self.begin_hosting().await?;
        let is_written = write(&mut tx, record, replaces, backup).await?;
        tx.commit().await?;
        Ok(is_written)
    }

    /// Returns the record with this [id](crate::WalletKey::id), or `None` if there is none.
    #[operation("subscriptions")]
    pub async fn wallet_record(&self, id: &ContentId) -> StoreResult<Option<WalletRecord>> {
        let sql = "SELECT id, revision, content FROM wallet_records WHERE id = $1";
        self.read_optional(sql, &[id]).await
    }

    /// Returns a record's revision, even if its content is damaged.
    #[operation("subscriptions")]
    pub async fn wallet_record_revision(&self, id: &ContentId) -> StoreResult<Option<u64>> {
        let sql = "SELECT revision FROM wallet_records WHERE id = $1";
        self.read_optional(sql, &[id]).await
    }

    /// Returns at most `limit` records of `category` that follow `after`, from the largest amount
    /// to the smallest. In this order, tiny transfers cannot hide a payment.
    #[operation("subscriptions")]
    pub async fn wallet_records(
        &self,
        category: WalletCategory,
        after: Option<&WalletRecord>,
        limit: usize,
    ) -> StoreResult<Vec<WalletRecord>> {
        let amount = after.map_or(i64::MAX, |record| record.content.amount().micros());
        let id = after.map_or([0xff; 32], |record| *record.content.key().id().digest());
        self.read_all(PAGE, &[&category.name(), &amount, &id, &limit])
            .await
    }

    /// Counts the unmatched transfers of at least `minimum`.
    #[operation("subscriptions")]
    pub async fn count_unmatched_transfers(&self, minimum: Money) -> StoreResult<u64> {
        let sql = "SELECT count(*) FROM wallet_records WHERE category = $1 AND amount >= $2";
        self.read_one(sql, &[&WalletCategory::Unmatched.name(), &minimum.micros()])
            .await
    }

    /// Returns the recorded transfers of one transaction, in no order.
    #[operation("subscriptions")]
    pub async fn transfers_in(&self, transaction: &Hash) -> StoreResult<Vec<WalletRecord>> {
        let sql = "SELECT id, revision, content FROM wallet_records WHERE transaction_hash = $1";
        self.read_all(sql, &[&transaction.0]).await
    }

    /// Returns at most `limit` of a subscription's intact invoices that were created at or after
    /// `since`, from the amount `minimum` upwards.
    #[operation("subscriptions")]
    pub async fn invoices_of(
        &self,
        id: &SubscriptionId,
        minimum: Money,
        since: u64,
        limit: usize,
    ) -> StoreResult<Vec<WalletRecord>> {
        self.read_intact(INVOICES_OF, &[id, &minimum.micros(), &since, &limit])
            .await
    }

    /// Returns the payees of the invoices for `receiver` that were created at or after `since`.
    #[operation("subscriptions")]
    pub async fn invoiced_subscriptions(
        &self,
        receiver: &Receiver,
        since: u64,
    ) -> StoreResult<Vec<SubscriptionId>> {
        self.read_all(INVOICED_SUBSCRIPTIONS, &[&receiver.to_string(), &since])
            .await
    }

    /// Returns at most `limit` invoices that precede `transfer` and have from half to twice its
    /// amount, the likeliest first. The transfer may be their payment, which arrived late, rounded
    /// or without an exchange's fee. A stranger may have obtained a later invoice after seeing the
    /// transfer.
    #[operation("subscriptions")]
    pub async fn close_invoices(
        &self,
        transfer: &TokenTransfer,
        limit: usize,
    ) -> StoreResult<Vec<CloseInvoice>> {
        let amount = transfer.amount.micros();
        let params: Params = &[
            &transfer.receiver.to_string(),
            &transfer.block_time,
            &(amount / 2),
            &amount.saturating_mul(2),
            &amount,
            &limit,
        ];
        self.read_all(CLOSE_INVOICES, params).await
    }

    /// Returns when the oldest stored invoice for `receiver` was created, or `None` if it has no
    /// invoice.
    #[operation("subscriptions")]
    pub async fn oldest_invoice_time(&self, receiver: &Receiver) -> StoreResult<Option<u64>> {
        let params: Params = &[&receiver.to_string(), &i64::MAX, &1_usize];
        let oldest: Option<(ContentId, u64)> = self.read_optional(OLDEST_INVOICES, params).await?;
        Ok(oldest.map(|(_, time)| time))
    }

    /// Deletes up to `limit` invoices for `receiver` that were created before `before`, which frees
    /// their amounts. Queues the deletion of their backups.
    #[operation("subscriptions")]
    pub async fn delete_invoices(
        &self,
        receiver: &Receiver,
        before: u64,
        limit: usize,
    ) -> StoreResult<()> {
        let params: Params = &[&receiver.to_string(), &before, &limit];
        let ids: Vec<ContentId> = self.read_all(OLDEST_INVOICES, params).await?;
        if ids.is_empty() {
            return Ok(());
        }
        let mut tx = self.begin_hosting().await?;
        for id in &ids {
            let sql =
                "DELETE FROM wallet_records WHERE id = $1 AND invoiced_at < $2 RETURNING revision";
            if let Some(revision) = tx.fetch_optional(sql, &[id, &before]).await? {
                records::queue_deletion(&mut tx, &RecordKey::wallet(id), revision).await?;
            }
        }
        tx.commit().await
    }

    /// Whether the leader's last check found that its node has another chain or token than
    /// `receiver`.
    pub async fn is_receiver_refuted(&self, receiver: &Receiver) -> StoreResult<bool> {
        Ok(self
            .host_property(&refuted_property(receiver))
            .await?
            .is_some())
    }

    /// Sets the result of [`Store::is_receiver_refuted`].
    pub async fn set_receiver_refuted(
        &self,
        receiver: &Receiver,
        is_refuted: bool,
    ) -> StoreResult<()> {
        self.set_host_property(&refuted_property(receiver), is_refuted.then_some("true"))
            .await
    }

    /// Returns the cursor of `read` for `receiver`, or `None` if there is no readable one.
    pub async fn scan_cursor(
        &self,
        receiver: &Receiver,
        read: ChainRead,
    ) -> StoreResult<Option<ScanCursor>> {
        self.json_property(&cursor_property(receiver, read)).await
    }

    /// Sets the result of [`Store::scan_cursor`].
    pub async fn set_scan_cursor(
        &self,
        receiver: &Receiver,
        read: ChainRead,
        cursor: &ScanCursor,
    ) -> StoreResult<()> {
        self.set_json_property(&cursor_property(receiver, read), Some(cursor))
            .await
    }

    /// Returns the latest rescan of `receiver`, even if it has finished.
    pub async fn rescan(&self, receiver: &Receiver) -> StoreResult<Option<Rescan>> {
        self.json_property(&rescan_property(receiver)).await
    }

    /// Sets the result of [`Store::rescan`].
    pub async fn set_rescan(&self, receiver: &Receiver, rescan: &Rescan) -> StoreResult<()> {
        self.set_json_property(&rescan_property(receiver), Some(rescan))
            .await
    }

    /// Returns why `read` makes no progress, or `None` if it works.
    pub async fn scan_failure(&self, read: ChainRead) -> StoreResult<Option<ScanFailure>> {
        self.json_property(failure_property(read)).await
    }

    /// Sets the result of [`Store::scan_failure`]. Writes nothing if that does not change.
    pub async fn set_scan_failure(
        &self,
        read: ChainRead,
        failure: Option<&ScanFailure>,
    ) -> StoreResult<()> {
        if self.scan_failure(read).await?.as_ref() == failure {
            return Ok(());
        }
        self.set_json_property(failure_property(read), failure)
            .await
    }

    async fn json_property<T: DeserializeOwned>(&self, name: &str) -> StoreResult<Option<T>> {
        let text = self.host_property(name).await?;
        Ok(text.and_then(|text| serde_json::from_str(&text).ok()))
    }

    async fn set_json_property<T: Serialize + Sync>(
        &self,
        name: &str,
        value: Option<&T>,
    ) -> StoreResult<()> {
        let text = value.map(serde_json::to_string).transpose();
        let text = text.map_err(|_| corrupt("the state of a scan is not JSON"))?;
        self.set_host_property(name, text.as_deref()).await
    }
}

/// Implements [`Store::write_wallet_record`] within a transaction.
async fn write(
    tx: &mut Transaction<'_>,
    record: &WalletRecord,
    replaces: Option<u64>,
    backup: BackupState,
) -> StoreResult<bool> {
    let content = &record.content;
    let id = content.key().id();
    let json = serde_json::to_vec(content).map_err(|_| corrupt("a wallet record is not JSON"))?;
    let params: Params = &[
        &id,
        &record.revision,
        &json,
        &content.category().name(),
        &content.receiver().to_string(),
        &content.amount().micros(),
        &content.payee().map(|payee| payee.subscription),
        &content.as_invoice().map(|invoice| invoice.created_at),
        &content
            .as_transfer()
            .map(|(transfer, _)| transfer.transaction.0),
        &replaces,
    ];
    let sql = if replaces.is_some() { UPDATE } else { INSERT };
    let is_written = tx.execute(sql, params).await? > 0;
    if is_written && backup == BackupState::NeedsBackup {
        records::queue_backup(tx, &RecordKey::wallet(&id), record.revision, replaces).await?;
    }
    Ok(is_written)
}

fn refuted_property(receiver: &Receiver) -> String {
    format!("refuted_receiver {receiver}")
}

fn cursor_property(receiver: &Receiver, read: ChainRead) -> String {
    match read {
        ChainRead::First => format!("scan_cursor {receiver}"),
        ChainRead::Second => format!("second_read_cursor {receiver}"),
    }
}

fn rescan_property(receiver: &Receiver) -> String {
    format!("rescan {receiver}")
}

fn failure_property(read: ChainRead) -> &'static str {
    match read {
        ChainRead::First => "scan_failure",
        ChainRead::Second => "second_read_failure",
    }
}

impl FromRow for WalletRecord {
    fn from_row(row: Row) -> StoreResult<WalletRecord> {
        let id: ContentId = row.get(0)?;
        let content = serde_json::from_slice::<WalletContent>(row.get(2)?).ok();
        let content = content.filter(|content| content.key().id() == id);
        Ok(WalletRecord {
            revision: row.get(1)?,
            content: content.ok_or_else(|| corrupt("a wallet record is damaged"))?,
        })
    }
}

impl FromRow for CloseInvoice {
    fn from_row(row: Row) -> StoreResult<CloseInvoice> {
        Ok(CloseInvoice {
            subscription: row.get(0)?,
            amount: row.get(1)?,
            created_at: row.get(2)?,
            is_paid: row.get(3)?,
        })
    }
}
