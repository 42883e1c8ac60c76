//! Exponential backoff, with time as an argument.

use crate::event::Millis;

/// Tracks when a failed operation may be retried.
#[derive(Debug)]
pub(crate) struct Backoff {
    initial: Millis,
    max: Millis,
    next_delay: Millis,
    retry_at: Option<Millis>,
}

impl Backoff {
    /// The delay starts at `initial` and doubles with each failure, up to `max`.
    pub(crate) fn new(initial: Millis, max: Millis) -> Backoff {
        Backoff {
            initial,
            max,
            next_delay: initial,
            retry_at: None,
        }
    }

    pub(crate) fn record_failure(&mut self, now: Millis) {
        if self.retry_at.is_none() {
            self.retry_at = Some(now.saturating_add(self.next_delay));
            self.next_delay = self.next_delay.saturating_mul(2).min(self.max);
        }
    }

    pub(crate) fn record_success(&mut self) {
        self.next_delay = self.initial;
    }

    /// Whether the operation may be attempted.
    pub(crate) fn is_ready(&self) -> bool {
        self.retry_at.is_none()
    }

    pub(crate) fn retry_at(&self) -> Option<Millis> {
        self.retry_at
    }

    /// Ends the delay if it has elapsed, and returns whether it did.
    pub(crate) fn expire(&mut self, now: Millis) -> bool {
        self.retry_at.take_if(|at| *at <= now).is_some()
    }
}
