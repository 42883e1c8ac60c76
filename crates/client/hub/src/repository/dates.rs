//! Dates in the user's time zone, and the folder version that a date names.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Result, bail};
use chrono::{DateTime, FixedOffset, Local, NaiveDate, NaiveDateTime, TimeDelta, TimeZone};
use clock::UnixTime;
use hub_core::{Frontier, OpId};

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
    let seconds = match text.parse::<DateTime<FixedOffset>>() {
        Ok(time) => time.timestamp(),
        Err(_) => {
            let time = parse_local(text)?;
            // A change to summer time skips an hour, and the change back repeats one.
            let hour_before = time.checked_sub_signed(TimeDelta::hours(1))?;
            last_occurrence(time).or_else(|| last_occurrence(hour_before))?
        }
    };
    let seconds = u64::try_from(seconds).ok()?;
    Some(UnixTime::from_milliseconds(seconds.saturating_mul(1000)))
}

fn parse_local(text: &str) -> Option<NaiveDateTime> {
    let day = match text {
        "today" => Some(Local::now().date_naive()),
        "yesterday" => Local::now().date_naive().pred_opt(),
        _ => text.parse::<NaiveDate>().ok(),
    };
    match day {
        Some(day) => day.and_hms_opt(23, 59, 59),
        None => LOCAL_FORMATS
            .iter()
            .find_map(|format| NaiveDateTime::parse_from_str(text, format).ok()),
    }
}

/// Returns the last Unix second at which a local clock shows `time`.
fn last_occurrence(time: NaiveDateTime) -> Option<i64> {
    let times = Local.from_local_datetime(&time);
    Some(times.earliest().max(times.latest())?.timestamp())
}

/// Formats an untrusted time as `2026-12-30 14:05:00 +01:00`, which [`parse_date`] accepts.
pub(super) fn format_local(time: UnixTime) -> String {
    let seconds = i64::try_from(time.seconds()).unwrap_or(i64::MAX);
    match Local.timestamp_opt(seconds, 0).single() {
        Some(time) => time.format("%Y-%m-%d %H:%M:%S %:z").to_string(),
        None => "an invalid time".to_owned(),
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
