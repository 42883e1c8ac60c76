//! Exponential backoff without jitter, for state machines. Async code uses `backon` instead.

use crate::Millis;

/// Tracks when a failed operation may be retried.
#[derive(Debug)]
pub struct Backoff {
    initial: Millis,
    max: Millis,
    /// The last delay, or 0 after a success.
    delay: Millis,
    retry_at: Option<Millis>,
}

impl Backoff {
    /// The delay starts at `initial` and doubles with each failure, up to `max`.
    pub fn new(initial: Millis, max: Millis) -> Backoff {
        Backoff {
            initial,
            max,
            delay: 0,
            retry_at: None,
        }
    }

    /// Doubles the delay and returns it. The result exceeds neither `cap` nor the configured
    /// maximum.
    pub fn next_delay(&mut self, cap: Millis) -> Millis {
        let doubled = self.delay.saturating_mul(2).max(self.initial);
        self.delay = doubled.min(self.max).min(cap);
        self.delay
    }

    /// Starts the next delay. Failures during a delay do not extend it.
    pub fn record_failure(&mut self, now: Millis) {
        if self.retry_at.is_none() {
            self.retry_at = Some(now.saturating_add(self.next_delay(self.max)));
        }
    }

    /// Makes the next delay the initial one. A running delay continues.
    pub fn reset(&mut self) {
        self.delay = 0;
    }

    /// Whether the operation may be attempted.
    pub fn is_ready(&self) -> bool {
        self.retry_at.is_none()
    }

    /// When the running delay ends.
    pub fn retry_at(&self) -> Option<Millis> {
        self.retry_at
    }

    /// Ends the delay if it has elapsed, and returns whether it did.
    pub fn expire(&mut self, now: Millis) -> bool {
        self.retry_at.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_maximum_until_it_is_reset() {
        let mut backoff = Backoff::new(100, 350);
        for delay in [100, 200, 350, 350] {
            backoff.record_failure(0);
            backoff.record_failure(50);
            assert_eq!(backoff.retry_at(), Some(delay));
            assert!(!backoff.expire(delay - 1) && !backoff.is_ready());
            assert!(backoff.expire(delay) && backoff.is_ready());
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(Millis::MAX), 100);
        assert_eq!(backoff.next_delay(150), 150);
    }
}
