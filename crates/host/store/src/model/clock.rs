//! The persistent state of the [`RetentionClock`](crate::RetentionClock).

use crate::codec::to_integer;

/// The stored state of the retention clock, which all processes share. Times are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockState {
    pub(crate) version: i64,
    /// Total time for which at least one process has been running.
    pub(crate) uptime: i64,
    /// The `uptime` at which `candidate` becomes trusted.
    pub(crate) period_end: i64,
    /// The retention clock's reading.
    pub(crate) trusted: i64,
    /// The system time at the start of this period, plus the running time since.
    pub(crate) candidate: i64,
    /// The highest `trusted` of this period.
    pub(crate) high_water: i64,
    /// The last system time seen.
    pub(crate) observed: i64,
}

impl ClockState {
    /// The running time for which a jump of the system clock must last before it is accepted, in seconds.
    /// A deadline that was computed from a slow clock still gets this much delay when the clock is
    /// corrected.
    pub(crate) const PERIOD: i64 = 7 * 86_400;

    /// A step of the system clock of up to this many seconds is accepted at once. This is also the most
    /// running time that one reading can add, because the monotonic clock can jump too, as when a virtual
    /// machine resumes.
    pub(crate) const TOLERANCE: i64 = 120;

    /// Returns the state for a database that has never been served. Such a database has subscriptions
    /// only if it was restored. The creation time of the newest subscription is then the only evidence of
    /// the time besides the system clock.
    pub(crate) fn initial(now: u64, newest_subscription: Option<i64>) -> ClockState {
        let now = to_integer(now);
        let trusted = newest_subscription.unwrap_or(now).min(now);
        ClockState {
            version: 0,
            uptime: 0,
            period_end: Self::PERIOD,
            trusted,
            candidate: now,
            high_water: trusted,
            observed: now,
        }
    }

    /// Applies a reading of the system clock, taken at `uptime` by one process's count.
    pub(crate) fn advance(mut self, now: i64, uptime: i64) -> ClockState {
        // Time that another process has counted is not counted again.
        let elapsed = (uptime - self.uptime).max(0);
        self.uptime += elapsed;
        if now < self.trusted - Self::TOLERANCE {
            self.period_end = self.uptime + Self::PERIOD;
        }
        let follow = |time: i64| match time + elapsed {
            expected if now > expected + Self::TOLERANCE => expected,
            _ => now,
        };
        self.trusted = follow(self.trusted);
        self.candidate = follow(self.candidate);
        self.high_water = self.high_water.max(self.trusted);
        if self.uptime >= self.period_end {
            self.trusted = self.candidate;
            self.high_water = self.candidate;
            self.candidate = now;
            self.period_end = self.uptime + Self::PERIOD;
        }
        self.observed = now;
        self
    }
}
