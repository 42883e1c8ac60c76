//! Payments in USDC on an EVM chain (08 §18).
//!
//! All payers send to one address, so the amount alone identifies a payment. Each [`Invoice`]
//! reserves an amount, and a [`TokenTransfer`] of exactly that amount pays it. USDC has six
//! decimals, so one unit of the token is one millionth of a dollar. All times are in Unix seconds.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   transfer  What has arrived
//   invoice   What is expected
mod invoice;
mod transfer;

pub use self::invoice::{AmountPool, Invoice, candidate_amounts};
pub use self::transfer::{Payee, TokenTransfer, TransferId, TransferIdError, TransferState};
