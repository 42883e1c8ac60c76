//! Gives each transfer one payee, and credits that payee once.
//!
//! The transfer's record names the payee, and reaches the bucket before the ledger changes. No
//! restore can therefore give a credited transfer to another payee. Within one ledger, the
//! posting's key makes a repetition harmless.

use billing::subscription::Subscription;
use billing::wallet::{Invoice, Payee, TokenTransfer, TransferId, TransferState};
use minca_hosting::subscription::SubscriptionId;
use store::{Store, StoreError, WalletCategory, WalletContent, WalletKey, WalletRecord};

use super::records::DurableRecords;
use super::{ALERT_AMOUNT, WalletError};
use crate::billing::{BillingClock, Ledgers, RecordBackups, Reviewer, SubscriptionService};
use crate::providers::payments::PaymentPurpose;

/// The transfers that the host has received. All methods may run concurrently in any processes.
pub struct Transfers<'a> {
    store: &'a Store,
    time: BillingClock<'a>,
    records: DurableRecords<'a>,
    backups: RecordBackups<'a>,
    ledgers: Ledgers<'a>,
    reviewer: Reviewer<'a>,
}

impl Transfers<'_> {
    /// Works even if `service` no longer takes wallet payments.
    pub fn new(service: &SubscriptionService) -> Transfers<'_> {
        Transfers {
            store: &service.store,
            time: service.time(),
            records: DurableRecords::new(service),
            backups: service.backups(),
            ledgers: service.ledgers(),
            reviewer: service.reviewer(),
        }
    }

    /// Credits an unmatched or dismissed transfer to `subscription`. Succeeds without a second
    /// credit if the transfer already belongs to that subscription.
    ///
    /// # Errors
    /// The transfer is unknown or belongs to another subscription, or the database or the bucket
    /// failed.
    pub async fn assign(
        &self,
        id: TransferId,
        subscription: SubscriptionId,
    ) -> Result<(), WalletError> {
        let (mut record, transfer) = self.require(id).await?;
        if record.content.payee().is_none() {
            let payee = Box::pin(self.payee_for(subscription, &transfer)).await?;
            let content = WalletContent::Transfer(transfer, TransferState::Assigned(payee));
            record = self.records.revise(&record, content).await?;
        }
        let payee = record.content.payee().ok_or(WalletError::Conflict)?;
        if payee.subscription != subscription {
            return Err(WalletError::AlreadyAssigned(payee.subscription));
        }
        Box::pin(self.credit(record.content.key())).await
    }

    /// Marks an unmatched transfer as no payment for hosting, which ends its alert.
    ///
    /// # Errors
    /// The transfer is unknown or has a payee, or the database or the bucket failed.
    pub async fn dismiss(&self, id: TransferId) -> Result<(), WalletError> {
        let (mut record, transfer) = self.require(id).await?;
        if record.content.payee().is_none() {
            let content = WalletContent::Transfer(transfer, TransferState::Dismissed);
            record = self.records.revise(&record, content).await?;
        }
        match record.content.payee() {
            Some(payee) => Err(WalletError::AlreadyAssigned(payee.subscription)),
            None => Ok(()),
        }
    }

    /// Stores and backs up the transfers that are not known yet. `found` has transfers of some safe
    /// blocks. Returns `false` if it left out a transfer because its backup or its invoice's cannot be
    /// read. The caller must offer that transfer again.
    pub(super) async fn record(&self, found: &[TokenTransfer]) -> Result<bool, WalletError> {
        let mut is_complete = true;
        for transfer in found {
            let key = WalletKey::Transfer(transfer.id());
            let recorded = match self.records.latest(key).await {
                Ok(Some(known)) => self.check_known(&known).await,
                Ok(None) => self.record_new(*transfer, found).await,
                Err(error) => Err(error),
            };
            match recorded {
                // One failing backup must not delay the later payments.
                Err(error) if error.is_failing_object() => {
                    let is_known = self.store.wallet_record(&key.id()).await?.is_some()
                        || self.ledger_with(transfer).await?.is_some();
                    if !is_known {
                        tracing::warn!(%error, "skipping a wallet transfer until a backup can be read");
                        is_complete = false;
                    }
                }
                recorded => recorded?,
            }
        }
        Ok(is_complete)
    }

    /// Completes a transfer's backup. Has the transfer credited again if its ledger entry was lost.
    async fn check_known(&self, record: &WalletRecord) -> Result<(), WalletError> {
        if let WalletContent::Transfer(transfer, TransferState::Credited(payee)) = record.content
            && self.ledger_with(&transfer).await?.is_none()
        {
            tracing::warn!("a ledger lacks a wallet payment; crediting it again");
            let content = WalletContent::Transfer(transfer, TransferState::Assigned(payee));
            return self.records.revise(record, content).await.map(drop);
        }
        self.records.back_up(record.content.key()).await.map(drop)
    }

    async fn record_new(
        &self,
        transfer: TokenTransfer,
        found: &[TokenTransfer],
    ) -> Result<(), WalletError> {
        // A reorganisation or another node can renumber a known transfer. This one is new only if
        // its transaction has more transfers of this amount than are recorded.
        let records = self.store.transfers_in(&transfer.transaction).await?;
        let recorded = records
            .iter()
            .filter_map(|record| record.content.as_transfer());
        let recorded = recorded
            .filter(|(other, _)| transfer.resembles(other))
            .count();
        let similar = found.iter().filter(|other| transfer.resembles(other));
        if recorded >= similar.count() {
            return Ok(());
        }
        let state = self.first_state(&transfer).await?;
        self.records
            .insert(WalletContent::Transfer(transfer, state))
            .await?;
        if state == TransferState::Unmatched && transfer.amount >= ALERT_AMOUNT {
            tracing::warn!(
                "a wallet transfer matches no invoice; `holdfast admin transfers` lists it"
            );
        }
        Ok(())
    }

    /// Credits every assigned transfer. One subscription's failure does not hold back the others.
    pub(super) async fn credit_assigned(&self) -> Result<(), WalletError> {
        let mut result = Ok(());
        for record in self
            .store
            .wallet_records(WalletCategory::Assigned, None, usize::MAX)
            .await?
        {
            result = result.and(Box::pin(self.credit(record.content.key())).await);
        }
        result
    }

    /// Completes the credit of a transfer that has a payee.
    async fn credit(&self, key: WalletKey) -> Result<(), WalletError> {
        let record = self.records.back_up(key).await?;
        let WalletContent::Transfer(transfer, TransferState::Assigned(payee)) = record.content
        else {
            return Ok(());
        };
        let id = &payee.subscription;
        let purpose = PaymentPurpose {
            started_at: transfer.block_time,
            offer: payee.offer,
        };
        self.ledgers
            .post(id, &[transfer.posting()], Some(purpose))
            .await?;
        self.reviewer.review_now(id).await?;
        self.backups.back_up(id).await?;
        // Check the entry again: a rollback may have removed it together with its pending backup.
        if !self.store.has_postings(id, &[transfer.posting()]).await? {
            return Err(WalletError::Conflict);
        }
        let content = WalletContent::Transfer(transfer, TransferState::Credited(payee));
        self.records.revise(&record, content).await.map(drop)
    }

    /// Returns the subscription whose ledger has the transfer.
    async fn ledger_with(
        &self,
        transfer: &TokenTransfer,
    ) -> Result<Option<SubscriptionId>, StoreError> {
        // The payments that were imported from the reference host have the transaction as their
        // key.
        for key in [transfer.posting().key, transfer.transaction.to_string()] {
            if let Some(id) = self.store.subscriptions_by_ledger_key(&key, 1).await?.pop() {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    async fn first_state(&self, transfer: &TokenTransfer) -> Result<TransferState, WalletError> {
        // Ask the ledgers first, because the bucket may have lost the record of a credited
        // transfer.
        if let Some(subscription) = self.ledger_with(transfer).await? {
            return Ok(TransferState::Credited(Payee {
                subscription,
                offer: None,
            }));
        }
        Ok(match self.invoice_for(transfer).await? {
            Some(invoice) if invoice.is_paid_by(transfer) => TransferState::Assigned(invoice.payee),
            _ => TransferState::Unmatched,
        })
    }

    async fn invoice_for(&self, transfer: &TokenTransfer) -> Result<Option<Invoice>, WalletError> {
        let key = WalletKey::Invoice(transfer.receiver, transfer.amount);
        match self.records.latest(key).await {
            // A damaged invoice must not stop the scan. The operator can assign its transfer.
            Err(WalletError::Store(StoreError::Corrupt(_))) => Ok(None),
            record => Ok(record?.and_then(|record| record.content.as_invoice())),
        }
    }

    /// Returns `id` as the payee of a transfer without an invoice, with today's quote.
    async fn payee_for(
        &self,
        id: SubscriptionId,
        transfer: &TokenTransfer,
    ) -> Result<Payee, StoreError> {
        let now = self.time.subscription_time().await?;
        let stored = self.store.subscription(&id).await?;
        let subscription = stored.unwrap_or_else(|| Subscription::new(id, now));
        let quote = self.ledgers.quote(&subscription, None, now).await?;
        let offer = quote.offer.map(|(amount, _)| amount);
        Ok(Payee {
            subscription: id,
            offer: offer.filter(|amount| transfer.amount >= *amount),
        })
    }

    async fn require(&self, id: TransferId) -> Result<(WalletRecord, TokenTransfer), WalletError> {
        let record = self.records.latest(WalletKey::Transfer(id)).await?;
        let found = record.and_then(|record| Some((record, record.content.as_transfer()?.0)));
        found.ok_or(WalletError::UnknownTransfer)
    }
}
