//! Integration tests of `bucket`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod archive;
mod bucket;
mod checkpoint;
mod files;
mod flush;
mod folder_as_object_store;
mod folder_safety;
mod foreign_objects;
mod remote;
mod requests;
mod subscriptions;
mod support;
