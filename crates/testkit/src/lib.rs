//! Fixtures shared by the tests and benchmarks of several crates.
//!
//! - Signed test data: [`signer`], [`shapes`], and [`accounts`] for the hosting vectors.
//! - Buckets: [`s3_server`] and [`garage_server`], and the wrappers [`flaky_bucket`] and
//!   [`metered_bucket`].
//! - Other processes: [`postgres_server`], [`smtp_server`] and [`cluster`]. [`services`] checks that
//!   a test declares the programs it needs.
//! - Payments: [`stripe_server`].
//! - Network: [`wan_proxy`], [`tls_proxy`], [`file_client`], and [`raw_client`] for invalid
//!   traffic.
//! - Assertions: [`poll`].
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
pub mod raw_client;
pub mod s3_server;
pub mod services;
pub mod shapes;
pub mod signer;
pub mod smtp_server;
pub mod stripe_server;
pub mod tls_proxy;
pub mod wan_proxy;
