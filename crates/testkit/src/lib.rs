//! Fixtures shared by the tests and benchmarks of several crates.
//!
//! Depends only on the protocol crates, so testing one server crate never rebuilds another.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

pub mod accounts;
pub mod cluster;
pub mod file_client;
pub mod flaky_bucket;
pub mod garage_server;
pub mod metered_bucket;
pub mod poll;
pub mod postgres_server;
pub mod s3_server;
pub mod services;
pub mod shapes;
pub mod signer;
pub mod tls_proxy;
pub mod wan_proxy;
