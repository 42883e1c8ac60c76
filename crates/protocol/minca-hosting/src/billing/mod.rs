//! Amounts of money, as integer micro-dollars (08 §18).

mod money;
mod typed;

pub use money::{AmountError, MONTH_SECONDS, Money};
pub use typed::TypedAmountError;
