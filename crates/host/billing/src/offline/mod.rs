//! The charge for the time that retained spaces were offline (08 §18).
//!
//! Retention is free, but whoever brings a space back online first pays for it. Otherwise leaving
//! and returning would buy storage for nothing.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   tariff      What the time offline costs
//   spaces      Which spaces a payment brings back
//   settlement  The charge itself
//   quotes      What a payer is told beforehand
mod quotes;
mod settlement;
mod spaces;
mod tariff;

pub use self::quotes::{Forecast, forecast, quote, quote_for_space, would_resume};
pub(crate) use self::settlement::settle_passes;
pub use self::settlement::{Settlement, settle_service};
pub use self::spaces::offline_spaces;
