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
use testkit::postgres_server::Server;

use support::{HostProcess, against_target, argument, run_load, serve};

/// Versions per second, more than the host can ingest.
const SATURATING_RATE: u32 = 10_000;
const LIVE_RATE: u32 = 50;
const TARGETS: [(&str, f64); 2] = [("p50_ms", 20.0), ("p99_ms", 250.0)];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let seconds: u32 = argument().unwrap_or(30);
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
    println!(
        "maximum rate: {max_rate:.0} versions/s in batches of 200; bulk load: {bulk} versions/s"
    );
    let total = load(&host, LIVE_RATE, bulk, seconds);
    let live_stat = |name: &str| total["live"][name].as_f64().unwrap();
    println!(
        "{LIVE_RATE} live pushes/s for {seconds} s, {} unacknowledged; bulk p50 {} ms:",
        total["live"]["unacknowledged"], total["bulk"]["p50_ms"]
    );
    for (name, target) in TARGETS {
        let latency = live_stat(name);
        println!(
            "  {name}: {latency:.1}, {}",
            against_target(latency / target, target)
        );
    }
}

fn load(host: &HostProcess, live: u32, bulk: u32, seconds: u32) -> Value {
    let flags = format!("--grace=120s --rate={live} --bulk-rate={bulk} --duration={seconds}s");
    run_load(&host.url, &flags)
}
