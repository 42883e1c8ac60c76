//! Bounds the memory of tasks that read the segments of many spaces at once.

use tokio::sync::{Semaphore, SemaphorePermit};

/// The most that one reservation counts, in bytes.
const LARGE_BYTES: u32 = 4 << 20;

/// The number of large reservations that fit in the budget.
const LARGE_RESERVATIONS: usize = 4;

/// Lets many tasks read small segments at once, but only a few tasks read large ones.
pub(crate) struct SegmentBudget(Semaphore);

impl SegmentBudget {
    pub(crate) fn new() -> SegmentBudget {
        SegmentBudget(Semaphore::new(LARGE_RESERVATIONS * LARGE_BYTES as usize))
    }

    /// Waits until the caller may read segments with a total size of `bytes`. The caller must hold
    /// no other reservation.
    pub(crate) async fn reserve(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let bytes = bytes.min(LARGE_BYTES.into()) as u32;
        // The semaphore is never closed, so the result is never `None`.
        self.0.acquire_many(bytes).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn many_small_spaces_fit_but_only_four_large_ones() {
        let admitted = |bytes| {
            let budget = SegmentBudget::new();
            let permits = (0..128).map_while(|_| budget.reserve(bytes).now_or_never());
            permits.collect::<Vec<_>>().len()
        };
        assert_eq!(admitted(100_000), 128);
        assert_eq!(admitted(u64::MAX), 4);
    }
}
