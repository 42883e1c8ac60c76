//! Defers the recording of files that keep changing, because every recorded state stays in the
//! history.
//!
//! Each recording lengthens a file's *quiet period*. A change that follows a recording within that
//! period is deferred until the file has been unchanged for that long, or until a deadline. Any
//! other change waits only for the write to end.
//!
//! Any save may be the last before a laptop is closed. The wait is therefore short, until the
//! file's recent recordings have cost a noticeable part of a quota.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Each recording adds one second to the quiet period for every this many bytes of the file, within
/// [`MIN_STEP`] and [`MAX_STEP`]. Small files are cheap to store, so more of their edits are
/// recorded at once.
const BYTES_PER_STEP_SECOND: f64 = 20_000.0;
const MIN_STEP: Duration = Duration::from_millis(500);
const MAX_STEP: Duration = Duration::from_secs(5);
const MAX_QUIET_PERIOD: Duration = Duration::from_secs(30);
/// The longest time for which a file must stay unchanged, until its recordings since the last reset
/// add up to [`SHORT_WAIT_BYTES`].
const SHORT_WAIT: Duration = Duration::from_secs(8);
const SHORT_WAIT_BYTES: u64 = 50_000_000;
/// A file's quiet period is reset once the file has needed no recording for this long.
const RESET_AFTER: Duration = Duration::from_secs(120);
/// A file that keeps changing is recorded after this many quiet periods, within [`MIN_DEFERRAL`]
/// and [`MAX_DEFERRAL`].
const QUIET_PERIODS_PER_DEFERRAL: u32 = 10;
const MIN_DEFERRAL: Duration = Duration::from_secs(60);
const MAX_DEFERRAL: Duration = Duration::from_secs(300);
/// A write counts as finished once the file has been unchanged for one second per megabyte, up to
/// this time.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(1);
/// If a file changed while it was read, the next forced attempt waits for this multiple of the
/// failed attempt's duration. Such a file then leaves most of the time to the other files.
const RETRY_FACTOR: u32 = 10;

/// The recently recorded files and the deferred files, by path.
#[derive(Default)]
pub(super) struct Pacer {
    recent: HashMap<String, RecentFile>,
    deferred: HashMap<String, DeferredFile>,
}

struct RecentFile {
    recorded_at: Instant,
    quiet_period: Duration,
    /// The sum of the file's sizes at its recordings.
    recorded_bytes: u64,
}

#[derive(Clone, Copy)]
struct DeferredFile {
    /// How long the file must stay unchanged.
    quiet_period: Duration,
    /// The time of the last change that a scan has seen.
    changed_at: Instant,
    /// When the file is recorded even if it is still changing.
    deadline: Instant,
    /// Whether [`Pacer::release`] has already advanced the deadline.
    is_released: bool,
}

impl DeferredFile {
    fn due_at(&self) -> Instant {
        self.deadline.min(self.changed_at + self.quiet_period)
    }
}

/// The decisions about the changed files of one scan.
#[derive(Default)]
pub(super) struct Decisions {
    /// The files to record, with their sizes in bytes.
    admitted: HashMap<String, u64>,
    deferred: HashMap<String, DeferredFile>,
}

impl Pacer {
    /// Returns whether to leave the changed file at `path` to a later scan, and adds the answer to
    /// `decisions`. `size` is in bytes, and `age` is the time from the file's last change to `now`.
    pub(super) fn defers(
        &self,
        decisions: &mut Decisions,
        path: &str,
        size: u64,
        age: Duration,
        now: Instant,
    ) -> bool {
        let Some(changed_at) = now.checked_sub(age).filter(|_| age < RESET_AFTER) else {
            return false;
        };
        let known = self.deferred.get(path).copied();
        let mut file = known.unwrap_or_else(|| self.first_deferral(path, now));
        let settling_time = Duration::from_micros(size).min(MAX_SETTLING_TIME);
        file.quiet_period = file.quiet_period.max(settling_time);
        file.changed_at = changed_at;
        let is_deferred = now < file.due_at();
        if is_deferred {
            decisions.deferred.insert(path.to_owned(), file);
        } else {
            decisions.admitted.insert(path.to_owned(), size);
        }
        is_deferred
    }

    fn first_deferral(&self, path: &str, now: Instant) -> DeferredFile {
        let recent = self.recent.get(path);
        let recent = recent.filter(|file| now < file.recorded_at + file.quiet_period);
        let quiet_period = recent.map_or(Duration::ZERO, |file| file.quiet_period);
        let is_costly = recent.is_some_and(|file| file.recorded_bytes >= SHORT_WAIT_BYTES);
        let deferral = quiet_period * QUIET_PERIODS_PER_DEFERRAL;
        DeferredFile {
            quiet_period: if is_costly {
                quiet_period
            } else {
                quiet_period.min(SHORT_WAIT)
            },
            changed_at: now,
            deadline: now + deferral.clamp(MIN_DEFERRAL, MAX_DEFERRAL),
            is_released: false,
        }
    }

    /// Takes note of a recording that followed `decisions`.
    pub(super) fn note_recording(&mut self, decisions: Decisions, now: Instant) {
        let deferred = &self.deferred;
        self.recent.retain(|path, file| {
            now < file.recorded_at + RESET_AFTER || deferred.contains_key(path)
        });
        for (path, size) in decisions.admitted {
            let step = Duration::from_secs_f64(size as f64 / BYTES_PER_STEP_SECOND);
            let file = self.recent.entry(path).or_insert(RecentFile {
                recorded_at: now,
                quiet_period: Duration::ZERO,
                recorded_bytes: 0,
            });
            let quiet_period = file.quiet_period + step.clamp(MIN_STEP, MAX_STEP);
            file.quiet_period = quiet_period.min(MAX_QUIET_PERIOD);
            file.recorded_at = now;
            file.recorded_bytes = file.recorded_bytes.saturating_add(size);
        }
        self.recent.shrink_to_fit();
        self.deferred = decisions.deferred;
    }

    /// Defers an admitted file after all, because it changed while it was read. The attempt took
    /// `duration`.
    pub(super) fn retry(
        &mut self,
        decisions: &mut Decisions,
        path: &str,
        duration: Duration,
        now: Instant,
    ) {
        let Some(size) = decisions.admitted.remove(path) else {
            return;
        };
        let known = self.deferred.get(path).copied();
        let mut file = known.unwrap_or_else(|| self.first_deferral(path, now));
        let settling_time = Duration::from_micros(size).clamp(MIN_STEP, MAX_SETTLING_TIME);
        let delay = (duration * RETRY_FACTOR).clamp(MAX_SETTLING_TIME, MAX_DEFERRAL);
        file.quiet_period = file.quiet_period.max(settling_time);
        file.changed_at = now;
        file.deadline = file.deadline.max(now + delay);
        // If the recording was abandoned, `note_recording` is not called.
        self.deferred.insert(path.to_owned(), file);
        decisions.deferred.insert(path.to_owned(), file);
    }

    /// Makes the deferred files that `is_selected` accepts due now, and returns whether there are
    /// any. Each file is released only once, so that a file that cannot be recorded does not keep
    /// the caller waiting.
    pub(super) fn release(&mut self, is_selected: impl Fn(&str) -> bool, now: Instant) -> bool {
        let mut has_released = false;
        for (path, file) in &mut self.deferred {
            if !file.is_released && is_selected(path) {
                file.deadline = now;
                file.is_released = true;
                has_released = true;
            }
        }
        has_released
    }

    pub(super) fn is_deferred(&self, path: &str) -> bool {
        self.deferred.contains_key(path)
    }

    pub(super) fn deferred_paths(&self) -> impl ExactSizeIterator<Item = &str> {
        self.deferred.keys().map(String::as_str)
    }

    /// Returns when the first deferred file is due unless it changes again, or `None` if no file is
    /// deferred.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.deferred.values().map(DeferredFile::due_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTE_BYTES: u64 = 100_000;

    /// Scans `files`, which were changed `age` before `now`. Returns those that are recorded.
    fn scan<'a>(
        pacer: &mut Pacer,
        files: &[(&'a str, u64)],
        age: Duration,
        now: Instant,
    ) -> Vec<&'a str> {
        let mut decisions = Decisions::default();
        let mut recorded = Vec::new();
        for &(path, size) in files {
            if !pacer.defers(&mut decisions, path, size, age, now) {
                recorded.push(path);
            }
        }
        pacer.note_recording(decisions, now);
        recorded
    }

    /// Simulates a file of `size` bytes that is written at the start of each second in `writes`,
    /// and scanned 200 ms into every second. Returns the seconds in which the file is recorded.
    fn recordings(size: u64, writes: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let writes: Vec<_> = writes.into_iter().collect();
        let start = Instant::now();
        let delay = Duration::from_millis(200);
        let mut pacer = Pacer::default();
        let mut unrecorded = None;
        let mut recordings = Vec::new();
        for second in 0..4000 {
            if writes.binary_search(&second).is_ok() {
                unrecorded = Some(second);
            }
            let now = start + Duration::from_secs(second) + delay;
            let Some(written) = unrecorded else {
                scan(&mut pacer, &[], Duration::ZERO, now);
                continue;
            };
            let age = Duration::from_secs(second - written) + delay;
            if !scan(&mut pacer, &[("file", size)], age, now).is_empty() {
                unrecorded = None;
                recordings.push(second);
            }
        }
        recordings
    }

    #[test]
    fn separate_edits_are_recorded_at_once() {
        assert_eq!(recordings(10, [0, 1, 3]), [0, 1, 3]);
        assert_eq!(recordings(NOTE_BYTES, [0, 10, 60]), [0, 10, 60]);
        assert_eq!(recordings(1 << 30, [0, 100]), [1, 101]);
    }

    #[test]
    fn a_burst_of_saves_is_recorded_at_its_start_and_after_its_end() {
        assert_eq!(recordings(NOTE_BYTES, (0..40).step_by(2)), [0, 43]);
        assert_eq!(recordings(10, (0..40).step_by(2)), [0, 2, 4, 6, 8, 41]);
        // A large file that is still being written is not recorded at the start.
        assert_eq!(recordings(1 << 30, 0..20), [20]);
    }

    #[test]
    fn an_hour_of_saves_is_recorded_rarely_but_within_the_deadline() {
        for size in [10, NOTE_BYTES, 1 << 30] {
            for interval in [1, 2, 10] {
                let seconds = recordings(size, (0..=3600).step_by(interval));
                let limit = match (size, interval) {
                    // Each of these saves may be the last.
                    (..=NOTE_BYTES, 10) => 361,
                    (10, _) => 60,
                    _ => 20,
                };
                assert!(seconds.len() <= limit, "{size}, {interval}: {seconds:?}");
                assert!(seconds.windows(2).all(|pair| pair[1] - pair[0] <= 310));
                assert!((3600..=3630).contains(seconds.last().unwrap()));
            }
        }
    }

    #[test]
    fn the_last_save_of_a_small_file_is_recorded_within_ten_seconds() {
        for size in [10, NOTE_BYTES, 1_000_000] {
            let saves = [0, 7, 19, 36, 58, 85, 87, 89, 91, 93, 95, 97];
            for count in 1..=saves.len() {
                let seconds = recordings(size, saves[..count].iter().copied());
                let delay = seconds.last().unwrap() - saves[count - 1];
                assert!(delay < 10, "{size}, {count}: {seconds:?}");
            }
        }
    }

    #[test]
    fn a_file_that_never_rests_is_recorded_rarely_once_it_has_cost_much() {
        let seconds = recordings(1_000_000, (0..=3600).step_by(10));
        let late = seconds.iter().filter(|&&second| second > 600);
        assert!(late.count() <= 12, "{seconds:?}");
    }

    #[test]
    fn a_long_pause_resets_the_quiet_period() {
        let seconds = recordings(NOTE_BYTES, (0..1000).chain([2000, 2010]));
        assert!(seconds.ends_with(&[2000, 2010]), "{seconds:?}");
    }

    #[test]
    fn only_the_busy_file_is_deferred_until_it_is_released() {
        let age = Duration::from_millis(200);
        let now = Instant::now() + age;
        let mut pacer = Pacer::default();
        let both = [("busy", NOTE_BYTES), ("other", NOTE_BYTES)];
        assert_eq!(scan(&mut pacer, &both[..1], age, now), ["busy"]);
        assert_eq!(scan(&mut pacer, &both, age, now), ["other"]);
        assert!(!pacer.release(|path| path == "other", now));
        assert!(pacer.release(|path| path == "busy", now));
        assert_eq!(pacer.due_at(), Some(now));

        // The file changes while it is read, so it is tried again soon, and is not released again.
        let mut decisions = Decisions::default();
        assert!(!pacer.defers(&mut decisions, "busy", NOTE_BYTES, age, now));
        pacer.retry(&mut decisions, "busy", age, now);
        assert!(!pacer.release(|_| true, now));
        assert!(scan(&mut pacer, &both[..1], age, now).is_empty());
        let later = now + age * RETRY_FACTOR;
        assert_eq!(scan(&mut pacer, &both[..1], age, later), ["busy"]);
        assert_eq!(pacer.due_at(), None);
    }
}
