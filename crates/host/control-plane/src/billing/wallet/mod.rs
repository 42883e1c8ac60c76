//! Payments from a wallet (08 §18, decision 0050).
//!
//! A transfer on the chain names no subscription, so each invoice reserves a unique amount at a
//! *receiver*: a chain, a token and the host's address. The leader reads the chain twice. The
//! *first read* credits new transfers, and the *second read* follows hours later, in case a node
//! omitted some. Each read has a *cursor*, which only the database stores. A receiver's
//! *checkpoint* is an earlier time that is also backed up, from which the reads start again after a
//! restore.

mod invoices;
mod progress;
mod records;
mod scan;
mod transfers;

use backup::BackupError;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use store::{ScanFailure, StoreError};

use crate::providers::chain::ChainError;

pub(crate) use invoices::Invoices;
pub use progress::{ScanProgress, ScanStatus};
pub use scan::ChainScan;
pub use transfers::Transfers;

/// The smallest unmatched transfer that raises an alert. Anyone can send less at almost no cost.
pub const ALERT_AMOUNT: Money = crate::providers::chain::SMALL_AMOUNT;

/// An operation on wallet payments failed. Repeating it is safe.
#[derive(Debug, thiserror::Error)]
pub enum WalletError {
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node failed.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// A backup could not be read or written.
    #[error("the backup of a wallet payment failed: {0}")]
    Backup(jobs::Error),
    /// Another process or a rollback of the database interfered.
    #[error("a wallet record changed concurrently: try again")]
    Conflict,
    /// All amounts that were tried are reserved.
    #[error("too many wallet payments of this amount are open: choose another amount")]
    NoFreeAmount,
    /// The system has no random numbers.
    #[error("the random number generator failed: {0}")]
    Random(getrandom::Error),
    /// The host has recorded no such transfer.
    #[error("transfer not found: the host lists a transfer once its block is safe")]
    UnknownTransfer,
    /// The transfer already belongs to this subscription.
    #[error("the transfer is already assigned")]
    AlreadyAssigned(SubscriptionId),
}

impl From<jobs::Error> for WalletError {
    fn from(error: jobs::Error) -> WalletError {
        WalletError::Backup(error)
    }
}

impl WalletError {
    /// Whether the bucket fails the requests for one record's backup, and answers others.
    fn is_failing_object(&self) -> bool {
        let WalletError::Backup(error) = self else {
            return false;
        };
        error
            .downcast_ref()
            .is_some_and(BackupError::is_failing_object)
    }

    /// Describes the error for `doctor` and the alerts, which run in other processes.
    fn to_failure(&self) -> ScanFailure {
        let cause = match self {
            WalletError::Chain(ChainError::RateLimited(_)) => "rate_limit",
            WalletError::Chain(ChainError::Unavailable(_)) => "node_unavailable",
            WalletError::Chain(ChainError::WrongChain { .. } | ChainError::WrongToken(_)) => {
                "wrong_settings"
            }
            WalletError::Chain(_) => "node_error",
            _ => "storage",
        };
        ScanFailure {
            cause: cause.to_owned(),
            message: self.to_string(),
        }
    }
}
