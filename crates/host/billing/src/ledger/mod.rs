//! Prepaid, metered balances (08 §18), as pure functions over integer micro-dollars.
//!
//! A [`Tariff`] turns stored bytes into a monthly rate, and a [`Balance`] is drawn down at that
//! rate. A balance is derived from a ledger of [`Entry`] values, which [`LedgerState`] folds. Times
//! are Unix seconds, supplied by the caller.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   tariff   From bytes to a monthly rate
//   balance  An amount, its overdraft and its dates
//   entries  The entries, and their fold
//   books    The movements of an accounting period
mod balance;
mod books;
mod entries;
mod tariff;

pub(crate) use self::balance::HORIZON_SECONDS;
pub use self::balance::{Balance, Change, Opening, State};
pub use self::books::{Movement, Turnover};
pub use self::entries::{Entry, Event, LedgerState, Posting, StatementLine, Terms, statement};
pub use self::tariff::Tariff;
