//! Bounds the total memory of a background job whose concurrent executions (runs) differ in size.
//!
//! Many small runs should be concurrent, so that they share transactions and checkpoints. However,
//! only a few large runs fit in memory. A limit on the number of runs cannot meet both needs, so
//! each run reserves bytes from a budget.

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

/// The number of semaphore permits that represent the memory of one full segment.
const UNITS_PER_SEGMENT: u32 = 64;

/// The size from which a read counts as large, in bytes. A larger read reserves no more than this.
const LARGE_READ_BYTES: u64 = 4 << 20;

/// The number of large reads that may run at once.
const LARGE_READS: u32 = 4;

/// A memory budget whose size is a number of full segments.
#[derive(Debug)]
pub struct SegmentBudget {
    semaphore: Semaphore,
    /// The most permits that one reservation takes.
    max_units: u32,
    segment_bytes: u64,
}

impl SegmentBudget {
    /// Creates a budget of `segments` full segments, which have `segment_bytes` bytes each.
    pub fn new(segments: u32, segment_bytes: u64) -> SegmentBudget {
        SegmentBudget {
            semaphore: Semaphore::new((segments * UNITS_PER_SEGMENT) as usize),
            max_units: segments * UNITS_PER_SEGMENT,
            segment_bytes: segment_bytes.max(1),
        }
    }

    /// Creates a budget that lets many tasks read small segments at once, but only a few tasks read
    /// large ones.
    pub(crate) fn for_reads() -> SegmentBudget {
        SegmentBudget {
            max_units: UNITS_PER_SEGMENT,
            ..SegmentBudget::new(LARGE_READS, LARGE_READ_BYTES)
        }
    }

    /// Waits until `bytes` of memory are free, and reserves them. A reservation never exceeds the
    /// budget. The caller must hold no other reservation.
    ///
    /// # Errors
    /// Only if the semaphore is closed, which never happens.
    pub async fn reserve(&self, bytes: u64) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.semaphore.acquire_many(self.units(bytes)).await
    }

    /// Releases the part of a reservation that exceeds `bytes`.
    pub fn shrink(&self, permit: &mut SemaphorePermit<'_>, bytes: u64) {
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
        u32::try_from(units).unwrap_or(u32::MAX).min(self.max_units)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn many_small_spaces_fit_but_only_four_large_ones() {
        let admitted = |bytes| {
            let budget = SegmentBudget::for_reads();
            let permits = (0..128).map_while(|_| budget.reserve(bytes).now_or_never());
            permits.collect::<Vec<_>>().len()
        };
        assert_eq!(admitted(100_000), 128);
        assert_eq!(admitted(u64::MAX), 4);
    }
}
