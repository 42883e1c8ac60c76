//! Value parsers for durations, sizes and counts, and formatting that they read back exactly.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytesize::{ByteSize, GB, GIB, KB, KIB, MB, MIB, PIB, TB, TIB};
use clap::builder::TypedValueParser;

/// Seconds in a day.
pub const DAY: u64 = 24 * 60 * 60;

/// Far below the point at which budget arithmetic or a TOML integer overflows.
const MAX_SIZE: u64 = PIB;

/// Parses a duration of whole seconds. `range` is in seconds.
pub fn seconds(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = Duration> {
    let range = Duration::from_secs(*range.start())..=Duration::from_secs(*range.end());
    move |text: &str| parse_duration(text, Duration::from_secs(1), &range)
}

/// Parses a timeout or an interval. The maximum catches `5M`, which is five months.
pub fn timeout() -> impl TypedValueParser<Value = Duration> {
    seconds(1..=7 * DAY)
}

/// Parses an amount of CPU time, in whole milliseconds.
pub fn cpu_time(text: &str) -> Result<Duration, String> {
    let millisecond = Duration::from_millis(1);
    parse_duration(text, millisecond, &(millisecond..=Duration::from_secs(DAY)))
}

/// Parses a size such as `512MiB`, `512Mi`, `20GB` or a number of bytes. `range` is in bytes.
pub fn size(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| match text.parse::<ByteSize>() {
        // An overflow saturates, so it is out of range.
        Ok(size) => in_range(size.as_u64(), &range, format_size),
        Err(_) => Err("expected a size such as 512MiB or 20GB, or a number of bytes".to_owned()),
    }
}

/// Parses a memory budget or a quota. The minimum catches `512` meant as MiB.
pub fn budget() -> impl TypedValueParser<Value = u64> {
    size(MIB..=MAX_SIZE)
}

/// Parses a size that may be zero.
pub fn any_size() -> impl TypedValueParser<Value = u64> {
    size(0..=MAX_SIZE)
}

/// Parses a whole number in `range`.
pub fn count(range: RangeInclusive<u32>) -> impl TypedValueParser<Value = u32> {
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
pub fn positive() -> impl TypedValueParser<Value = u32> {
    count(1..=u32::MAX)
}

fn parse_duration(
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

fn in_range<T: PartialOrd + Copy>(
    value: T,
    range: &RangeInclusive<T>,
    format: fn(T) -> String,
) -> Result<T, String> {
    if range.contains(&value) {
        Ok(value)
    } else {
        Err(out_of_range(range, format))
    }
}

fn out_of_range<T: Copy>(range: &RangeInclusive<T>, format: fn(T) -> String) -> String {
    let min = format(*range.start());
    let max = format(*range.end());
    format!("expected {min} to {max}")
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

/// Formats bytes exactly. bytesize would round.
pub fn format_size(bytes: u64) -> String {
    let units = [
        (PIB, "PiB"),
        (TIB, "TiB"),
        (TB, "TB"),
        (GIB, "GiB"),
        (GB, "GB"),
        (MIB, "MiB"),
        (MB, "MB"),
        (KIB, "KiB"),
        (KB, "kB"),
    ];
    in_largest_unit(bytes, &units, "B")
}

/// `1 space` or `2 spaces`. The noun must form its plural with `s`, or end in `entry`.
pub fn plural(number: u64, noun: &str) -> String {
    match (number, noun.strip_suffix("entry")) {
        (1, _) => format!("1 {noun}"),
        (_, Some(qualifier)) => format!("{number} {qualifier}entries"),
        (_, None) => format!("{number} {noun}s"),
    }
}

/// Uses the first of `units` that divides `value`.
fn in_largest_unit(value: u64, units: &[(u64, &str)], base_unit: &str) -> String {
    let divides = |(factor, _): &(u64, &str)| value > 0 && value.is_multiple_of(*factor);
    let (factor, unit) = units
        .iter()
        .copied()
        .find(divides)
        .unwrap_or((1, base_unit));
    format!("{}{unit}", value / factor)
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use proptest::prelude::*;

    use super::*;

    fn parse<P: TypedValueParser>(parser: P, text: &str) -> Result<P::Value, String> {
        let parsed = parser.parse_ref(&clap::Command::new("test"), None, text.as_ref());
        parsed.map_err(|error| error.source().unwrap().to_string())
    }

    #[test]
    fn durations_need_a_unit_and_are_never_rounded() {
        for (text, expected) in [("15s", 15), ("1h30m", 5_400), ("1.5m", 90), ("2000ms", 2)] {
            assert_eq!(parse(timeout(), text), Ok(Duration::from_secs(expected)));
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
            let error = parse(timeout(), text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        assert_eq!(cpu_time("1500ms"), Ok(Duration::from_millis(1_500)));
        assert_eq!(
            cpu_time("1500us").unwrap_err(),
            "expected a multiple of 1ms"
        );
    }

    #[test]
    fn sizes_take_binary_decimal_and_kubernetes_units() {
        for (text, expected) in [
            ("512MiB", 512 << 20),
            ("512Mi", 512 << 20),
            ("536870912", 512 << 20),
            ("1.5 GiB", 3 << 29),
            ("20G", 20_000_000_000),
        ] {
            assert_eq!(parse(budget(), text), Ok(expected));
        }
        for (text, expected) in [
            ("0", "1MiB to 1PiB"),
            ("512", "1MiB to 1PiB"),
            ("99999999999EiB", "1MiB to 1PiB"),
            ("5.36870912e+08", "such as 512MiB"),
            ("-1GB", "such as 512MiB"),
            ("", "such as 512MiB"),
        ] {
            let error = parse(budget(), text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn formatted_values_parse_back_exactly(
            number in 1..1_000u64,
            binary in 0..30u32,
            decimal in 0..4u32,
        ) {
            let value = (number << binary) * 10u64.pow(decimal);
            prop_assert_eq!(parse(size(0..=MAX_SIZE), &format_size(value)), Ok(value));
            let duration = Duration::from_millis(value % (3_650 * DAY * 1_000));
            let any = Duration::ZERO..=Duration::MAX;
            let parsed = parse_duration(&format_duration(duration), Duration::from_millis(1), &any);
            prop_assert_eq!(parsed, Ok(duration));
        }
    }

    #[test]
    fn only_one_is_singular() {
        let counts = [0, 1, 2].map(|number| plural(number, "space"));
        assert_eq!(counts, ["0 spaces", "1 space", "2 spaces"]);
    }
}
