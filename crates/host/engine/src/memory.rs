//! The constants from which the memory of an open space is estimated.
//!
//! They are sizes in bytes on a 64-bit machine, including allocator overhead and spare capacity.
//! The `memory` tests compare them with real allocations.

/// An idle engine with an empty history.
pub(crate) const ENGINE: usize = 12 << 10;
/// A connected peer.
pub(crate) const PEER: usize = 2 << 10;
/// A tracked id, in a list and in a set.
pub(crate) const TRACKED_ID: usize = 128;
/// A session that the host initiated.
pub(crate) const SESSION: usize = 400;
/// A collection name held for a peer, excluding its bytes.
pub(crate) const NAME: usize = 48;
/// A collection and its sums, excluding its name.
pub(crate) const COLLECTION: usize = 240;
/// A cached refusal.
pub(crate) const REFUSAL: usize = 320;
/// Memory per byte of a parsed message. Above average, since short values expand many times.
pub(crate) const PARSED_BYTE: usize = 4;

/// The estimated memory use of an open space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryEstimate {
    /// Total bytes.
    pub bytes: usize,
    /// The bytes that [`Event::ReleaseMemory`](crate::Event::ReleaseMemory) would free.
    pub reclaimable: usize,
}
