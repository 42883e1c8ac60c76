//! Shards and the leases that grant the right to write them.

use std::fmt;
use std::time::Duration;

/// A partition of the spaces, by a hash of their ids. SQLite has one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Shard(pub u32);

impl Shard {
    /// A pseudo-shard without spaces. Its lease is the [`LeaderLease`].
    pub const LEADER: Shard = Shard(i32::MAX.cast_unsigned());
}

/// A process that may hold leases: 16 random bytes drawn when it starts. Displayed in hex.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Holder(pub [u8; 16]);

impl fmt::Display for Holder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The right to write one shard, until it is released or taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The leased shard.
    pub shard: Shard,
    /// The process that holds the lease.
    pub holder: Holder,
    /// A counter that every takeover of the shard increments. Every write checks the term, so a
    /// former owner cannot write.
    pub term: u64,
}

/// The leader's lease: the right to run the host-wide jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderLease(Lease);

impl LeaderLease {
    /// Wraps `lease` if it is the lease of [`Shard::LEADER`], and returns `None` otherwise.
    pub fn new(lease: Lease) -> Option<LeaderLease> {
        (lease.shard == Shard::LEADER).then_some(LeaderLease(lease))
    }

    /// The underlying lease, for renewal, release and fencing.
    pub fn lease(&self) -> &Lease {
        &self.0
    }

    /// Returns the lease's term, which increases with every change of leader.
    pub fn term(&self) -> u64 {
        self.0.term
    }
}

/// The outcome of [`Store::acquire_lease`](crate::Store::acquire_lease).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcquireOutcome {
    /// The caller holds the lease.
    Acquired(Lease),
    /// Another process holds the lease.
    HeldByOther {
        /// Time to expiry by the database's clock, unless the lease is renewed or released.
        expires_in: Duration,
    },
}
