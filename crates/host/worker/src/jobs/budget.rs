//! Bounds the total memory of a background job whose concurrent executions (runs) differ in size.
//!
//! Many small runs should be concurrent, so that they share transactions and checkpoints. However,
//! only a few large runs fit in memory. A limit on the number of runs cannot meet both needs, so
//! each run reserves bytes from a budget.

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

/// The number of semaphore permits that represent the memory of one full segment.
const UNITS_PER_SEGMENT: u32 = 64;

/// A memory budget whose size is a number of full segments.
pub(super) struct SegmentBudget {
    semaphore: Semaphore,
    capacity: u32,
    segment_bytes: u64,
}

impl SegmentBudget {
    pub(super) fn new(segments: u32, segment_bytes: u64) -> SegmentBudget {
        SegmentBudget {
            semaphore: Semaphore::new((segments * UNITS_PER_SEGMENT) as usize),
            capacity: segments * UNITS_PER_SEGMENT,
            segment_bytes: segment_bytes.max(1),
        }
    }

    /// Waits until `bytes` of memory are free, and reserves them. A request larger than the budget
    /// reserves the whole budget.
    pub(super) async fn reserve(&self, bytes: u64) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.semaphore.acquire_many(self.units(bytes)).await
    }

    /// Releases the part of a reservation that exceeds `bytes`.
    pub(super) fn shrink(&self, permit: &mut SemaphorePermit<'_>, bytes: u64) {
        drop(
            permit.split(
                permit
                    .num_permits()
                    .saturating_sub(self.units(bytes) as usize),
            ),
        );
    }

    fn units(&self, bytes: u64) -> u32 {
        let units = bytes
            .saturating_mul(UNITS_PER_SEGMENT.into())
            .div_ceil(self.segment_bytes);
        u32::try_from(units).unwrap_or(u32::MAX).min(self.capacity)
    }
}
