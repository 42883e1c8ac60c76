//! Reads and writes wallet records in a way that survives the loss or the rollback of the database.

use store::{BackupState, RecordKey, Store, WalletContent, WalletKey, WalletRecord};

use super::WalletError;
use crate::billing::{RecordBackups, SubscriptionService};

/// The wallet records. Each write waits for the backup, and returns the stored record. Callers must
/// use that record, because another process or the bucket may have had a newer one.
pub(super) struct DurableRecords<'a> {
    store: &'a Store,
    backups: RecordBackups<'a>,
}

impl DurableRecords<'_> {
    pub(super) fn new(service: &SubscriptionService) -> DurableRecords<'_> {
        DurableRecords {
            store: &service.store,
            backups: service.backups(),
        }
    }

    /// Returns the later of a record's row and its backup. A restored database may be older than
    /// the bucket.
    pub(super) async fn latest(&self, key: WalletKey) -> Result<Option<WalletRecord>, WalletError> {
        let id = key.id();
        self.backups.merge_wallet_record(&id).await?;
        Ok(self.store.wallet_record(&id).await?)
    }

    /// Creates a record unless its key has one.
    pub(super) async fn insert(&self, content: WalletContent) -> Result<WalletRecord, WalletError> {
        self.store.insert_wallet_record(&[content]).await?;
        self.back_up(content.key()).await
    }

    /// Replaces the content of `current`, unless the record has changed since it was read.
    pub(super) async fn revise(
        &self,
        current: &WalletRecord,
        content: WalletContent,
    ) -> Result<WalletRecord, WalletError> {
        let revision = current.revision + 1;
        let next = WalletRecord { revision, content };
        self.store
            .write_wallet_record(&next, Some(current.revision), BackupState::NeedsBackup)
            .await?;
        self.back_up(content.key()).await
    }

    /// Completes the pending backup of a record that exists.
    pub(super) async fn back_up(&self, key: WalletKey) -> Result<WalletRecord, WalletError> {
        let id = key.id();
        let record_key = RecordKey::wallet(&id);
        self.backups.back_up_promptly(&record_key).await?;
        self.store
            .wallet_record(&id)
            .await?
            .ok_or(WalletError::Conflict)
    }
}
