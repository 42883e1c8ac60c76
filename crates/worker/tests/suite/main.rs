//! Integration tests of `worker`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod at_rest;
mod behind;
mod dense_messages;
mod files;
mod hosting;
mod job_isolation;
mod listing;
mod memory;
mod pausing;
mod pulling;
mod restoring;
mod scrubbing;
mod shards;
mod spaces;
mod support;
mod vendors;
mod withheld;
