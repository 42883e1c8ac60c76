//! Shards and the leases that grant the right to write them.

use std::time::Duration;

/// One of the parts that the spaces of a deployment are divided into. A space's
/// shard is a hash of its id; how many there are is the store's (SQLite: 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Shard(pub u32);

/// A process that may hold leases: 16 random bytes drawn when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder(pub [u8; 16]);

/// The right to write one shard, until it runs out or the term is raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The shard it gives.
    pub shard: Shard,
    /// The owner.
    pub holder: Holder,
    /// Raised by one with every take-over; fences every write.
    pub term: u64,
}

/// The answer to asking for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeLease {
    /// It is the asker's now.
    Taken(Lease),
    /// Another holder has it.
    HeldByOther {
        /// For this long yet by the database's clock, unless it is prolonged or given back.
        runs_out_in: Duration,
    },
}
