//! The progress counters and the throttle of a running scrub.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Live counters of a running scrub.
#[derive(Debug, Default)]
pub struct ScrubProgress {
    versions: AtomicU64,
    segments: AtomicU64,
    file_bytes: AtomicU64,
}

impl ScrubProgress {
    /// Versions checked so far.
    pub fn versions(&self) -> u64 {
        self.versions.load(Ordering::Relaxed)
    }

    /// Segments read so far.
    pub fn segments(&self) -> u64 {
        self.segments.load(Ordering::Relaxed)
    }

    /// Bytes of files read so far.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_file_bytes(&self, bytes: u64) {
        self.file_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn add_version(&self) {
        self.versions.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn add_segment(&self) {
        self.segments.fetch_add(1, Ordering::Relaxed);
    }
}

/// Limits the resources that a scrub uses.
#[derive(Clone, Copy, Debug)]
pub struct ScrubThrottle {
    /// The number of validation threads. At least one is used.
    pub threads: usize,
    /// After each page, the scrub sleeps for this multiple of the time that the page took.
    pub sleep_factor: u32,
}

impl ScrubThrottle {
    /// Uses all cores and never sleeps.
    pub fn unlimited() -> ScrubThrottle {
        ScrubThrottle {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            sleep_factor: 0,
        }
    }

    /// Sleeps in proportion to the time since `started_at`.
    pub(super) async fn pause(self, started_at: Instant) {
        if self.sleep_factor > 0 {
            tokio::time::sleep(started_at.elapsed() * self.sleep_factor).await;
        }
    }
}
