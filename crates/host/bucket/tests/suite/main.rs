//! Integration tests of `bucket`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod folder_conformance;
mod folder_safety;
mod spellings;
