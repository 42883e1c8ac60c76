//! The retention clock: the time that deletion deadlines are compared with (decision 0011).
//!
//! It advances with the time the host has been running and never passes the system clock. A forward jump,
//! which looks the same as downtime, is accepted only after it has lasted a full confirmation period.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use hosting::references::PASS_REMOVED_RETENTION_SECONDS;
use hosting::sweep::MAX_CLOCK_SKEW_SECONDS;
use tokio::sync::Mutex;

use crate::StoreError;
use crate::codec::to_integer;

/// The confirmation period, in seconds. It equals the longest retention, so a deadline stamped by a slow
/// clock still gets its full delay when the clock is corrected.
pub(crate) const PERIOD: i64 = PASS_REMOVED_RETENTION_SECONDS.cast_signed();

/// Steps up to this many seconds are accepted at once. Also the most running time that one reading can
/// add, because the monotonic clock can jump too, as when a virtual machine resumes.
const TOLERANCE: i64 = 120;

/// A smaller lag, in seconds, is ordinary downtime and not reported.
const REPORTED_LAG: u64 = 3_600;

pub(crate) const SELECT: &str =
    "SELECT version, uptime, period_end, trusted, candidate, high_water,
    observed FROM retention_clock WHERE id = 1";

pub(crate) const NEWEST_SUBSCRIPTION: &str = "SELECT max(since) FROM subscriptions";

pub(crate) const SWAP: &str = "INSERT INTO retention_clock
        (id, version, uptime, period_end, trusted, candidate, high_water, observed)
    VALUES (1, $1, $2, $3, $4, $5, $6, $7)
    ON CONFLICT (id) DO UPDATE SET version = $1, uptime = $2, period_end = $3, trusted = $4,
        candidate = $5, high_water = $6, observed = $7
    WHERE retention_clock.version = $1 - 1";

/// The statements of [`ClockStore::clamp_timestamps`] that both databases share, each with how many seconds
/// its column may lie in the future.
pub(crate) const CLAMP: [(&str, i64); 5] = [
    (
        "UPDATE spaces SET keep_until = $1 WHERE keep_until > $1",
        PERIOD,
    ),
    (
        "UPDATE spaces SET delete_at = $1 WHERE delete_at > $1",
        PERIOD,
    ),
    (
        "UPDATE files SET since = $1 WHERE stage >= 3 AND since > $1",
        0,
    ),
    (
        "UPDATE spaces SET files_to_delete_since = $1 WHERE files_to_delete_since > $1",
        0,
    ),
    (
        "UPDATE host_facts SET value = CAST(CAST($1 AS bigint) AS text)
         WHERE CASE WHEN name = 'terms' AND value <> 'free' THEN CAST(value AS bigint) > $1 END",
        0,
    ),
];

/// Storage for the retention clock. Every method fails only if the database does.
#[async_trait]
pub trait ClockStore: Send + Sync {
    /// The clock's state, and the database's time in seconds since 1970.
    async fn read_clock(&self) -> Result<(ClockState, u64), StoreError>;
    /// Stores the successor of the state last read. False if another process stored one first.
    async fn swap_clock(&self, next: &ClockState) -> Result<bool, StoreError>;
    /// Pulls back schedules stamped after `now` (seconds since 1970) by a clock that was ahead.
    async fn clamp_timestamps(&self, now: i64) -> Result<(), StoreError>;
}

/// The persistent state, shared by all processes. Times are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, sqlx::FromRow)]
pub struct ClockState {
    version: i64,
    /// Total time for which at least one process has been running.
    uptime: i64,
    /// The `uptime` at which `candidate` becomes trusted.
    period_end: i64,
    /// The retention clock's reading.
    trusted: i64,
    /// The system time at the start of this period, plus the running time since.
    candidate: i64,
    /// The highest `trusted` of this period.
    high_water: i64,
    /// The last system time seen.
    observed: i64,
}

impl ClockState {
    /// The state of a database that has never served. If it has subscriptions it was restored, and the
    /// newest one is the only evidence of the time besides the clock.
    pub(crate) fn initial(now: u64, newest_subscription: Option<i64>) -> ClockState {
        let now = to_integer(now);
        let trusted = newest_subscription.unwrap_or(now).min(now);
        ClockState {
            version: 0,
            uptime: 0,
            period_end: PERIOD,
            trusted,
            candidate: now,
            high_water: trusted,
            observed: now,
        }
    }

    /// The parameters of [`SWAP`].
    pub(crate) fn columns(&self) -> [i64; 7] {
        [
            self.version + 1,
            self.uptime,
            self.period_end,
            self.trusted,
            self.candidate,
            self.high_water,
            self.observed,
        ]
    }

    /// Applies a reading of the system clock, taken at `uptime` by one process's count.
    fn advance(mut self, now: i64, uptime: i64) -> ClockState {
        // Time that another process has counted is not counted again.
        let elapsed = (uptime - self.uptime).max(0);
        self.uptime += elapsed;
        if now < self.trusted - TOLERANCE {
            self.period_end = self.uptime + PERIOD;
        }
        let follow = |time: i64| match time + elapsed {
            expected if now > expected + TOLERANCE => expected,
            _ => now,
        };
        (self.trusted, self.candidate) = (follow(self.trusted), follow(self.candidate));
        self.high_water = self.high_water.max(self.trusted);
        if self.uptime >= self.period_end {
            (self.trusted, self.high_water) = (self.candidate, self.candidate);
            self.candidate = now;
            self.period_end = self.uptime + PERIOD;
        }
        self.observed = now;
        self
    }
}

/// A reason to doubt the system clock. Amounts are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClockProblem {
    /// The host and the database disagree.
    #[error(
        "the clocks of the host and the database differ by {0} s, so the subscription sweep is \
         paused: check time synchronization on both machines"
    )]
    Skew(u64),
    /// The clock is earlier than a time confirmed before.
    #[error(
        "the clock was set back by {0} s, so deletions are paused: check the system time; if it \
         is right, no action is needed"
    )]
    Behind(u64),
    /// The clock is later than the running time explains.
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

    /// The time to start a delay from, in seconds since 1970: the system time, unless that was set back.
    pub fn latest(&self) -> u64 {
        self.state
            .observed
            .max(self.state.high_water)
            .try_into()
            .unwrap_or(0)
    }

    /// By how many seconds deletions are held back.
    pub fn lag(&self) -> u64 {
        self.latest().saturating_sub(self.trusted())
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

/// Compares `host_now` (seconds since 1970) with the database's clock and the retention clock. Read-only.
///
/// # Errors
/// The store's.
pub async fn check_clock(store: &dyn ClockStore, host_now: u64) -> Result<ClockStatus, StoreError> {
    let (state, database_now) = store.read_clock().await?;
    Ok(ClockStatus::new(state, host_now, database_now, 0))
}

/// One process's count of the shared uptime, in seconds.
#[derive(Clone, Copy)]
struct UptimeCount {
    uptime: i64,
    /// The process's running time at this count.
    running: i64,
}

impl UptimeCount {
    fn next(previous: Option<UptimeCount>, shared: i64, running: i64) -> UptimeCount {
        let uptime = previous.map_or(shared, |previous| {
            let elapsed = (running - previous.running).clamp(0, TOLERANCE);
            // A lead of one second is rounding, because processes tick out of phase. Adopting it
            // would count that second once per process.
            (previous.uptime.min(shared) + elapsed).max(shared - 1)
        });
        UptimeCount { uptime, running }
    }
}

/// One process's handle on the retention clock.
pub struct RetentionClock {
    store: Arc<dyn ClockStore>,
    system_clock: fn() -> u64,
    started: Instant,
    previous: Mutex<Option<(ClockStatus, UptimeCount)>>,
    high_water: AtomicU64,
}

impl RetentionClock {
    /// How often [`RetentionClock::read`] must be called for all running time to count.
    pub const TICK: Duration = Duration::from_secs(30);

    /// `system_clock` returns seconds since 1970.
    pub fn new(store: Arc<dyn ClockStore>, system_clock: fn() -> u64) -> RetentionClock {
        RetentionClock {
            store,
            system_clock,
            started: Instant::now(),
            previous: Mutex::new(None),
            high_water: AtomicU64::new(0),
        }
    }

    /// The time `delay` seconds from now, in seconds since 1970. Setting the clock back does not shorten it.
    pub fn deadline(&self, delay: u64) -> u64 {
        let now = (self.system_clock)().max(self.high_water.load(Ordering::Relaxed));
        now.saturating_add(delay)
    }

    /// Advances the clock and reads it. Logs when a problem appears or ends.
    ///
    /// # Errors
    /// The store's.
    pub async fn read(&self) -> Result<ClockStatus, StoreError> {
        let mut previous = self.previous.lock().await;
        let (status, count) = loop {
            let (state, database_now) = self.store.read_clock().await?;
            let running = to_integer(self.started.elapsed().as_secs());
            let count = UptimeCount::next(previous.map(|(_, count)| count), state.uptime, running);
            let status = ClockStatus::new(state, (self.system_clock)(), database_now, count.uptime);
            let next = status.state;
            // Also once per period, for an excursion that no reading saw.
            let needs_clamp =
                next.observed < state.observed - TOLERANCE || next.period_end != state.period_end;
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
        let (mut state, mut counts) = (initial(), [None; 4]);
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
