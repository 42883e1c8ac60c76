//! How soon a device far away is level whose store differs from the host's by one version in
//! each of 50 collections, and how little it takes for one version among 2,000.
//!
//! `cargo bench -p holdfast --bench far_links`. A round trip of the link takes 20 ms; the host
//! is the binary in a process of its own.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

#[path = "../../../tests/end_to_end/stores.rs"]
mod stores;
mod support;

use std::time::Duration;

use member::client::{Connection, Options};
use member::identity::Account;
use member::randomness::SystemRandomness;
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use support::{devices, verdict};
use testkit::far_link::{FarLink, Passed};
use tokio::time::Instant;

const LATENCY: Duration = Duration::from_millis(10);
const TIME_BAR: Duration = Duration::from_millis(200);
const BYTES_BAR: f64 = 8_000.0;
const WAIT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() {
    for initiates in [true, false] {
        let who = if initiates { "device" } else { "host" };
        let (took, passed) = get_level(initiates, 50, 100).await;
        let share = took.as_secs_f64() / TIME_BAR.as_secs_f64();
        println!(
            "50 collections that differ by one, the {who} initiates: level {took:.1?} after the hello, in {} round trips; {share:.2} of the bar, {TIME_BAR:?}: {}",
            passed.trips.div_ceil(2),
            verdict(share)
        );
    }
    for initiates in [true, false] {
        let who = if initiates { "device" } else { "host" };
        let (_, passed) = get_level(initiates, 1, 2_000).await;
        let share = passed.bytes() as f64 / BYTES_BAR;
        println!(
            "one version of 2,000, the {who} initiates: {} bytes up and {} down after the handshake; {share:.2} of the bar, {BYTES_BAR}: {}",
            passed.up,
            passed.down,
            verdict(share)
        );
    }
}

/// How long it took from the device's hello until both are level, and what went over the link.
async fn get_level(initiates: bool, collections: usize, each: usize) -> (Duration, Passed) {
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::hold(folder.path(), &founder, Visibility::Private);
    let (host, address) = devices::serve_many(folder.path());
    let url = NodeUrl::parse(&host.url).unwrap();
    let [mut writer, mut away] =
        [(); 2].map(|()| devices::replica(&url, &founder, &space, initiates));
    let stores = (&mut writer, &mut away);
    stores::differ_by_one(&url, stores, collections, each, |number| number % 2 == 0).await;

    let link = FarLink::start(address).await;
    link.delay(LATENCY);
    let mut connection = Connection::open(&link.url(&url), &mut away, Options::default())
        .await
        .unwrap();
    let (opened, hello) = (link.passed(), Instant::now());
    connection.sync_until_level(&mut away, WAIT).await.unwrap();
    let took = hello.elapsed();
    connection.close(&mut away).await;
    (took, link.passed() - opened)
}
