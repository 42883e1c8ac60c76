//! The clock for sync timeouts. It advances only while the connection is driven and the device is
//! awake.

use tokio::time::{Duration, Instant};

/// Interval between ticks of the sync state machine.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Accumulates elapsed time but caps the gap between ticks, so that a pause on this side is not
/// mistaken for an unresponsive host.
#[derive(Debug)]
pub(super) struct SyncClock {
    elapsed: Duration,
    last_tick: Instant,
}

impl SyncClock {
    /// Creates a clock that continues from `elapsed_ms`. The sync state machine outlives its
    /// connections, and its time must not go back.
    pub(super) fn new(now: Instant, elapsed_ms: u64) -> SyncClock {
        SyncClock {
            elapsed: Duration::from_millis(elapsed_ms),
            last_tick: now,
        }
    }

    /// Advances the clock to `now` and returns the total elapsed time in milliseconds.
    pub(super) fn tick(&mut self, now: Instant) -> u64 {
        self.elapsed += now
            .saturating_duration_since(self.last_tick)
            .min(2 * TICK_INTERVAL);
        self.last_tick = now;
        u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pause_between_ticks_is_capped() {
        let start = Instant::now();
        let mut clock = SyncClock::new(start, 0);
        assert_eq!(clock.tick(start + TICK_INTERVAL), 1_000);
        assert_eq!(clock.tick(start + Duration::from_secs(3_600)), 3_000);
        assert_eq!(clock.tick(start + Duration::from_secs(3_601)), 4_000);
    }

    #[test]
    fn a_new_connection_continues_the_time_of_the_previous_one() {
        let start = Instant::now();
        let mut clock = SyncClock::new(start, 600_000);
        assert_eq!(clock.tick(start + TICK_INTERVAL), 601_000);
    }
}
