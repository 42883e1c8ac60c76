//! Integration tests of `backup`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod archive;
mod backends;
mod checkpoint;
mod files;
mod foreign_objects;
mod merge;
mod migration;
mod objects;
mod reference_database;
mod remote;
mod requests;
mod small_objects;
mod spaces;
mod stalls;
mod subscriptions;
mod support;
mod units;
