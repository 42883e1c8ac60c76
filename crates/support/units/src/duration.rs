//! Durations, such as `15s`, `1h30m` or `30d`.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::{Parser, count, format_grouped, in_largest_unit, in_range, out_of_range, plural};

/// Seconds in a day.
pub const DAY: u64 = 24 * 60 * 60;

/// The length in seconds and the name of each unit in prose, from the largest to the smallest.
const NAMED_UNITS: [(u64, &str); 4] =
    [(DAY, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];

/// Parses a duration of whole seconds. `range` is in seconds.
pub fn seconds(range: RangeInclusive<u64>) -> impl Parser<Duration> {
    let range = Duration::from_secs(*range.start())..=Duration::from_secs(*range.end());
    move |text: &str| parse_multiple(text, Duration::from_secs(1), &range)
}

/// Parses a timeout or an interval. The maximum catches `5M`, which is five months.
pub fn timeout() -> impl Parser<Duration> {
    seconds(1..=7 * DAY)
}

/// Parses an amount of CPU time, in whole milliseconds.
pub fn cpu_time(text: &str) -> Result<Duration, String> {
    let millisecond = Duration::from_millis(1);
    parse_multiple(text, millisecond, &(millisecond..=Duration::from_secs(DAY)))
}

/// Parses a number of days, or a duration of whole days such as `30d`. `range` is in days.
pub fn days(range: RangeInclusive<u32>) -> impl Parser<u32> {
    let parse_count = count(range);
    move |text: &str| match parse_duration(text).map(|duration| duration.as_nanos()) {
        Ok(nanoseconds) => {
            let day = Duration::from_secs(DAY).as_nanos();
            if !nanoseconds.is_multiple_of(day) {
                return Err("expected a multiple of 1d".to_owned());
            }
            parse_count(&(nanoseconds / day).to_string())
        }
        Err(_) => parse_count(text),
    }
}

/// Parses a duration of any length and precision.
///
/// # Errors
/// The text is not a duration with a unit. The message says what was expected.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_multiple(
        text,
        Duration::from_nanos(1),
        &(Duration::ZERO..=Duration::MAX),
    )
}

/// Parses a duration that must be a multiple of `resolution`, and within `range`.
fn parse_multiple(
    text: &str,
    resolution: Duration,
    range: &RangeInclusive<Duration>,
) -> Result<Duration, String> {
    let duration =
        humantime::parse_duration(text).map_err(|error| match (text.parse::<u64>(), error) {
            (Ok(number), _) => format!("a duration needs a unit: use e.g. {number}s"),
            (_, humantime::DurationError::NumberOverflow) => out_of_range(range, format_duration),
            _ => "expected a duration such as 15s, 5m, 1h30m or 30d".to_owned(),
        })?;
    if !duration.as_nanos().is_multiple_of(resolution.as_nanos()) {
        let resolution = format_duration(resolution);
        return Err(format!("expected a multiple of {resolution}"));
    }
    in_range(duration, range, format_duration)
}

/// Formats whole milliseconds. humantime would write 90 days as `2months 29days 2h 52m 48s`.
pub fn format_duration(duration: Duration) -> String {
    let units = [
        (DAY * 1_000, "d"),
        (3_600_000, "h"),
        (60_000, "m"),
        (1_000, "s"),
    ];
    match u64::try_from(duration.as_millis()).unwrap_or(u64::MAX) {
        0 => "0s".to_owned(),
        milliseconds => in_largest_unit(milliseconds, &units, "ms"),
    }
}

/// Describes a duration in whole seconds: `1 day 12 hours`. Less than a second gives an empty text.
pub fn describe_duration(duration: Duration) -> String {
    let mut rest = duration.as_secs();
    let mut parts = Vec::new();
    for (length, name) in NAMED_UNITS {
        if rest >= length {
            parts.push(plural(rest / length, name));
        }
        rest %= length;
    }
    parts.join(" ")
}

/// Describes a duration in the largest unit that fits, rounded down: `3 minutes`.
pub fn describe_duration_roughly(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let unit = NAMED_UNITS
        .into_iter()
        .find(|(length, _)| seconds >= *length);
    let (length, name) = unit.unwrap_or((1, "second"));
    plural(format_grouped(seconds / length), name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_need_a_unit_and_are_never_rounded() {
        for (text, expected) in [("15s", 15), ("1h30m", 5_400), ("1.5m", 90), ("2000ms", 2)] {
            assert_eq!(timeout()(text), Ok(Duration::from_secs(expected)));
        }
        for (text, expected) in [
            ("15", "use e.g. 15s"),
            ("1500ms", "a multiple of 1s"),
            ("0s", "1s to 7d"),
            ("5M", "1s to 7d"),
            ("99999999999999999999d", "1s to 7d"),
            ("-1s", "such as 15s"),
            ("", "such as 15s"),
        ] {
            let error = timeout()(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        assert_eq!(cpu_time("1500ms"), Ok(Duration::from_millis(1_500)));
        assert_eq!(
            cpu_time("1500us").unwrap_err(),
            "expected a multiple of 1ms"
        );
    }

    #[test]
    fn days_are_a_number_or_a_duration() {
        for text in ["14", "14d", "2w", "336h"] {
            assert_eq!(days(1..=365)(text), Ok(14), "{text}");
        }
        for text in ["0", "0d", "366", "366d", "soon"] {
            let error = days(1..=365)(text).unwrap_err();
            assert_eq!(error, "expected a whole number from 1 to 365");
        }
        assert_eq!(
            days(0..=365)("36h").unwrap_err(),
            "expected a multiple of 1d"
        );
    }

    #[test]
    fn descriptions_name_their_units() {
        let durations = [0, 59, 60, 7_199, 1_000 * DAY].map(Duration::from_secs);
        assert_eq!(
            durations.map(describe_duration_roughly),
            [
                "0 seconds",
                "59 seconds",
                "1 minute",
                "1 hour",
                "1,000 days"
            ]
        );
        assert_eq!(
            describe_duration(Duration::from_secs(DAY + 120)),
            "1 day 2 minutes"
        );
    }

    proptest! {
        #[test]
        fn formatted_durations_parse_back_exactly(number in 0..1_000u64, unit in 0..5usize) {
            let milliseconds = number * [1, 1_000, 60_000, 3_600_000, DAY * 1_000][unit];
            let duration = Duration::from_millis(milliseconds);
            prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
    }
}
