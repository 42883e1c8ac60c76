//! The host records of wallet payments, and the progress of the scan of a chain.

use billing::wallet::{Invoice, Payee, TokenTransfer, TransferId, TransferState};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::{Hash, Receiver};
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};

/// One revision of an invoice, a transfer or a scan checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalletRecord {
    /// Increases with each change. An invoice that reuses an amount continues above the deleted
    /// invoice.
    pub revision: u64,
    /// Determines the record's key.
    pub content: WalletContent,
}

/// The data of a [`WalletRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WalletContent {
    /// An invoice, which is deleted when its amount is no longer reserved.
    Invoice(Invoice),
    /// A transfer, which is never deleted.
    Transfer(TokenTransfer, TransferState),
    /// Where the scan of a receiver starts if the receiver has no valid [`ScanCursor`].
    Checkpoint {
        /// A present or former receiver of this host.
        receiver: Receiver,
        /// A block time, in seconds since 1970.
        time: u64,
    },
}

/// Identifies a [`WalletRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalletKey {
    /// The invoice that has reserved this amount.
    Invoice(Receiver, Money),
    /// A transfer in any state.
    Transfer(TransferId),
    /// The scan checkpoint of this receiver.
    Checkpoint(Receiver),
}

/// The groups in which wallet records are listed. Each [`TransferState`] has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalletCategory {
    /// Open and expired invoices.
    Invoice,
    /// Scan checkpoints.
    Checkpoint,
    /// See [`TransferState::Unmatched`].
    Unmatched,
    /// See [`TransferState::Dismissed`].
    Dismissed,
    /// See [`TransferState::Assigned`].
    Assigned,
    /// See [`TransferState::Credited`].
    Credited,
}

/// The host reads each block twice, with a cursor for each read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainRead {
    /// Follows the safe block, and finds new payments.
    First,
    /// Follows some hours later, and finds what the node has omitted. A [`Rescan`] moves it back.
    Second,
}

/// The last block that one read has passed for one receiver. The cursor has no backup, because a
/// read can safely start again at the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScanCursor {
    /// The cursor is valid only while the checkpoint has this revision. For the second read, the
    /// revision is that of the [`Rescan`], or 0 without one.
    pub checkpoint_revision: u64,
    /// The block's number.
    pub block: u64,
    /// The block's hash, by which a scan detects a reorganisation.
    pub hash: Hash,
    /// The block time at which the read last had no backlog, in seconds since 1970.
    pub read_until: u64,
    /// Covers the blocks that the read has passed without their transfers.
    #[serde(default)]
    pub skipped: Option<SkippedBlocks>,
}

/// A period with blocks whose transfers the node has refused to return. Times are in seconds
/// since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedBlocks {
    /// The time of the first such block.
    pub since: u64,
    /// The time of the last such block.
    pub until: u64,
}

/// An operator's latest request to start the second read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rescan {
    /// Counts the requests from 1.
    pub revision: u64,
    /// A block time, in seconds since 1970.
    pub since: u64,
    /// The skipped blocks that the second read still has to retry.
    pub skipped: Option<SkippedBlocks>,
}

/// The error with which a read has ended, if it has made no progress since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanFailure {
    /// The value of a metric's label, such as `rate_limit`.
    pub cause: String,
    /// For the operator. It identifies no payer.
    pub message: String,
}

/// An invoice that an unmatched transfer may have been meant to pay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloseInvoice {
    /// The invoice's payee.
    pub subscription: SubscriptionId,
    /// In millionths of a dollar.
    pub amount: i64,
    /// In seconds since 1970.
    pub created_at: u64,
    /// Whether the payee already has a transfer of this amount.
    pub is_paid: bool,
}

impl ChainRead {
    /// Both reads, in the order in which they reach a block.
    pub const ALL: [ChainRead; 2] = [ChainRead::First, ChainRead::Second];
}

impl ScanCursor {
    /// Notes that the read has skipped the blocks from the time `since` to `until`.
    pub fn skip(&mut self, since: u64, until: u64) {
        self.skipped = SkippedBlocks::union(self.skipped, Some(SkippedBlocks { since, until }));
    }
}

impl SkippedBlocks {
    /// Returns the shortest period that covers both.
    pub fn union(
        one: Option<SkippedBlocks>,
        other: Option<SkippedBlocks>,
    ) -> Option<SkippedBlocks> {
        let periods = one.into_iter().chain(other);
        periods.reduce(|one, other| SkippedBlocks {
            since: one.since.min(other.since),
            until: one.until.max(other.until),
        })
    }
}

impl WalletKey {
    /// The record's id in the database and in the bucket.
    pub fn id(&self) -> ContentId {
        let text = match self {
            WalletKey::Invoice(receiver, amount) => {
                format!("invoice {receiver} {}", amount.micros())
            }
            WalletKey::Transfer(id) => format!("transfer {id}"),
            WalletKey::Checkpoint(receiver) => format!("checkpoint {receiver}"),
        };
        ContentId::of(text.as_bytes())
    }
}

impl WalletContent {
    /// The key, which is the same for all revisions of a record.
    pub fn key(&self) -> WalletKey {
        match self {
            WalletContent::Invoice(invoice) => WalletKey::Invoice(invoice.receiver, invoice.amount),
            WalletContent::Transfer(transfer, _) => WalletKey::Transfer(transfer.id()),
            WalletContent::Checkpoint { receiver, .. } => WalletKey::Checkpoint(*receiver),
        }
    }

    /// The payee of an invoice, or of a transfer that is assigned or credited.
    pub fn payee(&self) -> Option<Payee> {
        match self {
            WalletContent::Invoice(invoice) => Some(invoice.payee),
            WalletContent::Transfer(_, state) => state.payee(),
            WalletContent::Checkpoint { .. } => None,
        }
    }

    /// `None` for another kind of record.
    pub fn as_invoice(&self) -> Option<Invoice> {
        match self {
            WalletContent::Invoice(invoice) => Some(*invoice),
            _ => None,
        }
    }

    /// `None` for another kind of record.
    pub fn as_transfer(&self) -> Option<(TokenTransfer, TransferState)> {
        match self {
            WalletContent::Transfer(transfer, state) => Some((*transfer, *state)),
            _ => None,
        }
    }

    /// The group in which the record is listed.
    pub fn category(&self) -> WalletCategory {
        match self {
            WalletContent::Invoice(_) => WalletCategory::Invoice,
            WalletContent::Checkpoint { .. } => WalletCategory::Checkpoint,
            WalletContent::Transfer(_, TransferState::Unmatched) => WalletCategory::Unmatched,
            WalletContent::Transfer(_, TransferState::Dismissed) => WalletCategory::Dismissed,
            WalletContent::Transfer(_, TransferState::Assigned(_)) => WalletCategory::Assigned,
            WalletContent::Transfer(_, TransferState::Credited(_)) => WalletCategory::Credited,
        }
    }

    pub(crate) fn receiver(&self) -> Receiver {
        match self {
            WalletContent::Invoice(invoice) => invoice.receiver,
            WalletContent::Transfer(transfer, _) => transfer.receiver,
            WalletContent::Checkpoint { receiver, .. } => *receiver,
        }
    }

    pub(crate) fn amount(&self) -> Money {
        match self {
            WalletContent::Invoice(invoice) => invoice.amount,
            WalletContent::Transfer(transfer, _) => transfer.amount,
            WalletContent::Checkpoint { .. } => Money::ZERO,
        }
    }
}

impl WalletCategory {
    /// The categories of transfers.
    pub const TRANSFERS: [WalletCategory; 4] = [
        Self::Unmatched,
        Self::Assigned,
        Self::Credited,
        Self::Dismissed,
    ];

    /// The category's name in the database and in the admin API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invoice => "invoice",
            Self::Checkpoint => "checkpoint",
            Self::Unmatched => "unmatched",
            Self::Dismissed => "dismissed",
            Self::Assigned => "assigned",
            Self::Credited => "credited",
        }
    }
}
