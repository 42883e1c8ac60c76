//! Dates and times. All are in UTC, and are passed as Unix seconds.

use std::time::Duration;

use jiff::civil::{Date, DateTime, date};
use jiff::fmt::temporal::Pieces;

/// Times count from here, because a `jiff::Timestamp` cannot hold 9999-12-31.
const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Parses an RFC 3339 time or a date into Unix seconds. A date means the last second of that day in
/// UTC.
///
/// # Errors
/// The text has another form, or names a time before 1970.
pub fn parse_timestamp(text: &str) -> Result<u64, &'static str> {
    let seconds = match Date::strptime("%Y-%m-%d", text) {
        Ok(day) => Some(day.at(23, 59, 59, 0).duration_since(EPOCH).as_secs()),
        Err(_) => parse_rfc3339(text),
    };
    let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
    seconds.ok_or(
        "expected a date such as 2027-03-31 or a time such as 2027-03-31T12:00:00Z, not before \
         1970",
    )
}

fn parse_rfc3339(text: &str) -> Option<i64> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset = pieces.to_numeric_offset()?.seconds();
    Some(local.duration_since(EPOCH).as_secs() - i64::from(offset))
}

/// Formats a date as `2027-03-05`.
pub fn format_date(timestamp: u64) -> String {
    format_timestamp(timestamp, "%Y-%m-%d")
}

/// Formats a date as `5 March 2027`.
pub fn format_long_date(timestamp: u64) -> String {
    format_timestamp(timestamp, "%-d %B %Y")
}

/// Formats a time as `2027-03-05 12:00:00 UTC`.
pub fn format_time(timestamp: u64) -> String {
    format_timestamp(timestamp, "%Y-%m-%d %H:%M:%S UTC")
}

/// Formats a time as `2027-03-05 12:00:00`, for a page that states the time zone elsewhere.
pub fn format_time_without_zone(timestamp: u64) -> String {
    format_timestamp(timestamp, "%Y-%m-%d %H:%M:%S")
}

/// Falls back to the raw number if the timestamp is out of range.
fn format_timestamp(timestamp: u64, format: &str) -> String {
    match EPOCH.checked_add(Duration::from_secs(timestamp)) {
        Ok(time) => time.strftime(format).to_string(),
        Err(_) => timestamp.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_parse_to_the_end_of_the_day_and_round_trip() {
        for (text, expected) in [
            ("1970-01-01", Some(86_399)),
            ("2027-03-31", Some(1_806_537_599)),
            ("2027-03-31T12:00:00Z", Some(1_806_494_400)),
            ("2027-03-31T14:00:00+02:00", Some(1_806_494_400)),
            ("2027-03-31 12:00:00.5Z", Some(1_806_494_400)),
            ("2027-3-31", Some(1_806_537_599)),
            ("9999-12-31", Some(253_402_300_799)),
            ("9999-12-31T23:59:59Z", Some(253_402_300_799)),
            ("2027-03-31T12:00:00", None),
            ("1969-12-31", None),
            ("2027-02-29", None),
            ("31.3.2027", None),
            ("tomorrow", None),
        ] {
            assert_eq!(parse_timestamp(text).ok(), expected, "{text}");
        }
        assert_eq!(
            format_date(parse_timestamp("2027-03-31").unwrap()),
            "2027-03-31"
        );
        assert_eq!(format_date(253_402_300_799), "9999-12-31");
        assert_eq!(format_long_date(0), "1 January 1970");
        assert_eq!(format_time_without_zone(61), "1970-01-01 00:01:01");
        assert_eq!(format_time(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(format_date(u64::MAX), u64::MAX.to_string());
    }
}
