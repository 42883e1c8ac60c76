//! Parses the protocol's date-time strings, used in `createdAt` and for sync item timestamps (02
//! §11).

use crate::json::Text;

/// The range of ECMAScript's `Date`, in milliseconds either side of the Unix epoch.
const MAX_TIME_MS: i64 = 8_640_000_000_000_000;

const MS_PER_DAY: i64 = 86_400_000;

/// The timestamp of a version's sync item: `createdAt` in Unix seconds, or 0 if it is invalid or
/// negative (05 §2, 02 §11).
pub fn item_timestamp(created_at: &str) -> u64 {
    let Some(ms) = parse_date_time(created_at) else {
        return 0;
    };
    u64::try_from(ms.div_euclid(1000)).unwrap_or(0)
}

/// Parses exactly ECMAScript's date-time string format into Unix milliseconds. A time without an
/// offset is UTC (02 §11).
pub fn parse_date_time(text: &str) -> Option<i64> {
    let mut parser = Parser {
        rest: text.as_bytes(),
    };
    let days = parser.date()?;
    let within_day = if parser.consume(b'T') {
        parser.time_of_day()?
    } else {
        0
    };
    if !parser.rest.is_empty() {
        return None;
    }
    let ms = days * MS_PER_DAY + within_day;
    (-MAX_TIME_MS..=MAX_TIME_MS).contains(&ms).then_some(ms)
}

/// Whether a client's `Date.parse` might accept `text` (02 §9.3).
///
/// Beyond the standard format, each JavaScript engine accepts forms of its own, and sync of a space
/// would stall if the host refused an access change that clients accept. This function therefore
/// only rejects text without a digit, and `YYYY-MM-DDTHH:mm` with a field out of range.
pub(crate) fn may_be_time(text: &Text) -> bool {
    let rest = text.as_wtf8();
    let has_digit = || rest.iter().any(u8::is_ascii_digit);
    Parser { rest }.fields_in_range().unwrap_or_else(has_digit)
}

/// Whether `text` is a valid time in exactly the `toISOString` format for the years 0000 to 9999:
/// `YYYY-MM-DDTHH:mm:ss.sssZ` (03 §1.1).
pub fn is_iso_string(text: &str) -> bool {
    const FORM: &[u8; 24] = b"dddd-dd-ddTdd:dd:dd.dddZ";
    let bytes = text.as_bytes();
    let has_form = bytes.len() == FORM.len()
        && bytes.iter().zip(FORM).all(|(byte, form)| match form {
            b'd' => byte.is_ascii_digit(),
            other => byte == other,
        });
    // `24:00` parses, but `toISOString` never produces it.
    has_form && bytes.get(11..13) != Some(b"24") && parse_date_time(text).is_some()
}

/// A cursor over the unparsed remainder of a date-time string.
struct Parser<'a> {
    rest: &'a [u8],
}

impl Parser<'_> {
    fn consume(&mut self, byte: u8) -> bool {
        match self.rest.split_first() {
            Some((first, rest)) if *first == byte => {
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    /// A number of exactly `count` digits.
    fn digits(&mut self, count: usize) -> Option<i64> {
        let (digits, rest) = self.rest.split_at_checked(count)?;
        let mut number = 0;
        for digit in digits {
            if !digit.is_ascii_digit() {
                return None;
            }
            number = number * 10 + i64::from(digit - b'0');
        }
        self.rest = rest;
        Some(number)
    }

    /// A number of two digits, no larger than `max`.
    fn two_digits(&mut self, max: i64) -> Option<i64> {
        self.digits(2).filter(|number| *number <= max)
    }

    /// Whether the fields of a leading `YYYY-MM-DDTHH:mm` are in range; `None` for other text.
    fn fields_in_range(&mut self) -> Option<bool> {
        self.year()?;
        let mut in_range = true;
        for (separator, range) in [
            (b'-', 1..=12),
            (b'-', 1..=31),
            (b'T', 0..=24),
            (b':', 0..=59),
        ] {
            self.consume(separator).then_some(())?;
            in_range &= range.contains(&self.digits(2)?);
        }
        Some(in_range)
    }

    /// The date, in days since the Unix epoch.
    fn date(&mut self) -> Option<i64> {
        let year = self.year()?;
        // The month and the day are optional, but a day requires a month.
        let month = if self.consume(b'-') {
            self.two_digits(12)?
        } else {
            1
        };
        let day = if self.consume(b'-') {
            self.two_digits(31)?
        } else {
            1
        };
        if month < 1 || day < 1 || day > days_in_month(year, month) {
            return None;
        }
        Some(days_since_1970(year, month, day))
    }

    fn year(&mut self) -> Option<i64> {
        if self.consume(b'+') {
            return self.digits(6);
        }
        if self.consume(b'-') {
            // ECMAScript explicitly forbids `-000000`.
            return self.digits(6).filter(|year| *year != 0).map(|year| -year);
        }
        self.digits(4)
    }

    /// The part after `T`, in milliseconds from midnight UTC.
    fn time_of_day(&mut self) -> Option<i64> {
        let hour = self.two_digits(24)?;
        if !self.consume(b':') {
            return None;
        }
        let minute = self.two_digits(59)?;
        let mut second = 0;
        let mut ms = 0;
        if self.consume(b':') {
            second = self.two_digits(59)?;
            if self.consume(b'.') {
                ms = self.digits(3)?;
            }
        }
        if hour == 24 && (minute, second, ms) != (0, 0, 0) {
            return None;
        }
        let offset = self.offset_minutes()?;
        Some(((hour * 60 + minute - offset) * 60 + second) * 1000 + ms)
    }

    /// `Z`, `+HH:mm`, `-HH:mm` or nothing, in minutes east of UTC.
    fn offset_minutes(&mut self) -> Option<i64> {
        if self.rest.is_empty() || self.consume(b'Z') {
            return Some(0);
        }
        let sign = if self.consume(b'+') {
            1
        } else if self.consume(b'-') {
            -1
        } else {
            return None;
        };
        let hour = self.two_digits(23)?;
        if !self.consume(b':') {
            return None;
        }
        let minute = self.two_digits(59)?;
        Some(sign * (hour * 60 + minute))
    }
}

fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        4 | 6 | 9 | 11 => 30,
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        _ => 31,
    }
}

/// Days from 1970-01-01 to a day of the proleptic Gregorian calendar (Howard
/// Hinnant's `days_from_civil`): years begin in March, so that a leap day is
/// the last of its year.
fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * 146_097 + day_of_era - 719_468
}
