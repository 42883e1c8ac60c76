//! Reads the chain up to its safe block, and records the transfers to the host.

use minca_hosting::wallet::{Invoice, Receiver};
use store::{ScanCursor, Store};

use super::WalletError;
use super::progress::{Position, ScanProgress};
use super::transfers::Transfers;
use crate::chain::{Block, Chain, ChainError};
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

/// The most blocks in one request for logs. A scan halves the number until its node accepts it.
const MAX_BLOCKS_PER_REQUEST: u64 = 2_000;

/// A scan reads each block a second time, this many blocks later. A provider's server that lags behind
/// its others reports no logs for the blocks that it lacks, and no error.
const SECOND_READ_DISTANCE: u64 = 300;

/// Finds and credits wallet payments. Several scans may run at once, and a scan may stop at any point.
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

    /// Reads all safe blocks that are new, and credits the transfers that have a payee.
    ///
    /// # Errors
    /// The node, the database or the bucket failed. The next scan continues where this one stopped.
    pub async fn run(&self) -> Result<(), WalletError> {
        // The database may be older than the bucket, and the host restarts once it can tell.
        if self.store.detector().is_unverified() {
            return Ok(());
        }
        let read = Box::pin(self.read_all()).await;
        let credited = Box::pin(self.transfers.credit_assigned()).await;
        read.and(credited)
    }

    async fn read_all(&self) -> Result<(), WalletError> {
        let current = self.chain.receiver();
        // This comes first, so that a node which is unreachable at the first start hides no transfer.
        self.progress.ensure_checkpoint(current).await?;
        let safe = self.chain.safe_block().await?;
        let mut result = Ok(());
        for position in self.progress.positions().await? {
            let receiver = position.receiver;
            // Payers may use a former address for as long as it has invoices.
            let is_in_use = receiver == current
                || (receiver.has_same_token(&current)
                    && self.store.oldest_invoice_time(&receiver).await?.is_some());
            let is_read = |cursor: ScanCursor| {
                cursor.hash == safe.hash && cursor.read_until == safe.timestamp
            };
            if is_in_use && !position.cursor.is_some_and(is_read) {
                result = result.and(Box::pin(self.read(&position, safe)).await);
            }
        }
        result
    }

    async fn read(&self, position: &Position, safe: Block) -> Result<(), WalletError> {
        self.check_settings(position.receiver).await?;
        if position
            .cursor
            .is_some_and(|cursor| cursor.block > safe.number)
        {
            // This node is behind the one that answered before.
            return Ok(());
        }
        let receiver = position.receiver;
        let mut cursor = self.start(position, safe).await?;
        let mut max_blocks = MAX_BLOCKS_PER_REQUEST;
        while cursor.block < safe.number {
            let blocks = max_blocks.min(safe.number - cursor.block);
            // Read the hash before the logs, so that the next scan detects a reorganisation in between.
            let last = self.chain.block(cursor.block + blocks).await?;
            match Box::pin(self.read_blocks(position, cursor.block + 1, last.number)).await {
                Err(WalletError::Chain(ChainError::Failed(..))) if blocks > 1 => {
                    max_blocks = blocks / 2;
                    continue;
                }
                read => read?,
            }
            // The failure that shortened the requests may have been temporary.
            max_blocks = (max_blocks + max_blocks.div_ceil(8)).min(MAX_BLOCKS_PER_REQUEST);
            cursor.block = last.number;
            cursor.hash = last.hash;
            self.store.set_scan_cursor(&receiver, &cursor).await?;
        }
        let read_until = self
            .progress
            .finish(position, cursor, safe.timestamp)
            .await?;
        let reserved_since = read_until.saturating_sub(Invoice::RESERVED_SECONDS);
        Ok(self
            .store
            .delete_invoices(&receiver, reserved_since, PAGE_SIZE)
            .await?)
    }

    /// Checks the chain id and the token, and tells the front-ends whether the node contradicts them.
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

    /// Records the transfers from the block `first` to `last`, and in the blocks whose second read is due.
    async fn read_blocks(
        &self,
        position: &Position,
        first: u64,
        last: u64,
    ) -> Result<(), WalletError> {
        let found = self
            .chain
            .transfers(position.receiver, first..=last)
            .await?;
        self.transfers.record(&found).await?;
        if let Some(end) = last.checked_sub(SECOND_READ_DISTANCE) {
            let earlier = first.saturating_sub(SECOND_READ_DISTANCE)..=end;
            let mut found = self.chain.transfers(position.receiver, earlier).await?;
            // Older transfers may predate the host's use of the address.
            found.retain(|transfer| transfer.block_time >= position.checkpoint_time);
            self.transfers.record(&found).await?;
        }
        Ok(())
    }

    /// Returns the stored cursor if its block is still on the chain, and otherwise one at the checkpoint.
    async fn start(&self, position: &Position, safe: Block) -> Result<ScanCursor, ChainError> {
        if let Some(cursor) = position.cursor {
            if self.chain.block(cursor.block).await?.hash == cursor.hash {
                return Ok(cursor);
            }
            tracing::error!(
                "the chain has replaced a safe block, so the host reads it again; check that the wallet \
                 still has the transfers that were credited recently"
            );
        }
        let block = self
            .chain
            .last_block_before(position.checkpoint_time, safe)
            .await?;
        Ok(ScanCursor {
            checkpoint_revision: position.checkpoint.revision,
            block: block.number,
            hash: block.hash,
            read_until: block.timestamp.min(position.checkpoint_time),
        })
    }
}
