//! Reads the chain, and records the transfers to the host.
//!
//! The first read follows the safe block. The second read follows it at a distance of some hours,
//! because a provider's server that lags behind its others reports no logs for the blocks that it
//! lacks, and no error.

use std::ops::RangeInclusive;

use billing::wallet::TokenTransfer;
use minca_hosting::wallet::Receiver;
use store::{ChainRead, Purpose, ScanCursor, SkippedBlocks, Store};

use super::WalletError;
use super::progress::{Position, ScanProgress};
use super::transfers::Transfers;
use crate::billing::SubscriptionService;
use crate::providers::chain::{Block, Chain, ChainError, Listing};

/// The most blocks in one request for logs. A read halves the number until its node accepts it.
const MAX_BLOCKS_PER_REQUEST: u64 = 2_000;

/// The second read takes only the blocks that are at least this much older than the safe block.
const SECOND_READ_DELAY_SECONDS: u64 = 3 * 60 * 60;

/// The second read advances in steps of at least this length, which saves requests.
const SECOND_READ_STEP_SECONDS: u64 = 15 * 60;

/// The first read leaves further transfers under a dollar in one request's blocks to the second
/// read. Anyone can send many of them, and each takes several requests to the bucket.
const MAX_SMALL_TRANSFERS: usize = 20;

/// After skipping `n` consecutive discarded blocks, a read skips `n / SKIP_GROWTH` at once, so it
/// gets past days of them quickly. A block with too many transfers resets `n`, because anyone can
/// make one.
const SKIP_GROWTH: u64 = 8;

/// Finds and credits wallet payments. Several scans may run at once, and a scan may stop at any
/// point.
pub struct ChainScan<'a> {
    store: &'a Store,
    chain: &'a Chain,
    progress: ScanProgress<'a>,
    transfers: Transfers<'a>,
}

impl ChainScan<'_> {
    /// Returns `None` if `service` takes no wallet payments.
    pub fn new(service: &SubscriptionService) -> Option<ChainScan<'_>> {
        Some(ChainScan {
            store: &service.store,
            chain: service.chain()?,
            progress: ScanProgress::new(service),
            transfers: Transfers::new(service),
        })
    }

    /// Reads all blocks that are due for `read`, and credits the transfers that have a payee. The
    /// first read does not depend on the second, so the two can run concurrently.
    ///
    /// # Errors
    /// The node, the database or the bucket failed. The next call continues where this one stopped.
    pub async fn run(&self, read: ChainRead) -> Result<(), WalletError> {
        // Credit nothing while the database may be older than the bucket.
        if self.store.permit(Purpose::Change).await?.is_err() {
            return Ok(());
        }
        let result = Box::pin(self.read_all(read)).await;
        let failure = result.as_ref().err().map(WalletError::to_failure);
        let reported = self.store.set_scan_failure(read, failure.as_ref()).await;
        let credited = Box::pin(self.transfers.credit_assigned()).await;
        result.and(credited).and(Ok(reported?))
    }

    async fn read_all(&self, read: ChainRead) -> Result<(), WalletError> {
        let current = self.chain.receiver();
        // Store the checkpoint before asking the node, so that the scan starts at today's time even
        // if the node is unreachable for days.
        self.progress.ensure_checkpoint(current).await?;
        let mut result = Ok(());
        for position in self.progress.positions().await? {
            let receiver = position.receiver();
            // Payers may use a former address for as long as it has invoices.
            let is_in_use = receiver == current
                || (receiver.has_same_token(&current)
                    && self.store.oldest_invoice_time(&receiver).await?.is_some());
            if is_in_use {
                result = result.and(match read {
                    ChainRead::First => Box::pin(self.read_first(&position)).await,
                    ChainRead::Second => Box::pin(self.read_second(&position)).await,
                });
            }
        }
        result
    }

    async fn read_first(&self, position: &Position) -> Result<(), WalletError> {
        let read = ChainRead::First;
        let safe = self.chain.safe_block().await?;
        let is_read =
            |cursor: ScanCursor| cursor.hash == safe.hash && cursor.read_until == safe.timestamp;
        if position.cursor(read).is_some_and(is_read) {
            return Ok(());
        }
        if let Some(cursor) = Box::pin(self.advance(position, read, safe, safe)).await? {
            let progress = &self.progress;
            progress.finish_first(position, cursor, safe).await?;
        }
        Ok(())
    }

    async fn read_second(&self, position: &Position) -> Result<(), WalletError> {
        let read = ChainRead::Second;
        let first_until = position.read_until(ChainRead::First);
        let until = first_until.saturating_sub(SECOND_READ_DELAY_SECONDS);
        if until < position.read_until(read) + SECOND_READ_STEP_SECONDS {
            return Ok(());
        }

        let safe = self.chain.safe_block().await?;
        if safe.timestamp < first_until {
            // This node lags behind the one that served the first read, so try again later.
            return Ok(());
        }

        let (last, _) = self.chain.last_block_before(until, safe).await?;
        // A rescan reads up to the safe block, because the operator may seek a recent payment. The
        // cursor still goes to `last`, so the recent blocks are read again after the usual delay.
        let end = if position.is_rescanning() { safe } else { last };
        if let Some(cursor) = Box::pin(self.advance(position, read, end, safe)).await? {
            let mut skipped = cursor.skipped;
            if let Some(period) = skipped {
                skipped = Box::pin(self.retry(position.receiver(), period, safe)).await?;
            }
            let cursor = ScanCursor {
                skipped,
                block: last.number,
                hash: last.hash,
                read_until: until,
                ..cursor
            };
            self.progress.finish_second(position, cursor).await?;
        }
        Ok(())
    }

    /// Reads a skipped `period` up to the first block that is still unreadable, and returns the
    /// rest.
    async fn retry(
        &self,
        receiver: Receiver,
        period: SkippedBlocks,
        safe: Block,
    ) -> Result<Option<SkippedBlocks>, WalletError> {
        let (mut reached, is_complete) = self.chain.last_block_before(period.since, safe).await?;
        if !is_complete {
            return Ok(Some(period));
        }

        let mut blocks = 1;
        while reached.timestamp <= period.until && reached.number < safe.number {
            let last = self
                .chain
                .block((reached.number + blocks).min(safe.number))
                .await?;
            let range = reached.number + 1..=last.number;
            let found = self.chain.transfers(receiver, range, usize::MAX).await;
            if Box::pin(self.record(found)).await? {
                reached = last;
                blocks = (blocks + blocks.div_ceil(2)).min(MAX_BLOCKS_PER_REQUEST);
            } else if blocks > 1 {
                blocks /= 2;
            } else {
                let since = last.timestamp.max(period.since);
                return Ok((since <= period.until).then_some(SkippedBlocks { since, ..period }));
            }
        }
        Ok(None)
    }

    /// Moves the cursor of `read` to the block `end`. Returns `None` if the node is behind the
    /// cursor, or if a rescan has replaced the cursor.
    async fn advance(
        &self,
        position: &Position,
        read: ChainRead,
        end: Block,
        safe: Block,
    ) -> Result<Option<ScanCursor>, WalletError> {
        let receiver = position.receiver();
        self.check_settings(receiver).await?;

        // A lower block with a later time shows that the cursor is from another chain, such as a
        // test fork.
        let is_ahead =
            |cursor: ScanCursor| cursor.block > safe.number && cursor.read_until >= safe.timestamp;
        if position.cursor(read).is_some_and(is_ahead) {
            return Ok(None);
        }

        let mut cursor = self.start(position, read, safe).await?;
        let mut max_blocks = MAX_BLOCKS_PER_REQUEST;
        let mut consecutive_discarded = 0;
        while cursor.block < end.number {
            let first = cursor.block + 1;
            let remaining = end.number - cursor.block;
            let blocks = max_blocks.min(remaining);

            // Read the hash before the logs, so that the next scan detects a reorganisation in
            // between.
            let mut last = self.chain.block(cursor.block + blocks).await?;
            let range = first..=last.number;
            if Box::pin(self.read_blocks(receiver, read, range, safe)).await? {
                consecutive_discarded = 0;
                // The failure that shortened the requests may have been temporary.
                max_blocks = (max_blocks + max_blocks.div_ceil(8)).min(MAX_BLOCKS_PER_REQUEST);
            } else if blocks > 1 {
                max_blocks = blocks / 2;
                continue;
            } else {
                let since = last.timestamp;
                if self.chain.retains_logs(receiver, first).await? {
                    consecutive_discarded = 0;
                } else {
                    let most = remaining.min(MAX_BLOCKS_PER_REQUEST);
                    let skipped = (consecutive_discarded / SKIP_GROWTH).clamp(1, most);
                    last = self.chain.block(cursor.block + skipped).await?;
                    consecutive_discarded += skipped;
                }
                cursor.skip(since, last.timestamp);
            }

            cursor.block = last.number;
            cursor.hash = last.hash;
            if !self.progress.save(receiver, read, &cursor).await? {
                return Ok(None);
            }
        }

        Ok(Some(cursor))
    }

    /// Records the transfers in `blocks`, and returns `false` if some may be missing. If the
    /// request for a single block fails, asks for the block `safe` to check that the node works,
    /// and tries once more. Only then is the block skipped, so that an outage skips none.
    async fn read_blocks(
        &self,
        receiver: Receiver,
        read: ChainRead,
        blocks: RangeInclusive<u64>,
        safe: Block,
    ) -> Result<bool, WalletError> {
        let max_small = match read {
            ChainRead::First => MAX_SMALL_TRANSFERS,
            ChainRead::Second => usize::MAX,
        };
        let request = || self.chain.transfers(receiver, blocks.clone(), max_small);
        let mut found = request().await;
        if blocks.start() == blocks.end() && matches!(found, Err(ChainError::Failed(..))) {
            let control = safe.number..=safe.number;
            self.chain.transfers(receiver, control, 0).await?;
            found = request().await;
            if let Err(error @ ChainError::Failed(..)) = &found {
                tracing::warn!(%error, "skipping a block whose wallet transfers cannot be read");
            }
        }
        Box::pin(self.record(found)).await
    }

    /// Records the transfers that the node has shown. Returns `false` if the node refused the
    /// request or may have more, or if a transfer cannot be recorded yet.
    async fn record(
        &self,
        found: Result<Listing<TokenTransfer>, ChainError>,
    ) -> Result<bool, WalletError> {
        let listing = match found {
            Err(ChainError::Failed(..)) => return Ok(false),
            found => found?,
        };
        let are_recorded = Box::pin(self.transfers.record(&listing.items)).await?;
        Ok(are_recorded && listing.is_complete)
    }

    /// Checks the chain id and the token. Stores a mismatch, so that front-ends open no more
    /// invoices.
    async fn check_settings(&self, receiver: Receiver) -> Result<(), WalletError> {
        let checked = self.chain.check().await;
        let is_refuted = match checked {
            Ok(()) => false,
            Err(ChainError::WrongChain { .. } | ChainError::WrongToken(_)) => true,
            Err(error) => return Err(error.into()),
        };
        if self.store.is_receiver_refuted(&receiver).await? != is_refuted {
            self.store
                .set_receiver_refuted(&receiver, is_refuted)
                .await?;
        }
        Ok(checked?)
    }

    /// Returns the stored cursor if its block is still on the chain, and otherwise an earlier one.
    async fn start(
        &self,
        position: &Position,
        read: ChainRead,
        safe: Block,
    ) -> Result<ScanCursor, ChainError> {
        if let Some(cursor) = position.cursor(read) {
            match self.chain.retained_block(cursor.block).await? {
                Some(block) if block.hash == cursor.hash => return Ok(cursor),
                Some(_) => tracing::error!(
                    "the chain has replaced a safe block, so the host reads it again; check that the wallet \
                     still has the transfers that were credited recently"
                ),
                None => {}
            }
        }

        let since = position.restart_time(read);
        let (block, is_complete) = self.chain.last_block_before(since, safe).await?;
        let discarded = (!is_complete).then_some(SkippedBlocks {
            since,
            until: block.timestamp,
        });
        Ok(ScanCursor {
            checkpoint_revision: position.revision(read),
            block: block.number,
            hash: block.hash,
            read_until: block.timestamp.min(since),
            skipped: SkippedBlocks::union(position.skipped_by(read), discarded),
        })
    }
}
