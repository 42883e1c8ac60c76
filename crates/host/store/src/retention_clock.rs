//! The retention clock: the time that deletion deadlines are compared with (decision 0011).
//!
//! The retention clock advances with the time for which the host has been running, and never passes
//! the system clock. The host cannot tell a forward jump of the system clock from downtime. In both
//! cases, the retention clock catches up only after the host has run with the new system time for
//! at least `ClockState::PERIOD` (7 days).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use billing::time::MAX_CLOCK_SKEW_SECONDS;
use tokio::sync::Mutex;

use crate::Store;
use crate::codec::to_integer;
use crate::error::StoreResult;
use crate::model::ClockState;

/// The retention clock is reported as a problem once it is this many seconds behind the system
/// clock. A smaller difference is treated as ordinary downtime.
const REPORTED_LAG: u64 = 3_600;

/// A reason to doubt the system clock. Amounts are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClockProblem {
    /// The clocks of the host and the database differ by this amount.
    #[error(
        "the clocks of the host and the database differ by {0} s, so the subscription sweep is \
         paused: check time synchronization on both machines"
    )]
    Skew(u64),
    /// The system clock is earlier than a time that the retention clock has already reached. The
    /// value is the number of seconds by which deletions are delayed.
    #[error(
        "the clock was set back by {0} s, so deletions are paused: check the system time; if it \
         is right, no action is needed"
    )]
    Behind(u64),
    /// The system clock has advanced more than the host's running time explains. The value is the
    /// number of seconds by which it is ahead of the retention clock.
    #[error(
        "the clock is {0} s ahead of the last confirmed time (a clock jump, downtime or a \
         restore), so sweeps and deletions due in that interval are paused: check the system \
         time; if it is right, they resume within 14 days of running"
    )]
    Ahead(u64),
}

/// A reading of the retention clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockStatus {
    state: ClockState,
    skew: u64,
}

impl ClockStatus {
    /// The time to compare deadlines with, in seconds since 1970.
    pub fn trusted(&self) -> u64 {
        self.state.trusted.try_into().unwrap_or(0)
    }

    /// Returns the time from which to compute a new deadline, in seconds since 1970. This is the
    /// system time. If the system clock was set back, it is the highest recent reading of the
    /// retention clock instead.
    pub fn latest(&self) -> u64 {
        self.state
            .observed
            .max(self.state.high_water)
            .try_into()
            .unwrap_or(0)
    }

    /// How long deletions are delayed, in seconds.
    pub fn lag(&self) -> u64 {
        self.latest().saturating_sub(self.trusted())
    }

    /// The difference between the clocks of the host and the database, in seconds.
    pub(crate) fn skew(&self) -> u64 {
        self.skew
    }

    /// The problem to report to the operator, if any.
    pub fn problem(&self) -> Option<ClockProblem> {
        if self.skew > MAX_CLOCK_SKEW_SECONDS {
            Some(ClockProblem::Skew(self.skew))
        } else if self.lag() < REPORTED_LAG {
            None
        } else if self.state.observed < self.state.high_water {
            Some(ClockProblem::Behind(self.lag()))
        } else {
            Some(ClockProblem::Ahead(self.lag()))
        }
    }

    fn new(state: ClockState, host_now: u64, database_now: u64, uptime: i64) -> ClockStatus {
        ClockStatus {
            state: state.advance(to_integer(host_now.min(database_now)), uptime),
            skew: host_now.abs_diff(database_now),
        }
    }
}

/// Compares `host_now` (seconds since 1970) with the database's clock and the retention clock.
/// Read-only.
pub async fn check_clock(store: &Store, host_now: u64) -> StoreResult<ClockStatus> {
    let (state, database_now) = store.read_clock().await?;
    Ok(ClockStatus::new(state, host_now, database_now, 0))
}

/// One process's reading of the host's total running time, which all processes count together in
/// the database. Both fields are in seconds.
#[derive(Clone, Copy)]
struct UptimeCount {
    uptime: i64,
    /// How long this process had been running when it computed `uptime`, in seconds.
    running: i64,
}

impl UptimeCount {
    fn next(previous: Option<UptimeCount>, shared: i64, running: i64) -> UptimeCount {
        let uptime = previous.map_or(shared, |previous| {
            let elapsed = (running - previous.running).clamp(0, ClockState::TOLERANCE);
            // Stay up to one second behind `shared`, the uptime in the database. A lead of one
            // second comes from rounding, because the processes' seconds begin at different
            // moments. If each process adopted that lead, the uptime would gain a second per
            // process.
            (previous.uptime.min(shared) + elapsed).max(shared - 1)
        });
        UptimeCount { uptime, running }
    }
}

/// One process's handle on the retention clock.
pub struct RetentionClock {
    store: Arc<Store>,
    system_clock: fn() -> u64,
    started: Instant,
    previous: Mutex<Option<(ClockStatus, UptimeCount)>>,
    high_water: AtomicU64,
}

impl RetentionClock {
    /// The interval at which a process must call [`RetentionClock::read`]. If the calls are much
    /// further apart, the retention clock misses some of the time for which the host was running.
    pub const TICK: Duration = Duration::from_secs(60);

    /// Creates a handle on the retention clock in `store`. `system_clock` returns seconds
    /// since 1970.
    pub fn new(store: Arc<Store>, system_clock: fn() -> u64) -> RetentionClock {
        RetentionClock {
            store,
            system_clock,
            started: Instant::now(),
            previous: Mutex::new(None),
            high_water: AtomicU64::new(0),
        }
    }

    /// Returns the time `delay` seconds from now, in seconds since 1970. If the system clock was
    /// set back, the delay starts at the highest recent reading of the retention clock, so that the
    /// deadline does not come early.
    pub fn deadline(&self, delay: u64) -> u64 {
        let now = (self.system_clock)().max(self.high_water.load(Ordering::Relaxed));
        now.saturating_add(delay)
    }

    /// Advances the clock and reads it. Logs when a problem appears or ends.
    pub async fn read(&self) -> StoreResult<ClockStatus> {
        let mut previous = self.previous.lock().await;
        let (status, count) = loop {
            let (state, database_now) = self.store.read_clock().await?;
            let running = to_integer(self.started.elapsed().as_secs());
            let count = UptimeCount::next(previous.map(|(_, count)| count), state.uptime, running);
            let status = ClockStatus::new(state, (self.system_clock)(), database_now, count.uptime);
            let next = status.state;
            // Lower the database's timestamps that lie in the future if the system clock was set
            // back. Also do so once per `ClockState::PERIOD`, in case the system clock jumped
            // forward and back between two readings.
            let needs_clamp = next.observed < state.observed - ClockState::TOLERANCE
                || next.period_end != state.period_end;
            if needs_clamp && status.skew <= MAX_CLOCK_SKEW_SECONDS {
                self.store
                    .clamp_timestamps(to_integer(status.latest()))
                    .await?;
            }
            if (next == state && state.version > 0) || self.store.swap_clock(&next).await? {
                break (status, count);
            }
        };
        let kind = |status: ClockStatus| status.problem().as_ref().map(std::mem::discriminant);
        if kind(status) != previous.and_then(|(status, _)| kind(status)) {
            match status.problem() {
                Some(problem) => tracing::warn!("{problem}"),
                None => tracing::info!("the clock is confirmed; deletions have resumed"),
            }
        }
        *previous = Some((status, count));
        let high_water = status.state.high_water.try_into().unwrap_or(0);
        self.high_water.store(high_water, Ordering::Relaxed);
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: i64 = ClockState::PERIOD;
    const START: i64 = 1_800_000_000;
    const DAY: i64 = 86_400;

    fn initial() -> ClockState {
        ClockState::initial(START.cast_unsigned(), None)
    }

    /// Steps the system clock by `jump`, then runs for `seconds`.
    fn run(state: ClockState, jump: i64, seconds: i64) -> ClockState {
        let jumped = state.advance(state.observed + jump, 0);
        (0..seconds / 60).fold(jumped, |state, _| {
            state.advance(state.observed + 60, state.uptime + 60)
        })
    }

    #[test]
    fn a_forward_jump_is_accepted_after_one_to_two_periods() {
        for days in 0..8 {
            let before = run(initial(), 0, days * DAY);
            let held = run(before, 400 * DAY, PERIOD);
            assert_eq!(held.trusted, before.trusted + PERIOD);
            for later in [run(held, -400 * DAY, 0), run(held, 0, PERIOD)] {
                assert_eq!(later.trusted, later.observed);
            }
        }
    }

    #[test]
    fn a_deadline_stamped_in_the_past_keeps_its_delay() {
        for days in 0..9 {
            let past = run(initial(), -400 * DAY, days * DAY);
            let corrected = run(past, 400 * DAY, PERIOD - 60);
            assert!(corrected.trusted < past.observed + PERIOD);
            let later = run(corrected, 0, PERIOD + 60);
            assert_eq!(later.trusted, later.observed);
        }
    }

    #[test]
    fn a_host_that_is_off_every_night_has_a_bounded_lag() {
        let state = (0..365).fold(initial(), |state, _| run(state, DAY / 2, DAY / 2));
        assert!(state.observed - state.trusted <= 2 * PERIOD);
    }

    #[test]
    fn processes_that_tick_out_of_phase_do_not_speed_up_the_clock() {
        let mut state = initial();
        let mut counts = [None; 4];
        for quarter_seconds in 0..=400 {
            for (phase, count) in (0..).zip(&mut counts) {
                let next = UptimeCount::next(*count, state.uptime, (quarter_seconds + phase) / 4);
                state = state.advance(START + DAY, next.uptime);
                *count = Some(next);
            }
        }
        assert_eq!(state.trusted, START + 100);
    }

    #[test]
    fn concurrent_processes_count_running_time_once() {
        let state = [30, 30, 20].into_iter().fold(initial(), |state, uptime| {
            state.advance(START + DAY, uptime)
        });
        assert_eq!(state.trusted, START + 30);
    }
}
