//! Tests of `holdfast explain` on small histories.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod changes;
mod records;
mod scenario;
mod units;
