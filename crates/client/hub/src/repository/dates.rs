//! Dates in the user's time zone, and the folder version that a date names.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Result, bail};
use clock::UnixTime;
use hub_core::{Frontier, OpId};
use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::space::Store;

const LOCAL_FORMATS: [&str; 4] = [
    "%Y-%m-%d %H:%M",
    "%Y-%m-%dT%H:%M",
    "%Y-%m-%d %H:%M:%S",
    "%Y-%m-%dT%H:%M:%S",
];

/// Parses `yesterday`, `today`, `2026-12-30`, or a date with a time and an optional offset. A day
/// means its last second. Returns `None` for any other text.
pub(crate) fn parse_date(text: &str) -> Option<UnixTime> {
    parse_in(text, &TimeZone::system())
}

fn parse_in(text: &str, zone: &TimeZone) -> Option<UnixTime> {
    // RFC 3339 has no space before the offset.
    let joined = text.replace(" UTC", "Z").replace(" +", "+");
    let time = match joined.replace(" -", "-").parse::<Timestamp>() {
        Ok(time) => time,
        Err(_) => last_occurrence(parse_local(text, zone)?, zone)?,
    };
    let seconds = u64::try_from(time.as_second()).ok()?;
    Some(UnixTime::from_milliseconds(seconds * 1000))
}

fn parse_local(text: &str, zone: &TimeZone) -> Option<DateTime> {
    let today = zone.to_datetime(Timestamp::now()).date();
    let day = match text {
        "today" => Ok(today),
        "yesterday" => today.yesterday(),
        _ => Date::strptime("%Y-%m-%d", text),
    };
    match day {
        Ok(day) => Some(day.at(23, 59, 59, 0)),
        Err(_) => LOCAL_FORMATS
            .iter()
            .find_map(|format| DateTime::strptime(format, text).ok()),
    }
}

/// Returns when a clock in `zone` last shows `time`. A time that the clock skips falls before the
/// change, so that a day ends before the next begins.
fn last_occurrence(time: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let candidates = zone.to_ambiguous_timestamp(time);
    match candidates.offset() {
        AmbiguousOffset::Gap { .. } => candidates.earlier().ok(),
        _ => candidates.later().ok(),
    }
}

/// Formats an untrusted time as `2026-12-30 14:05:00 +01:00`, which [`parse_date`] accepts.
pub(super) fn format_local(time: UnixTime) -> String {
    match Timestamp::from_second(time.seconds().cast_signed()) {
        Ok(time) => {
            let local = time.to_zoned_datetime(TimeZone::system());
            local.strftime("%Y-%m-%d %H:%M:%S %:z").to_string()
        }
        Err(_) => "an invalid time".to_owned(),
    }
}

/// Returns the version with all of head's changes that had been recorded by `time`, on any device.
pub(super) fn version_at(store: &Store, time: UnixTime) -> Result<Frontier> {
    let mut batches: Vec<_> = store.batches().filter(|batch| batch.is_in_head()).collect();
    batches.reverse();
    let stamps = batches.iter().filter_map(|batch| {
        Some(Stamp {
            last_op: *batch.frontier().last()?,
            base: batch.base(),
            time: batch.time(),
        })
    });
    let ops = last_ops_at(stamps, time, UnixTime::now());
    if !ops.is_empty() {
        return Ok(store.history().canonical(&ops)?);
    }
    let roots = batches.iter().filter(|batch| batch.base().is_empty());
    match roots.map(|batch| batch.time()).min() {
        Some(first) => bail!(
            "there is no version from {} or earlier. The history begins at {}, with the first recording or the \
             last prune: see `hub log`",
            format_local(time),
            format_local(first)
        ),
        None => bail!("nothing has been recorded yet, so no date names a version"),
    }
}

/// A batch's place in the history, and its time by its author's clock.
struct Stamp<'a> {
    last_op: OpId,
    base: &'a [OpId],
    time: UnixTime,
}

/// Returns the last operations of the batches up to `time`. Each batch must follow those that it
/// builds on.
///
/// A batch counts as no older than its base, so that a slow clock cannot bring in later changes. A
/// batch from after `now` counts as being as old as its base, so that a fast clock cannot hide all
/// later history.
fn last_ops_at<'a>(
    batches: impl Iterator<Item = Stamp<'a>>,
    time: UnixTime,
    now: UnixTime,
) -> Vec<OpId> {
    let mut later = HashSet::new();
    let mut ops = BTreeSet::new();
    for batch in batches {
        let is_later = time < batch.time && batch.time <= now;
        if is_later || batch.base.iter().any(|op| later.contains(&op.replica)) {
            later.insert(batch.last_op.replica);
        } else {
            for op in batch.base {
                ops.remove(op);
            }
            ops.insert(batch.last_op);
        }
    }
    ops.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use hub_core::ReplicaId;

    use super::*;

    /// Takes each batch's time and the positions of its base, and returns the positions that `time`
    /// selects.
    fn select(batches: &[(u64, &[u8])], time: u64) -> Vec<u64> {
        let op = |position: u8| OpId::new(position.into(), ReplicaId::from_bytes([position; 16]));
        let bases: Vec<Vec<OpId>> = batches
            .iter()
            .map(|(_, base)| base.iter().copied().map(op).collect())
            .collect();
        let stamps = batches.iter().zip(&bases).zip(0..);
        let stamps = stamps.map(|(((time, _), base), position)| Stamp {
            last_op: op(position),
            base,
            time: UnixTime::from_milliseconds(*time),
        });
        let now = UnixTime::from_milliseconds(100);
        let ops = last_ops_at(stamps, UnixTime::from_milliseconds(time), now);
        ops.iter().map(|op| op.counter).collect()
    }

    #[test]
    fn dates_are_read_in_the_local_zone_also_when_its_clocks_change() {
        // The last hour of 28 March is skipped, and that of 24 October is repeated.
        let zone = TimeZone::posix("<-02>2<-01>,M3.5.0/-1,M10.5.0/0").unwrap();
        let parse = |text| parse_in(text, &zone).map(|time| time.to_string());
        for (text, expected) in [
            ("2026-1-5", "2026-01-06T01:59:59"),
            ("2026-03-28", "2026-03-29T00:59:59"),
            ("2026-10-24", "2026-10-25T01:59:59"),
            ("2026-07-01 9:05", "2026-07-01T10:05:00"),
            ("2026-07-01T09:05:30", "2026-07-01T10:05:30"),
            ("2026-07-01 09:05:00 -03:00", "2026-07-01T12:05:00"),
            ("2026-07-01 09:05:00.25 +0100", "2026-07-01T08:05:00"),
            ("2026-07-01 09:05:00 UTC", "2026-07-01T09:05:00"),
            ("2026-07-01T09:05:00.000Z", "2026-07-01T09:05:00"),
        ] {
            assert_eq!(parse(text), Some(format!("{expected}.000Z")), "{text}");
        }
        for text in ["20260701", "2026-02-30", "1969-01-01", "2026-07-01 x", ""] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_time_selects_all_concurrent_changes_up_to_it() {
        let batches: [(u64, &[u8]); 4] = [(10, &[]), (30, &[0]), (20, &[0]), (40, &[1, 2])];
        assert!(select(&batches, 9).is_empty());
        assert_eq!(select(&batches, 20), [2]);
        assert_eq!(select(&batches, 39), [1, 2]);
        assert_eq!(select(&batches, 40), [3]);
    }

    #[test]
    fn a_wrong_clock_does_not_move_other_changes() {
        assert_eq!(select(&[(10, &[]), (30, &[0]), (1, &[1])], 20), [0]);
        let fast: [(u64, &[u8]); 4] = [(10, &[]), (999, &[0]), (20, &[1]), (30, &[2])];
        assert_eq!(select(&fast, 25), [2]);
    }
}
