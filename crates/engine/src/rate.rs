//! Rate limiting with the generic cell rate algorithm (GCRA). The burst is one period's quota.

use std::collections::HashMap;
use std::hash::Hash;

use crate::event::Millis;

const MINUTE: Millis = 60_000;

/// A rate limit was exceeded.
#[derive(Debug)]
pub(crate) struct Throttled {
    /// The limit's metric label.
    pub(crate) limit: &'static str,
    /// When the next request is allowed.
    pub(crate) free_at: Millis,
}

/// Time in `1 / count` milliseconds. One unit costs exactly `period` ticks, so no rate is rounded.
type Ticks = u128;

/// `count` units per `period`.
#[derive(Clone, Copy, Debug)]
struct Quota {
    count: u64,
    period: Millis,
}

impl Quota {
    fn new(count: u64, period: Millis) -> Quota {
        let count = count.max(1);
        Quota { count, period }
    }

    fn ticks(self, time: Millis) -> Ticks {
        Ticks::from(time) * Ticks::from(self.count)
    }

    fn cost(self, units: u64) -> Ticks {
        Ticks::from(units) * Ticks::from(self.period)
    }

    fn charge(self, refilled_at: &mut Ticks, units: u64, now: Millis) {
        let start = self.ticks(now).max(*refilled_at);
        *refilled_at = start.saturating_add(self.cost(units));
    }

    fn free_at(self, refilled_at: Ticks) -> Millis {
        let ticks = refilled_at.saturating_sub(self.cost(self.count - 1));
        Millis::try_from(ticks.div_ceil(self.count.into())).unwrap_or(Millis::MAX)
    }
}

/// A single rate limit.
#[derive(Debug)]
pub(crate) struct Rate {
    quota: Quota,
    refilled_at: Ticks,
}

impl Rate {
    pub(crate) fn per_minute(count: u64) -> Rate {
        Rate {
            quota: Quota::new(count, MINUTE),
            refilled_at: 0,
        }
    }

    /// When the next unit is allowed. May be in the past.
    pub(crate) fn free_at(&self) -> Millis {
        self.quota.free_at(self.refilled_at)
    }

    /// Whether the whole burst is available.
    pub(crate) fn is_refilled(&self, now: Millis) -> bool {
        self.refilled_at <= self.quota.ticks(now)
    }

    pub(crate) fn take(&mut self, now: Millis) {
        self.quota.charge(&mut self.refilled_at, 1, now);
    }
}

/// A rate limit per key, in bounded memory.
///
/// A full table evicts the keys with the lowest usage. A flood of new keys therefore cannot exempt
/// later keys, lock them out, or reset a key that has used more than the flood's keys have.
#[derive(Debug)]
pub struct RateLimiter<K> {
    quota: Quota,
    max_keys: usize,
    refilled_at: HashMap<K, Ticks>,
}

impl<K: Eq + Hash> RateLimiter<K> {
    /// Allows each key `count` units (at least one) every `period` milliseconds.
    pub fn new(count: u64, period: Millis, max_keys: usize) -> RateLimiter<K> {
        RateLimiter {
            quota: Quota::new(count, period),
            max_keys: max_keys.max(1),
            refilled_at: HashMap::new(),
        }
    }

    /// Allows each key `count` units a minute.
    pub fn per_minute(count: u64, max_keys: usize) -> RateLimiter<K> {
        RateLimiter::new(count, MINUTE, max_keys)
    }

    /// Records usage. It may exceed the quota, which delays the key accordingly.
    pub fn charge(&mut self, key: K, units: u64, now: Millis) {
        if self.refilled_at.len() >= self.max_keys && !self.refilled_at.contains_key(&key) {
            self.evict();
        }
        let refilled_at = self.refilled_at.entry(key).or_default();
        self.quota.charge(refilled_at, units, now);
    }

    /// When the key's next unit is allowed. May be in the past.
    pub fn free_at(&self, key: &K) -> Millis {
        let refilled_at = self.refilled_at.get(key);
        refilled_at.map_or(0, |at| self.quota.free_at(*at))
    }

    /// Drops the keys that have their whole burst available.
    pub(crate) fn prune(&mut self, now: Millis) {
        let now = self.quota.ticks(now);
        self.refilled_at.retain(|_, at| *at > now);
    }

    /// Evicts at least a quarter of the keys, which amortizes the scan.
    fn evict(&mut self) {
        let mut times: Vec<Ticks> = self.refilled_at.values().copied().collect();
        let cutoff = *times.select_nth_unstable(self.max_keys / 4).1;
        self.refilled_at.retain(|_, at| *at > cutoff);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = 1_800_000_000_000;

    #[test]
    fn burst_and_sustained_rate_are_exact() {
        for count in [1, 7, 30, 31_000, 59_999, 100_000] {
            let mut rate = Rate::per_minute(count);
            let mut drain = |now| {
                let mut taken = 0;
                while rate.free_at() <= now {
                    rate.take(now);
                    taken += 1;
                }
                taken
            };
            assert_eq!(drain(NOW), count);
            assert_eq!((NOW + 1..=NOW + MINUTE).map(&mut drain).sum::<u64>(), count);
            assert_eq!(drain(NOW + 10 * MINUTE), count);
        }
    }

    #[test]
    fn overuse_delays_only_that_key_at_any_rate() {
        for count in [7, 6_000_000, 31_000_000_000, u64::MAX / 2] {
            let mut limiter = RateLimiter::per_minute(count, 10);
            limiter.charge('a', 2 * count - 1, NOW);
            assert_eq!(limiter.free_at(&'a'), NOW + MINUTE, "{count}");
            assert!(limiter.free_at(&'b') <= NOW);
            limiter.prune(NOW + MINUTE);
            assert_eq!(limiter.refilled_at.len(), 1);
            limiter.prune(NOW + 2 * MINUTE);
            assert!(limiter.refilled_at.is_empty());
        }
    }

    #[test]
    fn a_flood_of_keys_does_not_reset_a_throttled_key() {
        let mut limiter = RateLimiter::per_minute(3, 100);
        limiter.charge(0, 3, NOW);
        for key in 1..1_000 {
            limiter.charge(key, 1, NOW + key);
            assert!(limiter.refilled_at.len() <= 100);
        }
        assert_eq!(limiter.free_at(&0), NOW + MINUTE / 3);
    }

    #[test]
    fn new_keys_get_exactly_their_quota_when_the_table_is_full() {
        let mut limiter = RateLimiter::per_minute(3, 100);
        for key in 0..1_000 {
            let now = NOW + key;
            for _ in 0..3 {
                assert!(limiter.free_at(&key) <= now);
                limiter.charge(key, 1, now);
            }
            assert!(limiter.free_at(&key) > now);
        }
    }
}
