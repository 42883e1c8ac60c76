//! The transfers that a host has received, and what became of each.

use std::fmt;
use std::str::FromStr;

use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::{Hash, Receiver};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ledger::{Event, Posting};

/// Identifies a transfer, and is displayed as `<chain id>:<transaction hash>:<log index>`. The hash
/// reveals the sender, so do not log it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferId {
    /// The chain's id under EIP-155.
    pub chain_id: u64,
    /// One transaction can contain several transfers.
    pub transaction: Hash,
    /// The position of the transfer's log in its block.
    pub log_index: u64,
}

/// The text is not a [`TransferId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "expected a transfer's id: the chain id, the transaction hash and the log index, separated by colons"
)]
pub struct TransferIdError;

/// USDC that has arrived at a receiving address. It omits the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenTransfer {
    /// Where the money arrived.
    pub receiver: Receiver,
    /// See [`TransferId::transaction`].
    pub transaction: Hash,
    /// See [`TransferId::log_index`].
    pub log_index: u64,
    /// The hash of the block in which the host found the transfer.
    pub block: Hash,
    /// That block's timestamp.
    pub block_time: u64,
    /// Always positive.
    pub amount: Money,
}

/// The subscription that a payment is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payee {
    /// The subscription need not exist, because a payment creates it.
    pub subscription: SubscriptionId,
    /// The largest part of the payment that may pay for the time offline of spaces that the
    /// subscription did not host before.
    pub offer: Option<Money>,
}

/// What a host has done with a transfer. A transfer that has a payee keeps that payee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TransferState {
    /// The transfer pays no invoice, and waits for an operator.
    Unmatched,
    /// An operator has found that the transfer is no payment for hosting. It can still be assigned.
    Dismissed,
    /// An invoice or an operator has named the payee, whose ledger may still lack the payment.
    Assigned(Payee),
    /// The payee's ledger and its backup have the payment.
    Credited(Payee),
}

impl TokenTransfer {
    /// The identity by which the transfer counts once.
    pub fn id(&self) -> TransferId {
        TransferId {
            chain_id: self.receiver.chain_id,
            transaction: self.transaction,
            log_index: self.log_index,
        }
    }

    /// The payment for the payee's ledger, with the key `wallet:<transfer id>`.
    pub fn posting(&self) -> Posting {
        Posting {
            key: format!("wallet:{}", self.id()),
            event: Event::Payment(self.amount),
        }
    }

    /// Whether both transfers move the same amount in the same transaction. Unlike the id, this
    /// survives a reorganisation, and a change to a node that numbers logs differently.
    pub fn resembles(&self, other: &TokenTransfer) -> bool {
        self.receiver == other.receiver
            && self.transaction == other.transaction
            && self.amount == other.amount
    }
}

impl TransferState {
    /// `None` until an invoice or an operator has named the payee.
    pub fn payee(self) -> Option<Payee> {
        match self {
            TransferState::Unmatched | TransferState::Dismissed => None,
            TransferState::Assigned(payee) | TransferState::Credited(payee) => Some(payee),
        }
    }
}

impl fmt::Display for TransferId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}:{}:{}",
            self.chain_id, self.transaction, self.log_index
        )
    }
}

impl FromStr for TransferId {
    type Err = TransferIdError;

    fn from_str(text: &str) -> Result<TransferId, TransferIdError> {
        let (chain_id, rest) = text.split_once(':').ok_or(TransferIdError)?;
        let (transaction, log_index) = rest.split_once(':').ok_or(TransferIdError)?;
        Ok(TransferId {
            chain_id: chain_id.parse().map_err(|_| TransferIdError)?,
            transaction: Hash::parse(transaction).ok_or(TransferIdError)?,
            log_index: log_index.parse().map_err(|_| TransferIdError)?,
        })
    }
}
