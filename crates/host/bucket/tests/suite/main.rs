//! Integration tests of `bucket`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod archive;
mod backends;
mod backup;
mod checkpoint;
mod files;
mod folder_conformance;
mod folder_safety;
mod foreign_objects;
mod migration;
mod objects;
mod remote;
mod requests;
mod subscriptions;
mod support;
