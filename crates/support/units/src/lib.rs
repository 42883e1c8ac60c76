//! Parses and formats sizes, durations, dates and counts, so that every command, setting and page
//! accepts and prints them in the same way.

mod count;
mod date;
mod duration;
mod size;

use std::ops::RangeInclusive;

pub use count::{count, format_grouped, plural, positive};
pub use date::{
    format_date, format_long_date, format_time, format_time_without_zone, parse_timestamp,
};
pub use duration::{
    DAY, cpu_time, days, describe_duration, describe_duration_roughly, format_duration,
    parse_duration, seconds, timeout,
};
pub use size::{any_size, budget, describe_size, format_size, parse_size, size};

/// A function that parses a value, or says what it expected. It can serve as clap's `value_parser`.
pub trait Parser<T>: Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {}

impl<T, F: Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static> Parser<T> for F {}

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
