//! Rate limiting with the generic cell rate algorithm (GCRA).
//!
//! GCRA is equivalent to a token bucket, but its only state is the time at which the bucket will be
//! full again. Usage may be charged after the fact, which can overdraw the bucket.

use std::collections::HashMap;
use std::hash::Hash;

use crate::Millis;

const MINUTE: Millis = 60_000;

/// Time in `1 / count` milliseconds. One unit costs exactly `period` ticks, so no rate is rounded.
type Ticks = u128;

/// A sustained rate and a burst size.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    count: u64,
    period: Millis,
    burst: u64,
}

impl Quota {
    /// `count` units (at least one) every `period` milliseconds, with a burst of `count`.
    pub fn new(count: u64, period: Millis) -> Quota {
        let count = count.max(1);
        Quota {
            count,
            period,
            burst: count,
        }
    }

    /// `count` units a minute, with a burst of `count`.
    pub fn per_minute(count: u64) -> Quota {
        Quota::new(count, MINUTE)
    }

    /// Sets the burst size, to at least one unit.
    pub fn with_burst(self, burst: u64) -> Quota {
        let burst = burst.max(1);
        Quota { burst, ..self }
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

    /// When the balance reaches `units`, which must not exceed the burst.
    fn balance_at(self, refilled_at: Ticks, units: u64) -> Millis {
        let ticks = refilled_at.saturating_sub(self.cost(self.burst - units));
        Millis::try_from(ticks.div_ceil(self.count.into())).unwrap_or(Millis::MAX)
    }
}

/// A single rate limit. It starts with its whole burst available.
#[derive(Debug)]
pub struct RateLimiter {
    quota: Quota,
    refilled_at: Ticks,
}

impl RateLimiter {
    /// A limiter for `quota`.
    pub fn new(quota: Quota) -> RateLimiter {
        RateLimiter {
            quota,
            refilled_at: 0,
        }
    }

    /// A limiter for [`Quota::per_minute`].
    pub fn per_minute(count: u64) -> RateLimiter {
        RateLimiter::new(Quota::per_minute(count))
    }

    /// Charges one unit if it is available, and returns whether it was.
    pub fn try_acquire(&mut self, now: Millis) -> bool {
        let is_allowed = self.free_at() <= now;
        if is_allowed {
            self.charge(1, now);
        }
        is_allowed
    }

    /// Records usage, even if that overdraws the balance.
    pub fn charge(&mut self, units: u64, now: Millis) {
        self.quota.charge(&mut self.refilled_at, units, now);
    }

    /// When the next unit is allowed. May be in the past.
    pub fn free_at(&self) -> Millis {
        self.quota.balance_at(self.refilled_at, 1)
    }

    /// When the balance is no longer negative. May be in the past.
    pub fn overdrawn_until(&self) -> Millis {
        self.quota.balance_at(self.refilled_at, 0)
    }

    /// Whether the whole burst is available, so that the limiter can be dropped.
    pub fn is_refilled(&self, now: Millis) -> bool {
        self.refilled_at <= self.quota.ticks(now)
    }
}

/// A rate limit per key, in bounded memory.
///
/// A full table evicts the keys with the lowest usage. New keys are therefore still limited, and
/// never locked out, during a flood of keys. The flood cannot reset a key whose usage is higher
/// than that of its own keys.
#[derive(Debug)]
pub struct KeyedRateLimiter<K> {
    quota: Quota,
    max_keys: usize,
    refilled_at: HashMap<K, Ticks>,
}

impl<K: Eq + Hash> KeyedRateLimiter<K> {
    /// Gives each key its own `quota`, and tracks at most `max_keys` keys.
    pub fn new(quota: Quota, max_keys: usize) -> KeyedRateLimiter<K> {
        KeyedRateLimiter {
            quota,
            max_keys: max_keys.max(1),
            refilled_at: HashMap::new(),
        }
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
        refilled_at.map_or(0, |at| self.quota.balance_at(*at, 1))
    }

    /// Drops the keys that have their whole burst available.
    pub fn prune(&mut self, now: Millis) {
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
            let mut rate = RateLimiter::per_minute(count);
            let mut drain = |now| {
                let mut taken = 0;
                while rate.try_acquire(now) {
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
    fn an_overdraft_is_repaid_at_the_sustained_rate() {
        let mut limiter = RateLimiter::new(Quota::new(10, 1_000).with_burst(100));
        limiter.charge(100, NOW);
        assert_eq!(limiter.overdrawn_until(), NOW);
        assert_eq!(limiter.free_at(), NOW + 100);
        limiter.charge(20, NOW);
        assert_eq!(limiter.overdrawn_until(), NOW + 2_000);
        assert!(!limiter.is_refilled(NOW + 11_999) && limiter.is_refilled(NOW + 12_000));
    }

    #[test]
    fn overuse_delays_only_that_key_at_any_rate() {
        for count in [7, 6_000_000, 31_000_000_000, u64::MAX / 2] {
            let mut limiter = KeyedRateLimiter::new(Quota::per_minute(count), 10);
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
        let mut limiter = KeyedRateLimiter::new(Quota::per_minute(3), 100);
        limiter.charge(0, 3, NOW);
        for key in 1..1_000 {
            limiter.charge(key, 1, NOW + key);
            assert!(limiter.refilled_at.len() <= 100);
        }
        assert_eq!(limiter.free_at(&0), NOW + MINUTE / 3);
    }

    #[test]
    fn new_keys_get_exactly_their_quota_when_the_table_is_full() {
        let mut limiter = KeyedRateLimiter::new(Quota::per_minute(3), 100);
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
