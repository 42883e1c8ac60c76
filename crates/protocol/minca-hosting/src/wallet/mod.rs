//! The addresses and the instructions for a payment in USDC on an EVM chain (08 §18).

mod address;
mod request;

pub use address::{Address, AddressError, Hash, Receiver};
pub use request::{EvmPayment, WalletRequest};
