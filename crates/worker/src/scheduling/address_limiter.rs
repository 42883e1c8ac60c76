//! What was done for those who come from each address, in all spaces: who has work done in many of
//! them has no more for that.

use std::sync::{Mutex, PoisonError};

use engine::{Millis, RateLimiter};

/// Addresses remembered at most.
const MAX_ADDRESSES: usize = 100_000;

#[derive(Debug)]
pub(crate) struct AddressLimiter(Mutex<RateLimiter<u64>>);

impl AddressLimiter {
    /// So many microseconds a minute for each address.
    pub(crate) fn new(micros_per_minute: u64) -> AddressLimiter {
        AddressLimiter(Mutex::new(RateLimiter::per_minute(
            micros_per_minute,
            MAX_ADDRESSES,
        )))
    }

    /// Notes what was done for an address. Gives until when nothing more is to be, if that was too
    /// much.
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
    fn an_address_waits_once_its_minute_is_used_up_and_no_other() {
        let limiter = AddressLimiter::new(1_000_000);
        assert_eq!(limiter.charge(1, 999_999, 0), None);
        assert_eq!(limiter.charge(1, 10_000, 0), Some(600));
        assert_eq!(limiter.charge(2, 10_000, 0), None);
        assert_eq!(limiter.charge(1, 10_000, 1_200), None);
    }
}
