//! The deadline for receiving one message (04 §7.2).

use std::time::Duration;
use tokio::time::Instant;

/// Receiving this many bytes extends the deadline by one second.
const BYTES_PER_SECOND: u64 = 64 << 10;

/// Tracks a partially received message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveTimer {
    first_byte: Instant,
    bytes: u64,
}

impl ReceiveTimer {
    pub(crate) fn started(now: Instant) -> Self {
        Self {
            first_byte: now,
            bytes: 0,
        }
    }

    pub(crate) fn record_read(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Excludes time during which the host was not reading.
    pub(crate) fn record_pause(&mut self, time: Duration) {
        self.first_byte += time;
    }

    /// `timeout` after the first byte, plus one second per 64 KiB received.
    pub(crate) fn deadline(&self, timeout: Duration) -> Instant {
        self.first_byte + timeout + Duration::from_secs(self.bytes / BYTES_PER_SECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_and_backpressure_extend_the_deadline() {
        let start = Instant::now();
        let timeout = Duration::from_secs(120);
        let mut timer = ReceiveTimer::started(start);
        assert_eq!(timer.deadline(timeout), start + timeout);
        timer.record_read(65_535);
        assert_eq!(timer.deadline(timeout), start + timeout);
        timer.record_read(1);
        assert_eq!(
            timer.deadline(timeout),
            start + timeout + Duration::from_secs(1)
        );
        timer.record_pause(Duration::from_secs(7));
        assert_eq!(
            timer.deadline(timeout),
            start + timeout + Duration::from_secs(8)
        );
    }
}
