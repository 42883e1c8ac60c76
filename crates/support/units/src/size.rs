//! Sizes, such as `512MiB` or `20GB`.

use std::ops::RangeInclusive;

use bytesize::{GB, GIB, KB, KIB, MB, MIB, PIB, TB, TIB, Unit};

use crate::{Parser, in_largest_unit, in_range};

/// Far below the point at which budget arithmetic or a TOML integer overflows.
const MAX_SIZE: u64 = PIB;

/// Parses a size such as `512MiB`, `512Mi`, `20gb` or a number of bytes, and returns bytes. The
/// unit's case is ignored. A fraction is rounded to the nearest byte, and an overflow gives
/// `u64::MAX`.
pub fn parse_size(text: &str) -> Option<u64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let number = text.trim_end_matches(|character: char| character.is_ascii_alphabetic());
    let unit: Unit = text[number.len()..].parse().ok()?;
    let unit_bytes = unit * 1_u64;
    let number = number.trim();
    if let Ok(whole) = number.parse::<u64>() {
        return Some(whole.saturating_mul(unit_bytes));
    }
    let number: f64 = number.parse().ok()?;
    let is_valid = number.is_finite() && number >= 0.0;
    is_valid.then(|| (number * unit_bytes as f64).round() as u64)
}

/// Parses a size as [`parse_size`] does. `range` is in bytes.
pub fn size(range: RangeInclusive<u64>) -> impl Parser<u64> {
    move |text: &str| match parse_size(text) {
        Some(bytes) => in_range(bytes, &range, format_size),
        None => Err("expected a size such as 512MiB or 20GB, or a number of bytes".to_owned()),
    }
}

/// Parses a memory budget or a quota. The minimum catches `512` meant as MiB.
pub fn budget() -> impl Parser<u64> {
    size(MIB..=MAX_SIZE)
}

/// Parses a size that may be zero.
pub fn any_size() -> impl Parser<u64> {
    size(0..=MAX_SIZE)
}

/// Formats bytes exactly, in a form that [`parse_size`] reads back.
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

/// Describes bytes with three significant digits, in the decimal units that prices use: `1.25 GB`.
pub fn describe_size(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in ["kB", "MB", "GB", "TB", "PB"] {
        if value >= 999.5 {
            value /= 1_000.0;
            unit = larger;
        }
    }
    let scale = match value {
        ..10.0 => 100.0,
        ..100.0 => 10.0,
        _ => 1.0,
    };
    format!("{} {unit}", (value * scale).round() / scale)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sizes_take_binary_decimal_and_kubernetes_units() {
        for (text, expected) in [
            ("512MiB", 512 << 20),
            ("512Mi", 512 << 20),
            ("536870912", 512 << 20),
            ("1.5 GiB", 3 << 29),
            ("20gb", 20_000_000_000),
            ("4.1GB", 4_100_000_000),
            ("+1e3 MB", 1_000_000_000),
            ("20G", 20_000_000_000),
        ] {
            assert_eq!(budget()(text), Ok(expected));
        }
        for (text, expected) in [
            ("0", "1MiB to 1PiB"),
            ("512", "1MiB to 1PiB"),
            ("99999999999EiB", "1MiB to 1PiB"),
            ("5.36870912e+08", "such as 512MiB"),
            ("inf GB", "such as 512MiB"),
            ("GB", "such as 512MiB"),
            ("-1GB", "such as 512MiB"),
            ("", "such as 512MiB"),
        ] {
            let error = budget()(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn rounding_carries_into_the_next_unit() {
        let sizes = [0, 999, 1_250, 999_499, 999_500, 10 << 30].map(describe_size);
        assert_eq!(
            sizes,
            ["0 B", "999 B", "1.25 kB", "999 kB", "1 MB", "10.7 GB"]
        );
    }

    proptest! {
        #[test]
        fn formatted_sizes_parse_back_exactly(
            number in 1..1_000u64,
            binary in 0..30u32,
            decimal in 0..4u32,
        ) {
            let bytes = (number << binary) * 10u64.pow(decimal);
            prop_assert_eq!(any_size()(&format_size(bytes)), Ok(bytes));
        }
    }
}
