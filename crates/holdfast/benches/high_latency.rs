//! Measures reconciliation over a high-latency link: the time to become level when 50 collections
//! each differ by one version, and the bytes needed to find one version among 2,000.
//!
//! `cargo bench -p holdfast --bench high_latency`. The round-trip time is 20 ms. The host runs in a
//! separate process.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

#[path = "../../../tests/end_to_end/support/diverged_stores.rs"]
mod diverged_stores;
mod support;

use std::time::Duration;

use member::client::{Connection, Options};
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use testkit::wan_proxy::{WanProxy, WanTraffic};
use tokio::time::Instant;

use support::{against_target, devices};

const LATENCY: Duration = Duration::from_millis(10);
const TIME_TARGET: Duration = Duration::from_millis(200);
const BYTES_TARGET: f64 = 8_000.0;
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() {
    for initiates in [true, false] {
        let initiator = if initiates { "device" } else { "host" };
        let (elapsed, traffic) = measure_sync(initiates, 50, 100).await;
        let ratio = elapsed.as_secs_f64() / TIME_TARGET.as_secs_f64();
        println!(
            "50 collections that differ by one, the {initiator} initiates: level {elapsed:.1?} after the hello, in {} round trips; {}",
            traffic.trips.div_ceil(2),
            against_target(ratio, TIME_TARGET)
        );
    }
    for initiates in [true, false] {
        let initiator = if initiates { "device" } else { "host" };
        let (_, traffic) = measure_sync(initiates, 1, 2_000).await;
        let ratio = traffic.bytes() as f64 / BYTES_TARGET;
        println!(
            "one version of 2,000, the {initiator} initiates: {} bytes up and {} down after the handshake; {}",
            traffic.up,
            traffic.down,
            against_target(ratio, BYTES_TARGET)
        );
    }
}

/// Returns the time from the device's hello until both sides are level, and the traffic on the
/// link.
async fn measure_sync(
    initiates: bool,
    collections: usize,
    versions_per_collection: usize,
) -> (Duration, WanTraffic) {
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::host_space(folder.path(), &founder, Visibility::Private);
    let (host, address) = devices::serve_unlimited(folder.path());
    let url = NodeUrl::parse(&host.url).unwrap();
    let [mut writer, mut remote] =
        [(); 2].map(|()| devices::replica(&url, &founder, &space, initiates));
    let stores = (&mut writer, &mut remote);
    diverged_stores::differ_by_one(
        &url,
        stores,
        collections,
        versions_per_collection,
        |number| number % 2 == 0,
    )
    .await;

    let link = WanProxy::start(address).await;
    link.set_latency(LATENCY);
    let mut connection = Connection::open(&link.url(&url), &mut remote, Options::default())
        .await
        .unwrap();
    let (opened, hello) = (link.traffic(), Instant::now());
    connection
        .sync_until_level(&mut remote, TIMEOUT)
        .await
        .unwrap();
    let elapsed = hello.elapsed();
    connection.close(&mut remote).await;
    (elapsed, link.traffic() - opened)
}
