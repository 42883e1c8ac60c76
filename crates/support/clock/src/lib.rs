//! The wall clock. Every crate that needs the current time reads it here; sans-I/O crates take it
//! as an argument instead.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::date;

/// Returns the current Unix time in seconds, or 0 if the system clock is before 1970.
pub fn unix_seconds() -> u64 {
    UnixTime::now().seconds()
}

/// A timestamp in milliseconds since the Unix epoch. It displays in ECMAScript's `toISOString`
/// format, as used for `createdAt` (02 §11).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixTime {
    milliseconds: u64,
}

impl UnixTime {
    /// The last millisecond of the year 9999. `toISOString` uses a different format after it.
    pub const MAX: UnixTime = UnixTime {
        milliseconds: 253_402_300_799_999,
    };

    /// Returns the system time, or the epoch if the clock is set earlier.
    pub fn now() -> UnixTime {
        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        UnixTime::from_milliseconds(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    /// Creates a timestamp from milliseconds since the epoch, clamped to [`MAX`](Self::MAX).
    pub fn from_milliseconds(milliseconds: u64) -> UnixTime {
        UnixTime {
            milliseconds: milliseconds.min(UnixTime::MAX.milliseconds),
        }
    }

    /// Returns the milliseconds since the epoch.
    pub fn milliseconds(self) -> u64 {
        self.milliseconds
    }

    /// Returns the whole seconds since the epoch.
    pub fn seconds(self) -> u64 {
        self.milliseconds / 1000
    }
}

impl fmt::Display for UnixTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A `jiff::Timestamp` ends a day before `MAX`.
        let epoch = date(1970, 1, 1).at(0, 0, 0, 0);
        let time = epoch.saturating_add(Duration::from_millis(self.milliseconds));
        write!(f, "{time:.3}Z")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::time::{is_iso_string, parse_date_time};
    use proptest::prelude::*;

    #[test]
    fn display_matches_ecmascript_iso_strings() {
        let formatted = |ms| UnixTime::from_milliseconds(ms).to_string();
        assert_eq!(formatted(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(formatted(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(formatted(1_790_424_000_000), "2026-09-26T12:00:00.000Z");
        assert_eq!(formatted(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    proptest! {
        #[test]
        fn display_round_trips(ms in 0u64..=253_402_300_799_999) {
            let formatted = UnixTime::from_milliseconds(ms).to_string();
            prop_assert!(is_iso_string(&formatted));
            prop_assert_eq!(parse_date_time(&formatted), i64::try_from(ms).ok());
        }
    }
}
