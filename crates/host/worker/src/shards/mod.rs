//! Shard ownership: which shards this worker should own, and its leases on them.
//!
//! `heartbeat` renews the leases, and `balancer` acquires and releases them. The two run
//! concurrently and share only the lease table, so a slow handover never delays a renewal. The
//! safety of data depends on neither of them, because the store checks the lease's term in every
//! write.
//!
//! The rest of the worker reads the table through a [`LeaseWatch`].

mod assignment;
mod balancer;
mod drain;
mod health;
mod heartbeat;
mod hysteresis;
mod leases;
mod manager;
mod table;

pub use hysteresis::{Fault, Hysteresis};
pub(crate) use leases::{LeaseWatch, ShardGuard};
pub(crate) use manager::{LeaseManager, ShutdownSteps};
pub(crate) use table::LeaseTable;
