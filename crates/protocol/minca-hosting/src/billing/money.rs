//! Amounts of money and their decimal form.

use std::fmt;
use std::ops::{Add, Sub};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::constants::DAY;

/// The billing month: 30 days.
pub const MONTH_SECONDS: u64 = 30 * DAY;

const MICROS_PER_DOLLAR: u64 = 1_000_000;
const MICROS_PER_CENT: i64 = 10_000;
const MAX_DOLLAR_DIGITS: usize = 5;

/// An amount in millionths of a US dollar. Arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Money(i64);

/// The text is not a dollar amount in the protocol's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected dollars with 1 to 5 digits and at most {decimals} decimals, such as 5 or 12.50")]
pub struct AmountError {
    decimals: usize,
}

impl Money {
    /// No money.
    pub const ZERO: Money = Money(0);

    /// An amount in millionths of a dollar.
    pub const fn from_micros(micros: i64) -> Money {
        Money(micros)
    }

    /// The amount in millionths of a dollar, as statuses report it.
    pub const fn micros(self) -> i64 {
        self.0
    }

    /// An amount in cents, as payment providers report it.
    pub const fn from_cents(cents: i64) -> Money {
        Money(cents.saturating_mul(MICROS_PER_CENT))
    }

    /// The amount in whole cents, rounded towards zero.
    pub const fn cents(self) -> i64 {
        self.0 / MICROS_PER_CENT
    }

    /// Parses a price in a host's description, such as `0.038`.
    ///
    /// # Errors
    /// Fails unless `text` has 1 to 5 digits and, optionally, 1 to 4 decimals.
    pub fn parse_price(text: &str) -> Result<Money, AmountError> {
        Money::parse(text, 4)
    }

    /// Parses the `amount` of a `pay` request, such as `12.50`.
    ///
    /// # Errors
    /// Fails unless `text` has 1 to 5 digits and, optionally, 1 or 2 decimals.
    pub fn parse_payment(text: &str) -> Result<Money, AmountError> {
        Money::parse(text, 2)
    }

    fn parse(text: &str, decimals: usize) -> Result<Money, AmountError> {
        let error = AmountError { decimals };
        let (dollars, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_digits = |part: &str, max| {
            (1..=max).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
        };
        if !is_digits(dollars, MAX_DOLLAR_DIGITS) || !is_digits(fraction, decimals) {
            return Err(error);
        }
        let micros = format!("{dollars}{fraction:0<6}").parse();
        micros.map(Money).map_err(|_| error)
    }

    /// The smallest number of whole dollars that exceeds this amount, which must not be negative.
    pub fn next_dollar(self) -> Money {
        Money::from_cents((self.cents() / 100 + 1) * 100)
    }

    /// The cost of `seconds` if this is a monthly rate. Rounded down.
    pub fn over(self, seconds: u64) -> Money {
        Money::saturating(self.wide() * i128::from(seconds) / i128::from(MONTH_SECONDS))
    }

    /// Converts the result of a wider calculation.
    pub fn saturating(micros: i128) -> Money {
        Money(micros.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }

    /// The amount in millionths of a dollar, for a calculation that could overflow.
    pub fn wide(self) -> i128 {
        self.0.into()
    }
}

impl Add for Money {
    type Output = Money;

    fn add(self, other: Money) -> Money {
        Money(self.0.saturating_add(other.0))
    }
}

impl Sub for Money {
    type Output = Money;

    fn sub(self, other: Money) -> Money {
        Money(self.0.saturating_sub(other.0))
    }
}

/// Exact dollars without a currency sign: `5`, `0.10`, `-0.038`.
impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let micros = self.0.unsigned_abs();
        write!(f, "{sign}{}", micros / MICROS_PER_DOLLAR)?;
        let fraction = format!("{:06}", micros % MICROS_PER_DOLLAR);
        match fraction.trim_end_matches('0') {
            "" => Ok(()),
            digits => write!(f, ".{digits:0<2}"),
        }
    }
}
