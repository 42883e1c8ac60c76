//! Formats numbers for templates. The formatters are trait methods, because templates pass a
//! function's arguments by reference.

use std::time::Duration;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

/// Formats counts, sizes and times.
pub trait FormatNumber {
    /// Formats the number with thousands separators: `1,234`.
    fn grouped(self) -> String;
    /// Formats the number followed by `noun`, which must form its plural with `s`: `1 day`,
    /// `30 days`.
    fn counted(self, noun: &str) -> String;
    /// Formats a number of bytes in decimal units, which prices use too: `1.25 GB`.
    fn size(self) -> String;
    /// Formats a number of seconds in the largest unit that fits, rounded down: `3 minutes`.
    fn duration(self) -> String;
    /// Seconds since 1970 as a date in UTC.
    fn date(self) -> String;
    /// Formats a time in seconds since 1970 as a UTC date in the long form that subscribers see:
    /// `5 March 2027`.
    fn long_date(self) -> String;
    /// Seconds since 1970 as a date and time in UTC.
    fn time(self) -> String;
}

impl FormatNumber for u64 {
    fn grouped(self) -> String {
        units::format_grouped(self)
    }

    fn counted(self, noun: &str) -> String {
        units::plural(self.grouped(), noun)
    }

    fn size(self) -> String {
        units::describe_size(self)
    }

    fn duration(self) -> String {
        units::describe_duration_roughly(Duration::from_secs(self))
    }

    fn date(self) -> String {
        units::format_date(self)
    }

    fn long_date(self) -> String {
        units::format_long_date(self)
    }

    fn time(self) -> String {
        units::format_time_without_zone(self)
    }
}

/// In millionths of a dollar.
const CENT: i64 = 10_000;

/// Formats millionths of a dollar.
pub trait FormatMoney {
    /// Formats an amount in millionths of a dollar as dollars, such as `−$1,250.50`. The amount is
    /// rounded to `decimals` decimal places, which must be 1 to 6.
    fn dollars(self, decimals: u32) -> String;
    /// Formats a cost or a quote, rounded up to a cent: `$0.17`, `less than $0.01`.
    fn quote(self) -> String;
    /// Formats an amount without rounding it: `$5.00`, `$5.003127`.
    fn exact(self) -> String;
}

impl FormatMoney for i64 {
    fn dollars(self, decimals: u32) -> String {
        let step = 10_u64.pow(6 - decimals);
        let per_dollar = 10_u64.pow(decimals);
        let steps = (self.unsigned_abs() + step / 2) / step;
        let sign = if self < 0 && steps > 0 { "−" } else { "" };
        let whole = (steps / per_dollar).grouped();
        let width = decimals as usize;
        format!("{sign}${whole}.{:0width$}", steps % per_dollar)
    }

    fn quote(self) -> String {
        match self {
            1..CENT => "less than $0.01".to_owned(),
            _ => self.saturating_add(CENT / 2 - 1).dollars(2),
        }
    }

    fn exact(self) -> String {
        self.dollars(if self % CENT == 0 { 2 } else { 6 })
    }
}

/// Returns the start of a space's id, which is enough to tell one person's spaces apart.
pub(crate) fn short_id(space: &impl ToString) -> String {
    space.to_string().chars().take(8).collect()
}

/// Returns the last ten characters of an account's DID, which a user gives to the operator to ask
/// for approval. A shorter code could be forged by creating accounts until one matches.
pub fn approval_code(did: &str) -> &str {
    did.get(did.len().saturating_sub(10)..).unwrap_or_default()
}

/// Names a subscription for its subscriber. All DIDs start alike, so an account gets its id's end.
pub(crate) fn name_subscription(id: &SubscriptionId) -> String {
    match id {
        SubscriptionId::Space(space) => format!("The shared space {}...", short_id(space)),
        SubscriptionId::Account(did) => {
            let did = did.to_string();
            format!(
                "The account with the subscription ...{}",
                &did[did.len() - 8..]
            )
        }
    }
}

/// Returns a sentence, with a leading blank, that names the `spaces` of a notice, if it has any.
pub(crate) fn name_spaces(spaces: &[ContentId]) -> String {
    let ids: Vec<String> = spaces.iter().map(short_id).collect();
    if ids.is_empty() {
        return String::new();
    }
    format!(
        " This concerns spaces whose IDs start with {}.",
        ids.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_carries_into_the_next_unit() {
        assert_eq!(999_995_000.dollars(2), "$1,000.00");
        assert_eq!((-3_333).dollars(2), "$0.00");
        assert_eq!((-3_333).dollars(6), "−$0.003333");
        assert_eq!(i64::MIN.dollars(2), "−$9,223,372,036,854.78");
    }

    #[test]
    fn a_quote_is_rounded_up_and_an_exact_amount_is_not() {
        for (micros, quote, exact) in [
            (0, "$0.00", "$0.00"),
            (9_999, "less than $0.01", "$0.009999"),
            (160_000, "$0.16", "$0.16"),
            (160_001, "$0.17", "$0.160001"),
        ] {
            assert_eq!([micros.quote(), micros.exact()], [quote, exact]);
        }
    }
}
