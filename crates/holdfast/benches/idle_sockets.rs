//! Measures the host's total resident memory per idle admitted socket, with 2,000 sockets over 20
//! spaces. The target is 25 KiB.
//!
//! `cargo bench -p holdfast --bench idle_sockets [SOCKETS]`. The host runs in a separate process
//! from the devices.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::net::SocketAddr;
use std::time::Duration;

use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use testkit::raw_client::RawSocket;

use support::{against_target, argument, devices, resident_kib};

const TARGET_KIB: f64 = 25.0;
const SPACES: usize = 20;

#[tokio::main]
async fn main() {
    let sockets: usize = argument().unwrap_or(2_000);
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let spaces: Vec<String> = (0..SPACES)
        .map(|_| {
            devices::host_public_space(folder.path(), &founder)
                .id()
                .to_string()
        })
        .collect();
    let (host, address) = devices::serve_unlimited(folder.path());

    // Warm up threads, caches and open spaces before taking the baseline.
    let warm = admit(address, &founder, &spaces, SPACES).await;
    settle().await;
    let before = resident_kib(&host.process);
    let admitted = admit(address, &founder, &spaces, sockets).await;
    settle().await;
    let kib_per_socket = (resident_kib(&host.process) - before) / sockets as f64;
    println!(
        "{sockets} idle admitted sockets, whole host: {kib_per_socket:.1} KiB each, {}",
        against_target(kib_per_socket / TARGET_KIB, TARGET_KIB)
    );
    drop((warm, admitted, host));
    assert!(
        kib_per_socket <= TARGET_KIB,
        "memory per socket exceeds the target"
    );
}

/// Opens `count` admitted sockets, each for a new device.
async fn admit(
    address: SocketAddr,
    account: &Account,
    spaces: &[String],
    count: usize,
) -> Vec<RawSocket> {
    let mut admitted = Vec::with_capacity(count);
    for n in 0..count {
        let device = account.new_device(&mut SystemRandomness).unwrap();
        admitted.push(devices::admit(address, &device, &spaces[n % spaces.len()]).await);
    }
    admitted
}

async fn settle() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}
