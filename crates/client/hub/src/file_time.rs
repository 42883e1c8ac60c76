//! The modification time of a file, as hub records it and sets it.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

const SECOND: i64 = 1_000_000_000;

/// The fraction of a second, in nanoseconds, that marks a time as an estimate.
const ESTIMATE_FRACTION: i64 = 1_000;

/// A time in nanoseconds since the Unix epoch. Every value is valid, and the range covers the years
/// 1678 to 2261. Times outside that range are clamped to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileTime(i64);

impl FileTime {
    /// Returns the time that is `nanoseconds` after the Unix epoch, or before it for a negative
    /// number.
    pub fn from_nanoseconds(nanoseconds: i64) -> FileTime {
        FileTime(nanoseconds)
    }

    /// Returns the modification time in `metadata`.
    pub fn of(metadata: &Metadata) -> FileTime {
        let whole = metadata.mtime().saturating_mul(SECOND);
        FileTime(whole.saturating_add(metadata.mtime_nsec()))
    }

    /// Returns the time of the system clock.
    pub fn now() -> FileTime {
        let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
        let nanoseconds = elapsed.unwrap_or_default().as_nanos();
        FileTime(i64::try_from(nanoseconds).unwrap_or(i64::MAX))
    }

    /// Returns a substitute for a modification time that is unknown, in the second `unix_seconds`.
    ///
    /// An estimate has a fixed fraction of a second. hub can therefore recognize the files that it
    /// has given an estimate, and correct their times later, without keeping a list of those files.
    pub fn estimate(unix_seconds: u64) -> FileTime {
        let seconds = i64::try_from(unix_seconds).unwrap_or(i64::MAX);
        FileTime(seconds.min(i64::MAX / SECOND) * SECOND + ESTIMATE_FRACTION)
    }

    /// Returns whether this time is an [estimate](FileTime::estimate).
    pub fn is_estimate(self) -> bool {
        self.0 % SECOND == ESTIMATE_FRACTION
    }

    /// Makes this the modification time of `file`, unless it is in the future. An estimate in the
    /// future is replaced by one for the current second, so that it can still be corrected.
    ///
    /// # Errors
    /// The file system's error, for example if another user owns the file.
    pub fn set_on(self, file: &File) -> io::Result<()> {
        let now = FileTime::now();
        let time = if self <= now {
            self
        } else if self.is_estimate() {
            FileTime(now.0 - (now.0 - ESTIMATE_FRACTION).rem_euclid(SECOND))
        } else {
            return Ok(());
        };
        let distance = Duration::from_nanos(time.0.unsigned_abs());
        let system_time = if time.0 < 0 {
            UNIX_EPOCH.checked_sub(distance)
        } else {
            UNIX_EPOCH.checked_add(distance)
        };
        file.set_modified(system_time.ok_or(io::ErrorKind::InvalidInput)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sets `time` on a new file, and returns the file's time afterwards.
    fn time_after_setting(time: FileTime) -> FileTime {
        let file = tempfile::tempfile().unwrap();
        time.set_on(&file).unwrap();
        FileTime::of(&file.metadata().unwrap())
    }

    #[test]
    fn past_times_are_set_exactly() {
        for nanoseconds in [1_433_116_800_123_456_789, 0, -1, -86_400 * SECOND - 5] {
            let time = FileTime(nanoseconds);
            assert_eq!(time_after_setting(time), time);
        }
        // The file system may clamp this time to its own range.
        assert!(time_after_setting(FileTime(i64::MIN)) < FileTime(0));
    }

    #[test]
    fn a_future_time_is_never_set() {
        let time = time_after_setting(FileTime(i64::MAX));
        assert!(time <= FileTime::now());

        let time = time_after_setting(FileTime::estimate(u64::MAX));
        assert!(time <= FileTime::now());
        assert!(time.is_estimate());
    }
}
