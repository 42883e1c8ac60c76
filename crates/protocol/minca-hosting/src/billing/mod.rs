//! Prices and prepaid, metered balances (08 §18), as pure functions over integer micro-dollars.
//!
//! A [`Tariff`] turns stored bytes into a monthly rate, and a [`Balance`] is drawn down at that
//! rate. A balance is derived from a ledger of [`Entry`] values, which [`LedgerState`] folds. Times
//! are Unix seconds, supplied by the caller.

mod balance;
mod books;
mod ledger;
mod money;
mod tariff;
mod typed;

pub(crate) use balance::HORIZON_SECONDS;
pub use balance::{Balance, Change, MONTH_SECONDS, Opening, State};
pub use books::{Movement, Turnover};
pub use ledger::{Entry, Event, LedgerState, Posting, StatementLine, Terms, statement};
pub use money::{AmountError, Money};
pub use tariff::Tariff;
pub use typed::TypedAmountError;
