//! Adapts [`RateLimiter`] to tokio's clock.

use limits::{Millis, Quota, RateLimiter};
use std::time::Duration;
use tokio::time::Instant;

/// The parameters of a rate limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rate {
    /// The sustained rate. With 0, only the burst is allowed.
    pub per_second: u32,
    /// Units allowed at once.
    pub burst: u32,
}

/// A rate limit that can be overdrawn, because input is charged after it is read.
#[derive(Debug)]
pub(crate) struct Throttle {
    limiter: RateLimiter,
    epoch: Instant,
}

impl Throttle {
    pub(crate) fn new(rate: Rate, now: Instant) -> Self {
        let quota = match rate.per_second {
            0 => Quota::new(1, u32::MAX.into()),
            count => Quota::new(count.into(), 1_000),
        };
        Self {
            limiter: RateLimiter::new(quota.with_burst(rate.burst.into())),
            epoch: now,
        }
    }

    /// Records usage. If that overdraws the limit, returns when the overdraft is repaid.
    pub(crate) fn charge(&mut self, now: Instant, amount: usize) -> Option<Instant> {
        self.limiter.charge(amount as u64, self.millis(now));
        let until = self.limiter.overdrawn_until();
        (until > self.millis(now)).then(|| self.epoch + Duration::from_millis(until))
    }

    pub(crate) fn try_acquire(&mut self, now: Instant) -> bool {
        self.limiter.try_acquire(self.millis(now))
    }

    pub(crate) fn is_refilled(&self, now: Instant) -> bool {
        self.limiter.is_refilled(self.millis(now))
    }

    fn millis(&self, now: Instant) -> Millis {
        now.saturating_duration_since(self.epoch).as_millis() as Millis
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RATE: Rate = Rate {
        per_second: 10,
        burst: 100,
    };

    #[test]
    fn the_rate_applies_after_the_burst() {
        let start = Instant::now();
        let mut throttle = Throttle::new(RATE, start);
        for _ in 0..100 {
            assert!(throttle.try_acquire(start));
        }
        assert!(!throttle.try_acquire(start));
        let later = start + Duration::from_millis(250);
        assert!(throttle.try_acquire(later));
        assert!(throttle.try_acquire(later));
        assert!(!throttle.try_acquire(later));
    }

    #[test]
    fn an_overdrawn_throttle_reports_the_delay() {
        let start = Instant::now();
        let mut throttle = Throttle::new(RATE, start);
        assert_eq!(throttle.charge(start, 100), None);
        let repaid_at = start + Duration::from_secs(2);
        assert_eq!(throttle.charge(start, 20), Some(repaid_at));
        assert_eq!(throttle.charge(repaid_at, 0), None);
    }

    #[test]
    fn an_idle_throttle_refills() {
        let start = Instant::now();
        let mut throttle = Throttle::new(RATE, start);
        throttle.charge(start, 50);
        assert!(!throttle.is_refilled(start + Duration::from_secs(4)));
        assert!(throttle.is_refilled(start + Duration::from_secs(6)));
    }

    proptest! {
        #[test]
        fn usage_never_exceeds_burst_plus_rate(
            steps in prop::collection::vec((0u64..500, 1usize..30), 1..200),
        ) {
            let start = Instant::now();
            let mut throttle = Throttle::new(RATE, start);
            let mut passed = 0;
            let mut taken = 0;
            for (wait, tries) in steps {
                passed += wait;
                let now = start + Duration::from_millis(passed);
                for _ in 0..tries {
                    taken += u64::from(throttle.try_acquire(now));
                }
                prop_assert!(taken <= 100 + passed / 100 + 1);
            }
        }
    }
}
