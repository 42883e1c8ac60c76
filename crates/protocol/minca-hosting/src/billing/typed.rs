//! Reads an amount of dollars as a person types it.

use thiserror::Error;

use super::money::Money;

/// The ways to name the currency, before or after the number. Longer ones come first.
const CURRENCY_NAMES: [&str; 5] = ["dollars", "dollar", "us$", "usd", "$"];

/// Why typed text is not one amount of dollars.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TypedAmountError {
    /// The only separator precedes three digits, as in `1,000`.
    #[error(
        "a comma or point before three digits could mean thousands or decimals: write whole \
         dollars without it, such as 1000, or cents with two digits, such as 1.00"
    )]
    Ambiguous,
    /// Any other text.
    #[error("expected US dollars below 100000 with at most two decimals, such as 5 or 12.50")]
    Malformed,
}

impl Money {
    /// Parses an amount that a person has typed, such as `5`, `$5`, `12,5`, `1,000.50` or `-5.00`.
    ///
    /// # Errors
    /// Fails unless `text` can mean only one amount, in whole cents.
    pub fn parse_typed(text: &str) -> Result<Money, TypedAmountError> {
        let text = text.to_ascii_lowercase();
        let (is_negative, number) = split_sign(&text);
        let (whole, cents) = split_cents(number);
        let dollars = without_grouping(whole, &number[whole.len()..])?;

        let amount = match (dollars.as_str(), cents) {
            (dollars, "") => Money::parse_payment(dollars),
            ("", cents) => Money::parse_payment(&format!("0.{cents}")),
            (dollars, cents) => Money::parse_payment(&format!("{dollars}.{cents}")),
        };
        let amount = amount.map_err(|_| TypedAmountError::Malformed)?;
        Ok(if is_negative {
            Money::ZERO - amount
        } else {
            amount
        })
    }
}

/// Returns whether the amount is negative, and its number without the sign and the currency.
fn split_sign(text: &str) -> (bool, &str) {
    let minus = ['-', '−'];
    match text.trim().strip_prefix(minus) {
        Some(rest) => (true, without_currency(rest)),
        None => {
            let number = without_currency(text);
            number
                .strip_prefix(minus)
                .map_or((false, number), |rest| (true, rest))
        }
    }
}

fn without_currency(text: &str) -> &str {
    let text = text.trim();
    let strip = |name: &&str| text.strip_prefix(*name).or(text.strip_suffix(*name));
    CURRENCY_NAMES.iter().find_map(strip).unwrap_or(text).trim()
}

/// Splits at the last comma or point, if at most two characters follow it.
fn split_cents(number: &str) -> (&str, &str) {
    match number.rsplit_once(['.', ',']) {
        Some((whole, cents)) if cents.len() <= 2 => (whole, cents),
        _ => (number, ""),
    }
}

/// Removes the thousands separator from `whole`. `decimals` is the rest of the number, which starts
/// with its decimal separator.
fn without_grouping(whole: &str, decimals: &str) -> Result<String, TypedAmountError> {
    let is_separator = |symbol: char| matches!(symbol, '.' | ',' | '\'') || symbol.is_whitespace();
    let Some((thousands, units)) = whole.split_once(is_separator) else {
        return Ok(whole.to_owned());
    };
    let separator = &whole[thousands.len()..whole.len() - units.len()];

    let digits = format!("{thousands}{units}");
    let is_grouped = (1..=3).contains(&thousands.len())
        && !thousands.starts_with('0')
        && units.len() == 3
        && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_grouped || decimals.starts_with(separator) {
        return Err(TypedAmountError::Malformed);
    }
    if decimals.len() <= 1 && matches!(separator, "." | ",") {
        return Err(TypedAmountError::Ambiguous);
    }
    Ok(digits)
}
