//! The worker: runs an engine for each open space of the shards it owns.
//!
//! A message from a front-end passes through `connection` (routing and parsing), `space` (one task
//! and engine per space), `verify` (signatures) and `batcher` (grouped reads and commits). The
//! stages are joined by bounded channels, so backpressure reaches only the sockets that feed a slow
//! stage.
//!
//! Modules import only from the layers below them, and `worker` wires them together:
//!
//! 1. `jobs` maintains the bucket and applies control changes.
//! 2. `connection` routes messages to spaces.
//! 3. `space` opens spaces and drives their engines, and `parked` watches those whose sockets are
//!    parked.
//! 4. `batcher` stores versions, `verify` checks them, `files` transfers files, `history`
//!    replays access histories and `hosting` applies passes.
//! 5. `shards` manages leases, and `flush_queue` decides when spaces are backed up.
//! 6. `accounts` and `scheduling` share resources between tenants, and `database` tracks outages
//!    and groups reads.

mod accounts;
mod batcher;
mod config;
mod connection;
mod damage;
mod database;
mod files;
mod flush_queue;
mod history;
mod hosting;
mod jobs;
mod last_connections;
mod metrics;
mod parked;
mod random;
mod scheduling;
mod shards;
mod space;
mod verify;
mod worker;

pub use self::jobs::deletion_failure;
pub use crate::hosting::Hosting;
pub use config::WorkerConfig;
pub use metrics::WorkerMetrics;
pub use shards::{Fault, Hysteresis};
pub use worker::{StartError, Stores, Worker};
