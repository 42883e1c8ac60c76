//! Integration tests of `holdfast`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod admin_port;
mod bucket;
mod config;
mod costs;
mod explain_bundles;
mod host_key;
mod metrics_server;
#[cfg(target_os = "linux")]
mod progress;
#[cfg(feature = "client")]
mod smoke;
mod status;
mod telemetry;
mod units;
