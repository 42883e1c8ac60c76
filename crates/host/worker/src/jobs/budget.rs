//! Bounds the memory of a job whose runs differ in size.
//!
//! Small runs must be many, so that they share transactions and checkpoints. Large runs must be few.

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

/// Permits per full segment.
const UNITS: u32 = 64;

/// Room for a number of full segments.
pub(super) struct SegmentBudget {
    semaphore: Semaphore,
    capacity: u32,
    segment_bytes: u64,
}

impl SegmentBudget {
    pub(super) fn new(segments: u32, segment_bytes: u64) -> SegmentBudget {
        SegmentBudget {
            semaphore: Semaphore::new((segments * UNITS) as usize),
            capacity: segments * UNITS,
            segment_bytes: segment_bytes.max(1),
        }
    }

    /// Waits for room for `bytes`, or for the whole budget if that is less.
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
            .saturating_mul(UNITS.into())
            .div_ceil(self.segment_bytes);
        u32::try_from(units).unwrap_or(u32::MAX).min(self.capacity)
    }
}
