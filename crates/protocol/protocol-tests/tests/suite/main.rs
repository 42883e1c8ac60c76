//! Integration tests of `minca-record` and `minca-sync`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod record;
mod sync;
