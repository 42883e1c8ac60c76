//! The deadline for a peer to read its output, or to send the rest of a message (04 §7.2).

use std::time::Duration;
use tokio::time::Instant;

/// Enforces a minimum transfer rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateTimer {
    deadline: Instant,
}

impl RateTimer {
    pub(crate) fn started(now: Instant, timeout: Duration) -> Self {
        Self {
            deadline: now + timeout,
        }
    }

    /// Extends the deadline by one second per `min_rate` bytes, to at most `timeout` from now.
    pub(crate) fn record_transfer(
        &mut self,
        now: Instant,
        bytes: usize,
        timeout: Duration,
        min_rate: u32,
    ) {
        let extension = Duration::from_secs(bytes as u64) / min_rate.max(1);
        // A transfer after the deadline means that the host was late, not the peer.
        self.deadline = (self.deadline.max(now) + extension).min(now + timeout);
    }

    /// Excludes time during which the host was not reading.
    pub(crate) fn record_pause(&mut self, time: Duration) {
        self.deadline += time;
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);
    const MIN_RATE: u32 = 4096;

    /// How long a peer that reads `bytes` per interval stays connected, up to a day.
    fn time_connected(bytes: usize, interval: Duration) -> Duration {
        let start = Instant::now();
        let mut timer = RateTimer::started(start, TIMEOUT);
        let mut now = start;
        while now < start + Duration::from_secs(86_400) {
            now += interval;
            if timer.deadline() <= now {
                break;
            }
            timer.record_transfer(now, bytes, TIMEOUT, MIN_RATE);
        }
        now - start
    }

    #[test]
    fn a_trickle_barely_extends_the_deadline() {
        let second = Duration::from_secs(1);
        assert_eq!(time_connected(1, second), TIMEOUT + second);
        assert!(time_connected(2048, second) <= TIMEOUT * 2);
    }

    #[test]
    fn ten_kilobytes_per_second_suffice_even_in_bursts() {
        let one_day = Duration::from_secs(86_400);
        for seconds in [1, 7, 38, 59] {
            let every = Duration::from_secs(seconds);
            assert!(
                time_connected(10_000 * seconds as usize, every) >= one_day,
                "{seconds}"
            );
        }
    }

    #[test]
    fn the_extension_is_capped_at_the_timeout() {
        let start = Instant::now();
        let mut timer = RateTimer::started(start, TIMEOUT);
        timer.record_transfer(start, 100 << 20, TIMEOUT, MIN_RATE);
        assert_eq!(timer.deadline(), start + TIMEOUT);
    }

    #[test]
    fn a_late_write_extends_from_the_current_time() {
        let start = Instant::now();
        let mut timer = RateTimer::started(start, TIMEOUT);
        let late = start + TIMEOUT * 5;
        timer.record_transfer(late, 8192, TIMEOUT, MIN_RATE);
        assert_eq!(timer.deadline(), late + Duration::from_secs(2));
    }
}
