//! The retry timer of one task of `hub watch`.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// Exponential backoff for one task. The delay grows with each attempt, until the caller resets it
/// after a success.
pub(super) struct Backoff {
    policy: ExponentialBuilder,
    delays: ExponentialBackoff,
    attempts: u32,
    next_at: Instant,
}

impl Backoff {
    pub(super) fn new(min_delay: Duration, max_delay: Duration) -> Backoff {
        let policy = ExponentialBuilder::new()
            .with_factor(1.5)
            .with_min_delay(min_delay)
            .with_max_delay(max_delay)
            .without_max_times();
        Backoff {
            policy,
            delays: policy.build(),
            attempts: 0,
            next_at: Instant::now(),
        }
    }

    /// Returns the backoff for work on this device, which fails until the user or the host supplies
    /// something.
    pub(super) fn for_local_task() -> Backoff {
        Backoff::new(Duration::from_secs(2), Duration::from_secs(30))
    }

    /// Returns whether an attempt is due. If so, counts the attempt and schedules the next.
    pub(super) fn start(&mut self) -> bool {
        let is_due = self.is_due();
        if is_due {
            self.next_at = Instant::now() + self.delays.next().unwrap_or_default();
            self.attempts = self.attempts.saturating_add(1);
        }
        is_due
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.next_at
    }

    pub(super) fn due_at(&self) -> Instant {
        self.next_at
    }

    pub(super) fn attempts(&self) -> u32 {
        self.attempts
    }

    pub(super) fn has_failed(&self) -> bool {
        self.attempts > 0
    }

    pub(super) fn reset(&mut self) {
        self.delays = self.policy.build();
        self.attempts = 0;
        self.next_at = Instant::now();
    }
}
