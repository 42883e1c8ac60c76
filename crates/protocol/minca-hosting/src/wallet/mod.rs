//! Payments in USDC on an EVM chain (08 §18).
//!
//! All payers send to one [`Receiver`], so the amount alone identifies a payment. Each [`Invoice`]
//! reserves an amount, and a [`TokenTransfer`] of exactly that amount pays it. USDC has six
//! decimals, so one unit of the token is one millionth of a dollar. All times are in Unix seconds.

mod address;
mod invoice;
mod request;
mod transfer;

pub use address::{Address, AddressError, Hash, Receiver};
pub use invoice::{AmountPool, Invoice, candidate_amounts};
pub use request::{EvmPayment, WalletRequest};
pub use transfer::{Payee, TokenTransfer, TransferId, TransferIdError, TransferState};
