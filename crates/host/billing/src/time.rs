//! The clocks that a decision reads. All times are in Unix seconds.

pub(crate) const HOUR: u64 = 60 * 60;
pub(crate) const DAY: u64 = 24 * HOUR;

/// The sweep runs only if the host and database clocks differ by at most this much.
pub const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// Three readings of the time. They differ after an outage, and while the system clock is in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The time at which balances are read. It stands still until an outage has been recorded.
    pub now: u64,
    /// The retention clock, which must reach a fixed date before anything stops or is deleted.
    pub trusted: u64,
    /// The time that new periods start from.
    pub latest: u64,
}

impl Clocks {
    /// Clocks that agree.
    pub fn at(now: u64) -> Clocks {
        Clocks {
            now,
            trusted: now,
            latest: now,
        }
    }

    /// The latest time that has certainly passed.
    pub fn passed(self) -> u64 {
        self.now.min(self.trusted)
    }
}

/// When to look at the deadline `at` next. One that only the retention clock has not reached is
/// polled.
pub fn poll(at: u64, clocks: Clocks) -> u64 {
    if at > clocks.now {
        at
    } else {
        clocks.now.saturating_add(HOUR)
    }
}
