//! The invoices, transfers and scan checkpoints of wallet payments as host records.

use async_trait::async_trait;
use billing::document::BucketSecret;
use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use store::{BackupState, RecordKind, RecordRow, StoreError, WalletRecord};

use super::comparison::Comparison;
use super::history::TOO_LARGE;
use super::kind::{Kind, Row};
use super::pass::write_all;
use super::{RecordMode, Records};
use crate::error::{BackupError, BucketError};
use crate::keys::WALLET_RECORDS;

pub(super) struct WalletRecords;

#[async_trait]
impl Kind for WalletRecords {
    type Id = ContentId;
    type Value = WalletRecord;

    const KIND: RecordKind = RecordKind::Wallet;
    const PREFIX: &str = WALLET_RECORDS;

    fn parse_id(id: &str) -> Option<ContentId> {
        ContentId::parse(id).ok()
    }

    fn revision(record: &WalletRecord) -> u64 {
        record.revision
    }

    fn encode(record: &WalletRecord, _: &BucketSecret) -> Result<Vec<u8>, BucketError> {
        serde_json::to_vec(record).map_err(|_| TOO_LARGE)
    }

    fn decode(_: &ContentId, document: &[u8], _: &BucketSecret) -> Option<WalletRecord> {
        serde_json::from_slice(document).ok()
    }

    async fn load(records: &Records<'_>, id: &ContentId) -> Result<Row<WalletRecord>, StoreError> {
        match records.store.wallet_record(id).await {
            Err(StoreError::Corrupt(_)) => {
                let revision = records.store.wallet_record_revision(id).await?;
                Ok(revision.map_or(Row::Missing, Row::Damaged))
            }
            row => Ok(row?.map_or(Row::Missing, Row::Present)),
        }
    }

    fn intact_value(_: &Records<'_>, _: &ContentId, row: RecordRow) -> Option<WalletRecord> {
        match row {
            RecordRow::Wallet(value) => Some(value),
            _ => None,
        }
    }

    async fn insert(
        records: &Records<'_>,
        backups: &[(ContentId, WalletRecord)],
        _: RecordMode,
    ) -> Result<(), StoreError> {
        let store = records.store;
        let writes = backups
            .iter()
            .map(|(_, record)| store.write_wallet_record(record, None, BackupState::BackedUp));
        write_all(writes.collect()).await
    }

    async fn replace(
        records: &Records<'_>,
        _: &ContentId,
        record: WalletRecord,
        revision: u64,
    ) -> Result<(), StoreError> {
        let store = records.store;
        store
            .write_wallet_record(&record, Some(revision), BackupState::NeedsBackup)
            .await?;
        Ok(())
    }

    /// The bucket's payee of a transfer wins at any revision, because that payee may have been
    /// credited.
    async fn merge(
        _: &Records<'_>,
        row: &WalletRecord,
        backup: &WalletRecord,
    ) -> Result<Option<WalletRecord>, StoreError> {
        if backup.revision >= row.revision {
            return Ok(Some(*backup));
        }
        let assigned = backup
            .content
            .as_transfer()
            .and_then(|(_, state)| state.payee());
        let is_reassigned = assigned.is_some() && assigned != row.content.payee();
        Ok(is_reassigned.then(|| WalletRecord {
            revision: row.revision + 1,
            content: backup.content,
        }))
    }

    /// The scan rebuilds a record from the chain and the ledgers, and cannot continue until the
    /// bucket has that record.
    fn supersede_unreadable(row: &WalletRecord, revision: u64) -> Option<WalletRecord> {
        Some(WalletRecord {
            revision: revision.checked_add(1)?,
            content: row.content,
        })
    }

    /// Keeps the row, which may be a new invoice for the deleted invoice's amount. If it is the old
    /// invoice, the next scan deletes it again.
    async fn merge_tombstone(
        records: &Records<'_>,
        id: &ContentId,
        row: WalletRecord,
        revision: u64,
    ) -> Result<(), StoreError> {
        let raised = WalletRecord {
            revision: revision + 1,
            content: row.content,
        };
        Self::replace(records, id, raised, row.revision).await
    }
}

impl Records<'_> {
    /// Merges the backup of the wallet record `id` into the database. An unreadable backup changes
    /// nothing.
    ///
    /// # Errors
    /// The store or the bucket failed.
    pub fn merge_wallet_record<'a>(
        &'a self,
        id: &'a ContentId,
    ) -> BoxFuture<'a, Result<(), BackupError>> {
        Box::pin(async move {
            let comparison = Comparison::<WalletRecords>::read(self, &id.to_string()).await?;
            comparison.resolve(RecordMode::Restore).await.map(drop)
        })
    }
}
