//! Rate limit on estimated CPU time per client address, across all spaces.

use std::sync::{Mutex, PoisonError};

use limits::{KeyedRateLimiter, Millis, Quota};

const MAX_ADDRESSES: usize = 100_000;

#[derive(Debug)]
pub(crate) struct AddressLimiter(Mutex<KeyedRateLimiter<u64>>);

impl AddressLimiter {
    pub(crate) fn new(micros_per_minute: u64) -> AddressLimiter {
        AddressLimiter(Mutex::new(KeyedRateLimiter::new(
            Quota::per_minute(micros_per_minute),
            MAX_ADDRESSES,
        )))
    }

    /// Charges `micros` to an address. If that exceeds its limit, returns when throttling ends.
    pub(crate) fn charge(&self, address: u64, micros: u64, now: Millis) -> Option<Millis> {
        let mut limiter = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        limiter.charge(address, micros, now);
        Some(limiter.free_at(&address)).filter(|free_at| *free_at > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_over_its_limit_is_throttled() {
        let limiter = AddressLimiter::new(1_000_000);
        assert_eq!(limiter.charge(1, 999_999, 0), None);
        assert_eq!(limiter.charge(1, 10_000, 0), Some(600));
        assert_eq!(limiter.charge(2, 10_000, 0), None);
        assert_eq!(limiter.charge(1, 10_000, 1_200), None);
    }
}
