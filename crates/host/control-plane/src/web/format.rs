//! Formats numbers for templates. The formatters are trait methods, because templates pass a function's
//! arguments by reference.

use chrono::DateTime;

/// Formats counts, sizes and times.
pub trait FormatNumber {
    /// With thousands separators: `1,234`.
    fn grouped(self) -> String;
    /// With a noun that forms its plural with `s`: `1 day`, `30 days`.
    fn counted(self, noun: &str) -> String;
    /// Bytes in decimal units, as prices use them: `1.25 GB`.
    fn size(self) -> String;
    /// Seconds in the largest unit that fits, rounded down: `3 minutes`.
    fn duration(self) -> String;
    /// Seconds since 1970 as a date in UTC.
    fn date(self) -> String;
    /// The same date for subscribers: `5 March 2027`.
    fn long_date(self) -> String;
    /// Seconds since 1970 as a date and time in UTC.
    fn time(self) -> String;
}

impl FormatNumber for u64 {
    fn grouped(self) -> String {
        match self {
            ..1_000 => self.to_string(),
            _ => format!("{},{:03}", (self / 1_000).grouped(), self % 1_000),
        }
    }

    fn counted(self, noun: &str) -> String {
        let suffix = if self == 1 { "" } else { "s" };
        format!("{} {noun}{suffix}", self.grouped())
    }

    fn size(self) -> String {
        let mut value = self as f64;
        let mut unit = "B";
        for larger in ["kB", "MB", "GB", "TB", "PB"] {
            if value >= 999.5 {
                (value, unit) = (value / 1_000.0, larger);
            }
        }
        // Three significant digits.
        let scale = match value {
            ..10.0 => 100.0,
            ..100.0 => 10.0,
            _ => 1.0,
        };
        format!("{} {unit}", (value * scale).round() / scale)
    }

    fn duration(self) -> String {
        match self {
            ..60 => self.counted("second"),
            60..3_600 => (self / 60).counted("minute"),
            3_600..86_400 => (self / 3_600).counted("hour"),
            _ => (self / 86_400).counted("day"),
        }
    }

    fn date(self) -> String {
        timestamp(self, "%Y-%m-%d")
    }

    fn long_date(self) -> String {
        timestamp(self, "%-d %B %Y")
    }

    fn time(self) -> String {
        timestamp(self, "%Y-%m-%d %H:%M:%S")
    }
}

/// Falls back to the raw number if it is out of range.
fn timestamp(seconds: u64, format: &str) -> String {
    let time = DateTime::from_timestamp(seconds.try_into().unwrap_or(i64::MAX), 0);
    time.map_or(seconds.to_string(), |time| time.format(format).to_string())
}

/// Formats millionths of a dollar.
pub trait FormatMoney {
    /// Rounded to 1 to 6 `decimals`: `−$1,250.50`.
    fn dollars(self, decimals: u32) -> String;
}

impl FormatMoney for i64 {
    fn dollars(self, decimals: u32) -> String {
        let step = 10_u64.pow(6 - decimals);
        let per_dollar = 10_u64.pow(decimals);
        let steps = (self.unsigned_abs() + step / 2) / step;
        let sign = if self < 0 { "−" } else { "" };
        let whole = (steps / per_dollar).grouped();
        let width = decimals as usize;
        format!("{sign}${whole}.{:0width$}", steps % per_dollar)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_carries_into_the_next_unit() {
        let sizes = [0, 999, 1_250, 999_499, 999_500, 10 << 30].map(u64::size);
        assert_eq!(
            sizes,
            ["0 B", "999 B", "1.25 kB", "999 kB", "1 MB", "10.7 GB"]
        );
        assert_eq!(999_995_000.dollars(2), "$1,000.00");
        assert_eq!((-3_333).dollars(6), "−$0.003333");
        assert_eq!(i64::MIN.dollars(2), "−$9,223,372,036,854.78");
        assert_eq!(u64::MAX.date(), u64::MAX.to_string());
    }
}
