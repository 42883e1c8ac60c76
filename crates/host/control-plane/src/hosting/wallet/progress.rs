//! How far the host has read the chain for each receiver, and whose payments it may not have seen.

use std::collections::BTreeMap;

use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::{Invoice, Receiver};
use store::{
    ScanCursor, Store, StoreError, WalletCategory, WalletContent, WalletKey, WalletRecord,
};

use super::records::DurableRecords;
use super::{ALERT_AMOUNT, WalletError};
use crate::hosting::service::{BillingClock, PAGE_SIZE, SubscriptionService};

/// A receiver's first checkpoint lies this far in the past, because the processes' clocks may differ.
const START_MARGIN_SECONDS: u64 = 5 * 60;

/// A checkpoint stays at least this far behind the cursor, so that it precedes any reorganisation.
const CHECKPOINT_LAG_SECONDS: u64 = units::DAY;

/// A receiver's checkpoint, and its cursor if that is valid.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) receiver: Receiver,
    pub(super) checkpoint: WalletRecord,
    pub(super) checkpoint_time: u64,
    pub(super) cursor: Option<ScanCursor>,
}

impl Position {
    /// The host has recorded the transfers in all blocks before this time, in seconds since 1970.
    fn read_until(&self) -> u64 {
        self.cursor
            .map_or(self.checkpoint_time, |cursor| cursor.read_until)
    }
}

/// The scan checkpoints and cursors of the host's present and former receivers.
pub struct ScanProgress<'a> {
    store: &'a Store,
    time: BillingClock<'a>,
    records: DurableRecords<'a>,
}

impl ScanProgress<'_> {
    /// Works even if `service` no longer takes wallet payments.
    pub fn new(service: &SubscriptionService) -> ScanProgress<'_> {
        ScanProgress {
            store: &service.store,
            time: service.time(),
            records: DurableRecords::new(service),
        }
    }

    /// The block time up to which the transfers to `receiver` are recorded, in seconds since 1970.
    /// `None` if the host has never used that receiver.
    ///
    /// # Errors
    /// The database failed.
    pub async fn read_until(&self, receiver: Receiver) -> Result<Option<u64>, StoreError> {
        let positions = self.positions().await?;
        let position = positions
            .iter()
            .find(|position| position.receiver == receiver);
        Ok(position.map(Position::read_until))
    }

    /// Makes the leader read the transfers to `receiver` again, from `since` (seconds since 1970) or
    /// earlier. A transfer that is already recorded does not count again.
    ///
    /// # Errors
    /// The database or the bucket failed.
    pub async fn rewind(&self, receiver: Receiver, since: u64) -> Result<(), WalletError> {
        let current = Box::pin(self.ensure_checkpoint(receiver)).await?;
        let WalletContent::Checkpoint { time, .. } = current.content else {
            return Err(WalletError::Conflict);
        };
        let content = WalletContent::Checkpoint {
            receiver,
            time: time.min(since),
        };
        if self.records.revise(&current, content).await?.content != content {
            return Err(WalletError::Conflict);
        }
        Ok(())
    }

    /// When the host last read a chain, in seconds since 1970. `None` if it never took wallet payments.
    pub(in crate::hosting) async fn last_read_at(&self) -> Result<Option<u64>, StoreError> {
        Ok(self
            .positions()
            .await?
            .iter()
            .map(Position::read_until)
            .max())
    }

    /// Returns the subscriptions that may have a wallet payment which their ledgers lack, each with the
    /// earliest time of such a payment, in seconds since 1970. The time is 0 if the money has arrived.
    pub(in crate::hosting) async fn unread_payments(
        &self,
    ) -> Result<BTreeMap<SubscriptionId, u64>, StoreError> {
        let mut unread = BTreeMap::new();
        for position in self.positions().await? {
            let read_until = position.read_until();
            let since = read_until.saturating_sub(Invoice::OPEN_SECONDS);
            for id in self
                .store
                .invoiced_subscriptions(&position.receiver, since)
                .await?
            {
                let earliest = unread.entry(id).or_insert(read_until);
                *earliest = read_until.min(*earliest);
            }
        }
        // A transfer is first unread, then unmatched or assigned, and then credited. Reading in the same
        // order misses none that advances meanwhile.
        for record in self
            .store
            .wallet_records(WalletCategory::Unmatched, None, PAGE_SIZE)
            .await?
        {
            if let Some((transfer, _)) = record.content.as_transfer()
                && transfer.amount >= ALERT_AMOUNT
            {
                let payers = self.store.probable_payers(&transfer).await?;
                unread.extend(payers.into_iter().map(|id| (id, 0)));
            }
        }
        for record in self
            .store
            .wallet_records(WalletCategory::Assigned, None, usize::MAX)
            .await?
        {
            unread.extend(record.content.payee().map(|payee| (payee.subscription, 0)));
        }
        Ok(unread)
    }

    /// Returns the checkpoint of `receiver`, once the bucket has it. A new checkpoint starts the
    /// receiver's scan at the current time.
    pub(super) async fn ensure_checkpoint(
        &self,
        receiver: Receiver,
    ) -> Result<WalletRecord, WalletError> {
        let key = WalletKey::Checkpoint(receiver);
        if self
            .store
            .wallet_record_revision(&key.id())
            .await?
            .is_some()
        {
            return self.records.back_up(key).await;
        }
        let now = self.time.system_time().await?;
        // Invoices without a checkpoint mean that the bucket has lost the checkpoint.
        let first_use = self
            .store
            .oldest_invoice_time(&receiver)
            .await?
            .unwrap_or(now);
        let time = first_use.min(now).saturating_sub(START_MARGIN_SECONDS);
        self.records
            .insert(WalletContent::Checkpoint { receiver, time })
            .await
    }

    pub(super) async fn positions(&self) -> Result<Vec<Position>, StoreError> {
        let mut positions = Vec::new();
        for checkpoint in self
            .store
            .wallet_records(WalletCategory::Checkpoint, None, usize::MAX)
            .await?
        {
            if let WalletContent::Checkpoint { receiver, time } = checkpoint.content {
                let cursor = self.store.scan_cursor(&receiver).await?;
                positions.push(Position {
                    receiver,
                    checkpoint,
                    checkpoint_time: time,
                    cursor: cursor
                        .filter(|cursor| cursor.checkpoint_revision == checkpoint.revision),
                });
            }
        }
        Ok(positions)
    }

    /// Records that a scan from `position` has reached the safe block, at which `cursor` points. Moves the
    /// checkpoint about once a day. Returns the time up to which the chain is now read.
    pub(super) async fn finish(
        &self,
        position: &Position,
        mut cursor: ScanCursor,
        block_time: u64,
    ) -> Result<u64, WalletError> {
        let receiver = position.receiver;
        let now = self.time.system_time().await?;
        // Neither clock alone may free an amount or let a deletion proceed.
        cursor.read_until = block_time.min(now);
        let time = cursor.read_until.saturating_sub(CHECKPOINT_LAG_SECONDS);
        let is_old = time.saturating_sub(position.checkpoint_time) >= CHECKPOINT_LAG_SECONDS;
        let is_from_wrong_clock = position.checkpoint_time > now;
        if is_old || is_from_wrong_clock {
            let content = WalletContent::Checkpoint { receiver, time };
            let stored = self.records.revise(&position.checkpoint, content).await?;
            // If an operator has rewound the scan meanwhile, the cursor stays invalid.
            if stored.content == content {
                cursor.checkpoint_revision = stored.revision;
            }
        }
        self.store.set_scan_cursor(&receiver, &cursor).await?;
        Ok(cursor.read_until)
    }
}
