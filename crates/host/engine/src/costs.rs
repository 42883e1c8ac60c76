//! The model that estimates the CPU time of work done for a peer.
//!
//! Three weights describe a machine. Each kind of work is a fixed multiple of them, fitted to
//! measurements such as the `negentropy`, `version` and `history` benchmarks.

/// The fixed cost of a reconciliation round, as a multiple of `item_nanos`.
const ROUND_ITEMS: u64 = 160;
/// The cost of reading one version for a peer, as a multiple of `item_nanos`.
const VERSION_ITEMS: u64 = 10;
/// The cost of verifying one signature, as a multiple of `item_nanos`. A note costs two signatures.
const SIGNATURE_ITEMS: u64 = 170;

/// Validation and file serving are charged at a fifth of their cost. Both are already fairly
/// queued, so a first upload can run at the host's full speed.
const FAIR_QUEUE_DISCOUNT: u64 = 5;

/// The weights of the cost model. Every method returns microseconds.
#[derive(Clone, Copy, Debug)]
pub struct CpuCosts {
    /// Nanoseconds to read one item from the store.
    pub item_nanos: u64,
    /// Nanoseconds to process one byte of a sync message.
    pub byte_nanos: u64,
    /// Nanoseconds per step of replaying the access history or judging by it.
    pub step_nanos: u64,
}

impl Default for CpuCosts {
    fn default() -> CpuCosts {
        CpuCosts {
            item_nanos: 500,
            byte_nanos: 4,
            step_nanos: 20,
        }
    }
}

impl CpuCosts {
    /// The charge for validating `versions` versions of `bytes` bytes in total.
    pub fn validation(&self, versions: usize, bytes: usize) -> u64 {
        self.validation_time(versions, bytes) / FAIR_QUEUE_DISCOUNT
    }

    /// The undiscounted time of a validation. Hashing a byte is 6.4 times cheaper than serving it.
    pub(crate) fn validation_time(&self, versions: usize, bytes: usize) -> u64 {
        self.items(versions as u64 * SIGNATURE_ITEMS) + bytes as u64 * self.byte_nanos / 6_400
    }

    /// The charge for checking notes that were not cached.
    pub(crate) fn notes(&self, notes: u64) -> u64 {
        self.items(notes * 2 * SIGNATURE_ITEMS) / FAIR_QUEUE_DISCOUNT
    }

    /// The charge for one reconciliation round or file request. `bytes` covers both directions.
    pub(crate) fn round(&self, bytes: usize) -> u64 {
        self.items(ROUND_ITEMS) + self.bytes(bytes)
    }

    /// The charge for reading and sending `versions` versions of `bytes` bytes in total.
    pub(crate) fn serving(&self, versions: usize, bytes: usize) -> u64 {
        self.items(versions as u64 * VERSION_ITEMS) + self.bytes(bytes)
    }

    /// The charge for encoding file frames, which is 1.4 times cheaper per byte than serving.
    pub(crate) fn file_frames(&self, bytes: usize) -> u64 {
        bytes as u64 * self.byte_nanos / 1_400 / FAIR_QUEUE_DISCOUNT
    }

    /// The charge for reading items or runs.
    pub(crate) fn items(&self, items: u64) -> u64 {
        items * self.item_nanos / 1_000
    }

    /// The charge for replaying or judging.
    pub(crate) fn steps(&self, steps: u64) -> u64 {
        steps * self.step_nanos / 1_000
    }

    fn bytes(&self, bytes: usize) -> u64 {
        bytes as u64 * self.byte_nanos / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_costs_match_the_benchmarks() {
        let costs = CpuCosts::default();
        assert_eq!(costs.round(2_500), 80 + 10);
        assert_eq!(costs.serving(3, 2_500), 3 * 5 + 10);
        assert_eq!(costs.validation_time(3, 16_000), 3 * 85 + 10);
        assert_eq!(costs.notes(5), 170);
        assert_eq!(costs.file_frames(5 * 3_500), 10);
        assert_eq!((costs.items(20), costs.steps(500)), (10, 10));
    }
}
