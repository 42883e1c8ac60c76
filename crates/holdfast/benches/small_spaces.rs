//! Measures the host's memory per small open space, including its peer's socket: 5,000 private
//! spaces with 20 records and one device each.
//!
//! `cargo bench -p holdfast --bench small_spaces [SPACES]`. The host runs in a separate process
//! from the devices.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::time::Duration;

use support::small_spaces::{METRICS_ADDRESS, RECORDS, connect, exchange_hellos, populate_spaces};
use support::{against_target, argument, devices, resident_kib};

const SPACES: usize = 5_000;
const TARGET_KIB: f64 = 40.0;
/// Spaces opened before the baseline is taken, to warm up threads and caches.
const WARM_UP_SPACES: usize = 50;
/// Time for the host to finish handling new connections.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() {
    let spaces: usize = argument().unwrap_or(SPACES);
    let folder = tempfile::tempdir().unwrap();
    let small_spaces = populate_spaces(folder.path(), spaces + WARM_UP_SPACES).await;

    let (host, address) = devices::serve_unlimited_at(folder.path(), METRICS_ADDRESS);
    let mut sockets = Vec::new();
    let mut before = 0.0;
    for (number, space) in small_spaces.iter().enumerate() {
        if number == WARM_UP_SPACES {
            tokio::time::sleep(SETTLE_TIME).await;
            before = resident_kib(&host.process);
        }
        let mut socket = connect(address, space).await;
        exchange_hellos(&mut socket, space).await;
        sockets.push(socket);
    }
    tokio::time::sleep(SETTLE_TIME).await;
    let kib_per_space = (resident_kib(&host.process) - before) / spaces as f64;
    println!(
        "{spaces} private spaces with {RECORDS} records and one peer: {kib_per_space:.1} KiB each, {}",
        against_target(kib_per_space / TARGET_KIB, TARGET_KIB)
    );
}
