//! Rate limits of the hosting API (08 §17.2), on the monotonic clock.

use std::hash::Hash;
use std::time::Duration;

use engine::{Millis, RateLimiter};
use tokio::time::Instant;

/// Bounds memory, because clients can create keys and IPv6 addresses freely.
const MAX_KEYS: usize = 100_000;

/// A request limit per key.
pub(super) struct Limit<K> {
    limiter: RateLimiter<K>,
    epoch: Instant,
}

impl<K: Eq + Hash> Limit<K> {
    /// Allows each key `count` requests per `period`.
    pub(super) fn new(count: u32, period: Duration, now: Instant) -> Limit<K> {
        Limit {
            limiter: RateLimiter::new(count.into(), millis(period), MAX_KEYS),
            epoch: now,
        }
    }

    /// Counts a request if it is allowed, and otherwise returns the time to wait.
    pub(super) fn take(&mut self, key: K, now: Instant) -> Result<(), Duration> {
        if let Some(wait) = self.wait(&key, now) {
            return Err(wait);
        }
        self.count(key, now);
        Ok(())
    }

    /// The time until the key's next request is allowed, if it is throttled.
    pub(super) fn wait(&self, key: &K, now: Instant) -> Option<Duration> {
        let wait = self
            .limiter
            .free_at(key)
            .saturating_sub(millis(now - self.epoch));
        (wait > 0).then(|| Duration::from_millis(wait))
    }

    /// Counts a request unless the key is throttled, so that retries do not extend `Retry-After`.
    pub(super) fn count(&mut self, key: K, now: Instant) {
        if self.wait(&key, now).is_none() {
            self.limiter.charge(key, 1, millis(now - self.epoch));
        }
    }
}

fn millis(duration: Duration) -> Millis {
    duration.as_millis().try_into().unwrap_or(Millis::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_beyond_the_table_size_are_limited_and_retries_add_no_delay() {
        let (now, minute) = (Instant::now(), Duration::from_secs(60));
        let mut limit = Limit::new(1, minute, now);
        for key in 0..=MAX_KEYS {
            assert_eq!(limit.take(key, now), Ok(()));
        }
        limit.count(MAX_KEYS, now);
        assert_eq!(limit.take(MAX_KEYS, now), Err(minute));
        assert_eq!(limit.take(MAX_KEYS, now + minute), Ok(()));
    }
}
