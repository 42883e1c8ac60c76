//! Amounts and dates as people write and read them.

use std::str::FromStr;

use chrono::{DateTime, NaiveDate, NaiveTime};
use minca_record::json::GREATEST_WHOLE_NUMBER;
use unit_prefix::{NumberPrefix, Prefix};

/// What a subscription's spaces may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quota {
    /// What those of all others may.
    Default,
    /// So many bytes.
    Bytes(u64),
}

impl FromStr for Quota {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Quota, Self::Err> {
        if text == "default" {
            return Ok(Quota::Default);
        }
        let bytes = bytes(text).map(Quota::Bytes);
        bytes.ok_or("expected `default` or a size, such as 500000000, 20GB or 1.5TiB")
    }
}

fn bytes(text: &str) -> Option<u64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let (number, unit) = match text.parse::<NumberPrefix<f64>>().ok()? {
        NumberPrefix::Standalone(_) => return None,
        NumberPrefix::Prefixed(prefix, number) => (number, unit(prefix)?),
    };
    let bytes = (number * unit).round();
    let is_whole = (0.0..=GREATEST_WHOLE_NUMBER as f64).contains(&bytes);
    is_whole.then_some(bytes as u64)
}

fn unit(prefix: Prefix) -> Option<f64> {
    Some(match prefix {
        Prefix::Kilo => 1e3,
        Prefix::Mega => 1e6,
        Prefix::Giga => 1e9,
        Prefix::Tera => 1e12,
        Prefix::Kibi => 2_f64.powi(10),
        Prefix::Mebi => 2_f64.powi(20),
        Prefix::Gibi => 2_f64.powi(30),
        Prefix::Tebi => 2_f64.powi(40),
        _ => return None,
    })
}

/// The second that a date or a time ends with, since 1970. A date is one by UTC, with all of its day.
pub(super) fn second(text: &str) -> Result<u64, &'static str> {
    let end_of_day = NaiveTime::from_hms_opt(23, 59, 59).unwrap_or_default();
    let day = NaiveDate::from_str(text).map(|day| day.and_time(end_of_day).and_utc());
    let time = day.or_else(|_| DateTime::parse_from_rfc3339(text).map(|time| time.to_utc()));
    let seconds = time.ok().map(|time| time.timestamp());
    let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
    seconds.ok_or(
        "expected a date such as 2027-03-31 or a time such as 2027-03-31T12:00:00Z, not before \
         1970",
    )
}

/// The day of a second since 1970, by UTC.
pub(super) fn day(second: u64) -> String {
    formatted(second, "%Y-%m-%d")
}

/// The same with the time of day.
pub(super) fn time(second: u64) -> String {
    formatted(second, "%Y-%m-%d %H:%M:%S UTC")
}

/// One that no calendar has stays a number.
fn formatted(second: u64, format: &str) -> String {
    let seconds = i64::try_from(second).unwrap_or(i64::MAX);
    match DateTime::from_timestamp(seconds, 0) {
        Some(time) => time.format(format).to_string(),
        None => second.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_people_write_them() {
        for (text, expected) in [
            ("default", Some(Quota::Default)),
            ("0", Some(Quota::Bytes(0))),
            (
                "9007199254740993",
                Some(Quota::Bytes(9_007_199_254_740_993)),
            ),
            ("20GB", Some(Quota::Bytes(20_000_000_000))),
            ("20 GB", Some(Quota::Bytes(20_000_000_000))),
            ("1.5G", Some(Quota::Bytes(1_500_000_000))),
            ("10GiB", Some(Quota::Bytes(10 << 30))),
            ("2TiB", Some(Quota::Bytes(2 << 40))),
            ("512k", Some(Quota::Bytes(512_000))),
            ("", None),
            ("GB", None),
            ("1.5", None),
            ("-1GB", None),
            ("NaNGB", None),
            ("infGB", None),
            ("99999TB", None),
            ("a lot", None),
        ] {
            assert_eq!(text.parse().ok(), expected, "{text}");
        }
    }

    #[test]
    fn a_day_is_meant_with_all_of_it_and_reads_the_same_again() {
        for (text, expected) in [
            ("1970-01-01", Some(86_399)),
            ("2027-03-31", Some(1_806_537_599)),
            ("2027-03-31T12:00:00Z", Some(1_806_494_400)),
            ("2027-03-31T14:00:00+02:00", Some(1_806_494_400)),
            ("1969-12-31", None),
            ("2027-02-29", None),
            ("31.3.2027", None),
            ("tomorrow", None),
        ] {
            assert_eq!(second(text).ok(), expected, "{text}");
        }
        assert_eq!(day(second("2027-03-31").unwrap()), "2027-03-31");
        assert_eq!(time(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(day(u64::MAX), u64::MAX.to_string());
    }
}
