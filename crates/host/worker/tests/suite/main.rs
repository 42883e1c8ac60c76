//! Integration tests of `worker`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod bucket_faults;
mod damaged_rows;
mod dense_messages;
mod embargoed;
mod files;
mod full_spaces;
mod hosting;
mod idle;
mod job_isolation;
mod lag;
mod member_order;
mod memory;
mod metadata;
mod parking;
mod pause;
mod pull;
mod repair;
mod restore;
mod scrub;
mod shards;
mod spaces;
mod support;
