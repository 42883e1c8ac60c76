//! Whole numbers, and nouns that are counted.

use std::fmt::Display;
use std::ops::RangeInclusive;

use crate::Parser;

/// Parses a whole number in `range`.
pub fn count(range: RangeInclusive<u32>) -> impl Parser<u32> {
    move |text: &str| {
        let count = text.parse().ok().filter(|count| range.contains(count));
        count.ok_or_else(|| {
            let min = range.start();
            let max = range.end();
            format!("expected a whole number from {min} to {max}")
        })
    }
}

/// Parses a whole number of at least 1.
pub fn positive() -> impl Parser<u32> {
    count(1..=u32::MAX)
}

/// Formats a number with thousands separators: `1,234`.
pub fn format_grouped(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", format_grouped(number / 1_000), number % 1_000),
    }
}

/// `1 space` or `2 spaces`. The noun must form its plural with `s`, or end in `entry`.
pub fn plural(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    match (number.as_str(), noun.strip_suffix("entry")) {
        ("1", _) => format!("1 {noun}"),
        (_, Some(qualifier)) => format!("{number} {qualifier}entries"),
        (_, None) => format!("{number} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let counts = [0, 1, 2].map(|number| plural(number, "space"));
        assert_eq!(counts, ["0 spaces", "1 space", "2 spaces"]);
        assert_eq!(plural(2, "log entry"), "2 log entries");
        assert_eq!(plural(format_grouped(1_002_003), "day"), "1,002,003 days");
    }
}
