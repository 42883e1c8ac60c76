//! Fixtures shared by the tests and benchmarks of several crates.
//!
//! - Signed test data: [`signer`], [`shapes`], and [`accounts`] for the hosting vectors.
//! - Buckets: [`s3_server`] and [`garage_server`], and the wrapper [`flaky_bucket`], which injects
//!   faults and counts requests.
//! - Other processes: [`host_process`], [`example`], [`postgres_server`], [`smtp_server`] and
//!   [`cluster`]. [`services`] checks that a test's group declares them.
//! - Faults: [`strace`] for crashes, and [`small_disk`].
//! - Payments: [`stripe_server`] and [`evm_node`].
//! - Network: [`port`], [`tcp_proxy`], [`tls_proxy`], [`load_balancer`], and [`raw_client`] for
//!   invalid traffic.
//! - Devices: [`sync_client`] and [`file_client`] model upstream's client, and [`app`] runs them.
//! - Assertions: [`poll`], [`comparison`] for the costs of two builds, and [`stored_formats`] for the
//!   fixtures of stored data.
//!
//! Depends only on the protocol crates, so testing one server crate never rebuilds another.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

pub mod accounts;
pub mod app;
pub mod artifact;
pub mod bucket_proxy;
pub mod cgroup;
pub mod cluster;
pub mod comparison;
pub mod evm_node;
pub mod example;
pub mod file_client;
pub mod flaky_bucket;
pub mod garage_server;
pub mod host_process;
pub mod load_balancer;
pub mod minio_server;
pub mod poll;
pub mod port;
pub mod postgres_server;
pub mod raw_client;
pub mod s3_server;
pub mod services;
pub mod shapes;
pub mod signal;
pub mod signer;
pub mod small_disk;
pub mod smtp_server;
pub mod sqlite;
pub mod stored_formats;
pub mod strace;
pub mod stripe_server;
pub mod sync_client;
pub mod tcp_proxy;
pub mod tls_proxy;

/// Whether randomized and crash tests run many more rounds than usual. It never skips a test.
pub fn is_exhaustive() -> bool {
    std::env::var_os("HOLDFAST_EXHAUSTIVE_TESTS").is_some()
}

/// Returns `all` in an [exhaustive](is_exhaustive) run, and otherwise `sample`.
pub fn sample_or_all<T>(sample: T, all: T) -> T {
    if is_exhaustive() { all } else { sample }
}

/// Creates a named pipe. `rustix` has no call for that on macOS.
pub fn make_fifo(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// All files below `folder`, sorted. Empty if the folder does not exist.
pub fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
        entries => entries.unwrap(),
    };
    let mut files = Vec::new();
    for path in entries.map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(files_below(&path))
        } else {
            files.push(path)
        }
    }
    files.sort();
    files
}
