//! A per-address concurrency limit.

use limits::AddressKey;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Counts permits by address.
#[derive(Debug, Default)]
pub(crate) struct AddressLimiter {
    counts: Mutex<HashMap<AddressKey, usize>>,
}

/// Released on drop.
#[derive(Debug)]
pub(crate) struct AddressPermit {
    limiter: Arc<AddressLimiter>,
    address: AddressKey,
}

impl AddressLimiter {
    /// `None` unless `allows` accepts the number of permits that the address already has.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        address: AddressKey,
        allows: impl FnOnce(usize) -> bool,
    ) -> Option<AddressPermit> {
        let mut counts = self.counts.lock();
        let count = counts.get(&address).copied().unwrap_or(0);
        if !allows(count) {
            return None;
        }
        counts.insert(address, count + 1);
        Some(AddressPermit {
            limiter: Arc::clone(self),
            address,
        })
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_counted_separately_and_removed_when_idle() {
        let limiter = Arc::new(AddressLimiter::default());
        let [one, two] = [1, 2].map(|last| AddressKey::of([192, 0, 2, last].into()));
        let first = limiter.try_acquire(one, |count| count < 1);
        assert!(first.is_some());
        assert!(limiter.try_acquire(one, |count| count < 1).is_none());
        let second = limiter.try_acquire(two, |count| count < 1);
        assert!(second.is_some());
        drop((first, second));
        assert!(limiter.counts.lock().is_empty());
        assert!(limiter.try_acquire(one, |_| false).is_none());
    }
}
