//! How far the host has read the chain for each receiver, and whose payments it may not have seen.

use std::collections::BTreeMap;

use billing::retention::MAX_PAYMENT_WAIT_DAYS;
use billing::wallet::Invoice;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::Receiver;
use store::{
    ChainRead, Rescan, ScanCursor, ScanFailure, SkippedBlocks, Store, StoreError, WalletCategory,
    WalletContent, WalletKey, WalletRecord,
};

use super::records::DurableRecords;
use super::{ALERT_AMOUNT, WalletError};
use crate::billing::{BillingClock, PAGE_SIZE, SubscriptionService};
use crate::providers::chain::Block;

/// A receiver's first checkpoint lies this far in the past, because the processes' clocks may
/// differ.
const START_MARGIN_SECONDS: u64 = 5 * 60;

/// A checkpoint stays at least this far behind both reads, so that it precedes any reorganisation.
const CHECKPOINT_LAG_SECONDS: u64 = units::DAY;

/// How far the two reads have come for one receiver.
#[derive(Clone, Copy)]
pub(super) struct Position {
    receiver: Receiver,
    checkpoint: WalletRecord,
    checkpoint_time: u64,
    rescan: Option<Rescan>,
    first: Option<ScanCursor>,
    second: Option<ScanCursor>,
}

/// The state of the scan for one receiver.
#[derive(Clone, Debug)]
pub struct ScanStatus {
    /// The block time up to which new transfers are recorded, in seconds since 1970. `None` until
    /// the first read has a cursor.
    pub read_until: Option<u64>,
    /// The time of the receiver's checkpoint, in seconds since 1970.
    pub checkpoint_time: u64,
    /// Why each failing read makes no progress.
    pub failures: Vec<(ChainRead, ScanFailure)>,
    /// The blocks that the node has refused.
    pub skipped: Option<SkippedBlocks>,
}

impl Position {
    /// Returns `None` unless `checkpoint` is a checkpoint.
    async fn load(store: &Store, checkpoint: WalletRecord) -> Result<Option<Position>, StoreError> {
        let WalletContent::Checkpoint { receiver, time } = checkpoint.content else {
            return Ok(None);
        };
        Ok(Some(Position {
            receiver,
            checkpoint,
            checkpoint_time: time,
            rescan: store.rescan(&receiver).await?,
            first: store.scan_cursor(&receiver, ChainRead::First).await?,
            second: store.scan_cursor(&receiver, ChainRead::Second).await?,
        }))
    }

    pub(super) fn receiver(&self) -> Receiver {
        self.receiver
    }

    /// The revision of the checkpoint or rescan that `read` starts from. A cursor with another is
    /// stale.
    pub(super) fn revision(&self, read: ChainRead) -> u64 {
        match read {
            ChainRead::First => self.checkpoint.revision,
            ChainRead::Second => self.rescan.map_or(0, |rescan| rescan.revision),
        }
    }

    /// Returns the cursor of `read` if it is valid.
    pub(super) fn cursor(&self, read: ChainRead) -> Option<ScanCursor> {
        let stored = match read {
            ChainRead::First => self.first,
            ChainRead::Second => self.second,
        };
        stored.filter(|cursor| cursor.checkpoint_revision == self.revision(read))
    }

    /// `read` has passed all blocks before this time, in seconds since 1970.
    pub(super) fn read_until(&self, read: ChainRead) -> u64 {
        match (self.cursor(read), read, self.rescan) {
            (Some(cursor), _, _) => cursor.read_until,
            (None, ChainRead::Second, Some(rescan)) => rescan.since,
            (None, _, _) => self.checkpoint_time,
        }
    }

    /// The time at which `read` starts if it has no cursor, or if the node lacks the cursor's
    /// block.
    pub(super) fn restart_time(&self, read: ChainRead) -> u64 {
        match self.cursor(read) {
            Some(cursor) => cursor.read_until.min(self.checkpoint_time),
            None => self.read_until(read),
        }
    }

    /// Whether an operator's rescan is unfinished.
    pub(super) fn is_rescanning(&self) -> bool {
        let read_until = self.read_until(ChainRead::Second);
        self.rescan.is_some_and(|rescan| read_until <= rescan.since)
    }

    /// The blocks that `read` has skipped. A rescan starts with those that were skipped before it.
    pub(super) fn skipped_by(&self, read: ChainRead) -> Option<SkippedBlocks> {
        match (self.cursor(read), read) {
            (Some(cursor), _) => cursor.skipped,
            (None, ChainRead::First) => None,
            (None, ChainRead::Second) => self.rescan?.skipped,
        }
    }

    /// The blocks that the first read has skipped and the second has not reached, and those that
    /// the second has skipped.
    fn skipped(&self) -> Option<SkippedBlocks> {
        let first = self
            .skipped_by(ChainRead::First)
            .filter(|blocks| self.awaits_second_read(blocks));
        SkippedBlocks::union(first, self.skipped_by(ChainRead::Second))
    }

    fn awaits_second_read(&self, blocks: &SkippedBlocks) -> bool {
        self.read_until(ChainRead::Second) <= blocks.until
    }

    /// The host has read all blocks before this time twice, in seconds since 1970.
    fn settled_until(&self) -> u64 {
        let read_until = self
            .read_until(ChainRead::First)
            .min(self.read_until(ChainRead::Second));
        self.skipped()
            .map_or(read_until, |blocks| blocks.since.min(read_until))
    }
}

impl ScanStatus {
    /// Returns `None` if the host has never used `receiver`.
    ///
    /// # Errors
    /// The database failed.
    pub async fn load(store: &Store, receiver: Receiver) -> Result<Option<ScanStatus>, StoreError> {
        let Some(checkpoint) = store
            .wallet_record(&WalletKey::Checkpoint(receiver).id())
            .await?
        else {
            return Ok(None);
        };
        let mut failures = Vec::new();
        for read in ChainRead::ALL {
            let failure = store.scan_failure(read).await?;
            failures.extend(failure.map(|failure| (read, failure)));
        }
        let position = Position::load(store, checkpoint).await?;
        Ok(position.map(|position| ScanStatus {
            read_until: position
                .cursor(ChainRead::First)
                .map(|cursor| cursor.read_until),
            checkpoint_time: position.checkpoint_time,
            failures,
            skipped: position.skipped(),
        }))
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

    /// Makes the second read of the transfers to `receiver` start again at `since`, in seconds
    /// since 1970. This replaces an unfinished rescan. If it `gives_up_skipped`, the host forgets
    /// the skipped blocks before that time. No transfer counts twice.
    ///
    /// # Errors
    /// The database or the bucket failed.
    pub async fn rescan(
        &self,
        receiver: Receiver,
        since: u64,
        gives_up_skipped: bool,
    ) -> Result<(), WalletError> {
        let checkpoint = Box::pin(self.ensure_checkpoint(receiver)).await?;
        let position = Position::load(self.store, checkpoint).await?;
        let position = position.ok_or(WalletError::Conflict)?;
        let rescan = Rescan {
            revision: position.revision(ChainRead::Second) + 1,
            since: since.min(position.read_until(ChainRead::First)),
            skipped: position.skipped().filter(|_| !gives_up_skipped),
        };
        Ok(self.store.set_rescan(&receiver, &rescan).await?)
    }

    /// When the host last read a chain, in seconds since 1970. `None` if it never took wallet
    /// payments.
    pub(crate) async fn last_read_at(&self) -> Result<Option<u64>, StoreError> {
        let read_until = |position: &Position| position.read_until(ChainRead::First);
        Ok(self.positions().await?.iter().map(read_until).max())
    }

    /// Returns the subscriptions that may have an uncredited wallet payment, each with the earliest
    /// time of such a payment, in seconds since 1970. For a transfer that the host has already
    /// seen, the time is 0, which precedes every deletion date.
    pub(crate) async fn unread_payments(
        &self,
    ) -> Result<BTreeMap<SubscriptionId, u64>, StoreError> {
        let mut unread = BTreeMap::new();
        for position in self.positions().await? {
            let read_until = position.settled_until();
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

        // A transfer is first unread, then unmatched or assigned, and then credited. Reading in the
        // same order misses none that advances meanwhile.
        let mut after = None;
        loop {
            let mut page = self
                .store
                .wallet_records(WalletCategory::Unmatched, after.as_ref(), PAGE_SIZE)
                .await?;
            let large: Vec<_> = page
                .iter()
                .filter_map(|record| record.content.as_transfer())
                .filter(|(transfer, _)| transfer.amount >= ALERT_AMOUNT)
                .collect();
            for (transfer, _) in &large {
                let invoices = self.store.close_invoices(transfer, usize::MAX).await?;
                unread.extend(invoices.iter().map(|invoice| (invoice.subscription, 0)));
            }
            if large.len() < PAGE_SIZE {
                break;
            }
            after = page.pop();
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
        // Start at the oldest invoice, if there is one: the checkpoint was then lost.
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
            positions.extend(Position::load(self.store, checkpoint).await?);
        }
        Ok(positions)
    }

    /// Stores the progress of `read`. Returns false, and stores nothing, if a rescan has replaced
    /// the cursor.
    pub(super) async fn save(
        &self,
        receiver: Receiver,
        read: ChainRead,
        cursor: &ScanCursor,
    ) -> Result<bool, StoreError> {
        if read == ChainRead::Second {
            let rescan = self.store.rescan(&receiver).await?;
            if rescan.is_some_and(|rescan| rescan.revision != cursor.checkpoint_revision) {
                return Ok(false);
            }
        }
        self.store.set_scan_cursor(&receiver, read, cursor).await?;
        self.store.set_scan_failure(read, None).await?;
        Ok(true)
    }

    /// Records that the first read has reached the `safe` block from `position`. Moves the
    /// checkpoint about once a day.
    pub(super) async fn finish_first(
        &self,
        position: &Position,
        mut cursor: ScanCursor,
        safe: Block,
    ) -> Result<(), WalletError> {
        let receiver = position.receiver;
        let now = self.time.system_time().await?;
        // Take the earlier of the chain's time and the host's, so one fast clock allows no
        // deletion.
        cursor.read_until = safe.timestamp.min(now);
        cursor.skipped = cursor
            .skipped
            .filter(|blocks| position.awaits_second_read(blocks));

        let reached = Position {
            first: Some(cursor),
            ..*position
        };
        let time = reached
            .settled_until()
            .saturating_sub(CHECKPOINT_LAG_SECONDS);
        let is_old = time.saturating_sub(position.checkpoint_time) >= CHECKPOINT_LAG_SECONDS;
        let is_from_wrong_clock = position.checkpoint_time > now;
        if is_old || is_from_wrong_clock {
            let content = WalletContent::Checkpoint { receiver, time };
            let stored = self.records.revise(&position.checkpoint, content).await?;
            // If another process has moved the checkpoint, the next read starts again from there.
            if stored.content == content {
                cursor.checkpoint_revision = stored.revision;
            }
        }

        self.save(receiver, ChainRead::First, &cursor).await?;
        Ok(())
    }

    /// Records that the second read has reached `cursor` from `position`, and frees the amounts of
    /// old invoices.
    pub(super) async fn finish_second(
        &self,
        position: &Position,
        cursor: ScanCursor,
    ) -> Result<(), StoreError> {
        let receiver = position.receiver;
        if !self.save(receiver, ChainRead::Second, &cursor).await? {
            return Ok(());
        }
        let reached = Position {
            second: Some(cursor),
            ..*position
        };
        let mut kept_seconds = Invoice::RESERVED_SECONDS;
        // Keep invoices longer while a transfer is unmatched. An invoice with a similar amount
        // names the likely payer, whose deletion then waits.
        if self.store.count_unmatched_transfers(ALERT_AMOUNT).await? > 0 {
            kept_seconds += MAX_PAYMENT_WAIT_DAYS * units::DAY;
        }
        let before = reached.settled_until().saturating_sub(kept_seconds);
        self.store
            .delete_invoices(&receiver, before, PAGE_SIZE)
            .await
    }
}
