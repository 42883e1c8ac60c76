//! Measures the acknowledgement latency of live pushes during a bulk upload at 70 % of the host's
//! maximum ingest rate. Uses Postgres and `holdfast load`.
//!
//! `cargo bench -p holdfast --bench live_during_bulk [SECONDS]`. The host, the database and the
//! devices share this machine.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::time::Duration;

use serde_json::Value;
use store::postgres::{PostgresOptions, migrate};
use support::{HostProcess, load_command, serve};
use testkit::postgres_server::Server;

/// Versions per second, more than the host can ingest.
const SATURATING_RATE: u32 = 10_000;
const LIVE_RATE: u32 = 50;
const TARGETS: [(&str, f64); 2] = [("p50_ms", 20.0), ("p99_ms", 250.0)];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let argument = std::env::args().skip(1).find(|text| text != "--bench");
    let seconds: u32 = argument.map_or(30, |text| text.parse().unwrap());
    let server = Server::with_default_wal();
    let options = PostgresOptions::new(&server.url(), 2, Duration::from_secs(15)).unwrap();
    migrate(&options, None).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let url = server.url();
    // Raise the rate limit, which would otherwise throttle the single uploading device.
    let flags = [
        ["--store-url", &url],
        ["--metrics-listen", "127.0.0.1:0"],
        ["--limits-read-bytes-per-second", "100MB"],
    ];
    let host = serve(folder.path(), flags.as_flattened());

    // Calibrate for the full duration. A short run overstates the rate, because segments, pages and
    // the write-ahead log are written later.
    let max_rate = load(&host, 0, SATURATING_RATE, seconds);
    let max_rate = max_rate["bulk"]["stored_per_second"].as_f64().unwrap();
    let bulk = (max_rate * 0.7) as u32;
    println!("highest rate: {max_rate:.0} versions a second, in batches of 200; now {bulk}");
    let total = load(&host, LIVE_RATE, bulk, seconds);
    let live_stat = |name: &str| total["live"][name].as_f64().unwrap();
    println!(
        "{LIVE_RATE} live pushes a second beside it for {seconds} s, {} unanswered; bulk waited {} ms (p50):",
        total["live"]["unacknowledged"], total["bulk"]["p50_ms"]
    );
    for (name, target) in TARGETS {
        let latency = live_stat(name);
        let verdict = if latency <= target { "met" } else { "MISSED" };
        println!(
            "  {name}: {latency:.1}, {:.2} of the bar, {target}: {verdict}",
            latency / target
        );
    }
}

/// Runs `holdfast load` and returns its totals.
fn load(host: &HostProcess, live: u32, bulk: u32, seconds: u32) -> Value {
    let output = load_command(&host.url)
        .args(["--grace", "120s"])
        .args(["--connections", "1"])
        .args(["--rate", &live.to_string()])
        .args(["--bulk-rate", &bulk.to_string()])
        .args(["--duration", &format!("{seconds}s")])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = text.lines().last().unwrap_or_else(|| panic!("{stderr}"));
    let last: Value = serde_json::from_str(last).unwrap();
    last["total"].clone()
}
