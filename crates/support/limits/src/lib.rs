//! Building blocks that bound the use of a resource: a rate limiter, a backoff, a cache, a fair
//! scheduler, a share of a pool, a ranking of sockets and the key of per-address limits.
//!
//! Nothing here reads a clock or does I/O. Time is an argument, so the engine can use these types
//! and tests can drive them without waiting.

mod address;
mod backoff;
mod cache;
mod rate;
mod scheduler;
mod share;
mod sockets;

pub use address::AddressKey;
pub use backoff::Backoff;
pub use cache::Cache;
pub use rate::{KeyedRateLimiter, Quota, RateLimiter};
pub use scheduler::FairScheduler;
pub use share::Share;
pub use sockets::SocketRanking;

/// Milliseconds on a monotonic clock. The caller chooses the origin.
pub type Millis = u64;
