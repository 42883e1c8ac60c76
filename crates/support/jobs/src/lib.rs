//! Supervised background jobs over keyed work queues.
//!
//! A job is an async function of a key, such as a space or a shard. A [`Queue`] holds the keys that
//! need a run, and a [`Runner`] runs them, each in its own task and never twice at once. A key
//! whose run fails, panics or times out stays queued and is retried with its own jittered
//! exponential backoff, so it delays no other key.
//!
//! Queues are not durable, and a run can be cancelled at any `await`. Jobs must be idempotent and
//! must be able to rediscover their work after a restart.

mod coop;
mod job;
mod metrics;
mod queue;
mod runner;

pub use coop::consume_budget_for;
pub use job::{Error, Job, Next, backoff};
pub use metrics::{JobFailure, JobMetrics};
pub use queue::{Key, Queue};
pub use runner::Runner;
