//! The schedule answers every question about time: a customer's state and dates, the price at any
//! moment, and what a closing changes. Nothing outside this module tests for a closing.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   funds   When a customer's money ends
//   host    The price in force, a rise and a closing
//   prices  What those mean for one subscription's payments
//   dates   A customer's state and dates
mod dates;
mod funds;
mod host;
mod prices;

pub use self::host::{ClosingNews, Schedule};
