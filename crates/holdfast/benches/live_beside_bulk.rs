//! How long a single live push waits for its `stored`, beside bulk at 70 % of the highest
//! rate that the host takes in: on Postgres, by `holdfast load`.
//!
//! `cargo bench -p holdfast --bench live_beside_bulk [SECONDS]`. Host, database and the
//! devices share this machine.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::time::Duration;

use serde_json::Value;
use store::postgres::{PostgresOptions, migrate};
use support::{Served, load_command, serve};
use testkit::postgres_server::Server;

/// More than any host of this kind takes in.
const TOO_MANY: u32 = 10_000;
const LIVE: u32 = 50;
const BARS: [(&str, f64); 2] = [("p50_ms", 20.0), ("p99_ms", 250.0)];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let seconds: u32 = given.map_or(30, |text| text.parse().unwrap());
    let server = Server::as_installed();
    let options = PostgresOptions::new(&server.url(), 2, Duration::from_secs(15)).unwrap();
    migrate(&options, None).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let url = server.url();
    // One device uploads, faster than a host would read from one.
    let flags = [
        ["--store-url", &url],
        ["--metrics-listen", "127.0.0.1:0"],
        ["--limits-read-bytes-per-second", "100MB"],
    ];
    let host = serve(folder.path(), flags.as_flattened());

    // For as long as what follows: for some seconds a host takes more, with segments, pages and
    // the log of writes still to be written.
    let highest = load(&host, 0, TOO_MANY, seconds);
    let highest = highest["bulk"]["stored_per_second"].as_f64().unwrap();
    let bulk = (highest * 0.7) as u32;
    println!("highest rate: {highest:.0} versions a second, in batches of 200; now {bulk}");
    let total = load(&host, LIVE, bulk, seconds);
    let figures = |name: &str| total["live"][name].as_f64().unwrap();
    println!(
        "{LIVE} live pushes a second beside it for {seconds} s, {} unanswered; bulk waited {} ms (p50):",
        total["live"]["unacknowledged"], total["bulk"]["p50_ms"]
    );
    for (name, bar) in BARS {
        let took = figures(name);
        let verdict = if took <= bar { "met" } else { "MISSED" };
        println!(
            "  {name}: {took:.1}, {:.2} of the bar, {bar}: {verdict}",
            took / bar
        );
    }
}

/// What a run comes to.
fn load(host: &Served, live: u32, bulk: u32, seconds: u32) -> Value {
    let output = load_command(&host.url)
        .args(["--grace", "120s"])
        .args(["--connections", "1"])
        .args(["--rate", &live.to_string()])
        .args(["--bulk-rate", &bulk.to_string()])
        .args(["--duration", &format!("{seconds}s")])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let said = String::from_utf8_lossy(&output.stderr);
    let last = text.lines().last().unwrap_or_else(|| panic!("{said}"));
    let last: Value = serde_json::from_str(last).unwrap();
    last["total"].clone()
}
