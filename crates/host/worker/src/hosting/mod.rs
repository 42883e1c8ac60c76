//! The worker's part of subscription hosting (08 §10, §11): it applies the passes in its shards'
//! carry spaces and expires orphaned spaces.
//!
//! A crash loses no work. The store updates a space's hosting state in the same transaction as the
//! change that causes the update, and a pass stays marked as pending until it has been applied.

mod context;
mod detach;
mod orphans;
mod passes;
mod quota;
mod reader;
mod users;

pub use context::Hosting;
pub(crate) use context::HostingContext;
pub(crate) use orphans::{expire_orphans, expire_waiting, spaces_to_strip, strip};
pub(crate) use passes::{PassApplier, may_change_passes};
pub(crate) use users::{UserRecorder, UserTracker};
