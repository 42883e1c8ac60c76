//! The persistent state of the [`RetentionClock`](crate::RetentionClock).

use crate::codec::to_integer;

/// The stored state of the retention clock, which all processes share. Times are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockState {
    pub(crate) version: i64,
    /// Total time for which at least one process has been running.
    pub(crate) uptime: i64,
    /// The value of `uptime` at which the current probation period ends. `candidate` then replaces
    /// `trusted` as the retention clock's reading.
    pub(crate) period_end: i64,
    /// The retention clock's reading, in seconds since 1970.
    pub(crate) trusted: i64,
    /// The reading that the retention clock will adopt when `uptime` reaches `period_end`, in
    /// seconds since 1970. It is the system time at the start of the current probation period, plus
    /// the running time since then.
    pub(crate) candidate: i64,
    /// The highest value that `trusted` has had since it was last replaced by `candidate`.
    pub(crate) high_water: i64,
    /// The last system time seen.
    pub(crate) observed: i64,
}

impl ClockState {
    /// The probation period for a forward jump of the system clock, in seconds. The host must run
    /// for this long after the jump before the retention clock follows it. This protects data when
    /// a system clock that was far behind is corrected. The deletion deadlines that were computed
    /// from the wrong time would otherwise all pass at once.
    pub(crate) const PERIOD: i64 = 7 * 86_400;

    /// The retention clock immediately follows a jump of the system clock of up to this many
    /// seconds. This is also the most that one reading of the clocks can add to the host's total
    /// running time. That cap is needed because the monotonic clock can jump too, as when a virtual
    /// machine resumes.
    pub(crate) const TOLERANCE: i64 = 120;

    /// Returns the retention clock's first state, for a database that no host process has served
    /// yet. The clock starts at the earlier of `now` and `newest_subscription`, both in seconds
    /// since 1970.
    ///
    /// `newest_subscription` is the creation time of the newest subscription, which exists only if
    /// the database was restored. It is the only evidence of the time besides the system clock.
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

    /// Returns the state after a process has read the system clock as `now`, in seconds since 1970.
    /// `uptime` is the host's total running time in seconds at that moment, as that process has
    /// counted it.
    pub(crate) fn advance(mut self, now: i64, uptime: i64) -> ClockState {
        // `self.uptime` is shared by all processes, and another process may already have advanced
        // it. Add only the amount by which this process's `uptime` is ahead, so that no second is
        // counted twice.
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
