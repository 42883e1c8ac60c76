//! The worker: runs an engine for each open space of the shards it owns.
//!
//! A message from a front-end passes through `connection` (routing and parsing), `space` (one task
//! and engine per space), `verify` (signatures) and `database` (group commit per shard). The stages
//! are joined by bounded channels, so backpressure reaches only the sockets that feed a slow stage.
//!
//! `shards` manages leases, `jobs` maintains the bucket, `files` transfers files and `hosting`
//! applies passes. `memory` and `scheduling` share resources between tenants.

mod config;
mod connection;
mod database;
mod files;
mod hosting;
mod jobs;
mod memory;
mod metrics;
mod scheduling;
mod shards;
mod shared;
mod space;
mod system;
mod verify;
mod worker;

pub use crate::hosting::Hosting;
pub use config::WorkerConfig;
pub use metrics::WorkerMetrics;
pub use worker::{StartError, Stores, Worker};
