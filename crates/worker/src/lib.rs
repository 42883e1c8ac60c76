//! Engines and what drives them.
//!
//! A worker hears front-ends over a link. One task hears the link and knows
//! which connection is in which space (`router`); a task per connection parses
//! what its peer sends; a task per open space drives an engine; a task per shard
//! commits what they hand it; threads of their own check signatures; `jobs`
//! write to the bucket; `shards` manages the leases. Each hands on over a bounded
//! channel and waits where that is full, so that a slow part slows what feeds
//! it, down to the socket, and nothing else.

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
