//! Parses and formats the quotas and dollar amounts used by `holdfast admin`.

use std::str::FromStr;

use minca_hosting::billing::Money;
use minca_record::json::MAX_SAFE_INTEGER;

/// A smaller number without a unit was probably meant in a larger unit than bytes.
const MIN_PLAIN_BYTES: u64 = 1_000;

/// A subscription's storage quota, as given on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quota {
    /// The host's default quota.
    Default,
    /// A custom quota in bytes.
    Bytes(u64),
}

impl FromStr for Quota {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Quota, Self::Err> {
        if text == "default" {
            return Ok(Quota::Default);
        }
        if let Ok(1..MIN_PLAIN_BYTES) = text.parse() {
            return Err("the unit is missing: write a size such as 20GB, or 20B if you mean bytes");
        }
        // A size with a unit saturates when it overflows, so only a plain number may be this large.
        let is_plain_number = text.parse::<u64>().is_ok();
        let bytes =
            units::parse_size(text).filter(|bytes| is_plain_number || *bytes <= MAX_SAFE_INTEGER);
        bytes
            .map(Quota::Bytes)
            .ok_or("expected `default` or a size, such as 500000000, 20GB or 1.5TiB")
    }
}

/// Formats millionths of a dollar exactly: `$5`, `-$0.038`.
pub(super) fn format_dollars(micros: i64) -> String {
    format!("${}", Money::from_micros(micros)).replace("$-", "-$")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_parse_with_decimal_and_binary_units() {
        for (text, expected) in [
            ("default", Some(Quota::Default)),
            ("0", Some(Quota::Bytes(0))),
            (
                "9007199254740993",
                Some(Quota::Bytes(9_007_199_254_740_993)),
            ),
            ("20GB", Some(Quota::Bytes(20_000_000_000))),
            ("20gb", Some(Quota::Bytes(20_000_000_000))),
            ("20 GB", Some(Quota::Bytes(20_000_000_000))),
            ("1.5G", Some(Quota::Bytes(1_500_000_000))),
            ("10GiB", Some(Quota::Bytes(10 << 30))),
            ("2TiB", Some(Quota::Bytes(2 << 40))),
            ("512k", Some(Quota::Bytes(512_000))),
            ("20B", Some(Quota::Bytes(20))),
            ("1000000", Some(Quota::Bytes(1_000_000))),
            ("999", None),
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
        let error = "20".parse::<Quota>().unwrap_err();
        assert!(error.starts_with("the unit is missing"), "{error}");
    }
}
