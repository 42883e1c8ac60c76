//! Measures a restore from the bucket after the database is lost: the time until the first space is
//! served, and until all 10,000 spaces of 20 records are restored.
//!
//! `cargo bench -p holdfast --bench restore [SPACES]`. The host runs in a separate process with a
//! folder bucket.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use testkit::raw_client::http;

use support::small_spaces::{METRICS_ADDRESS, RECORDS, connect, exchange_hellos, populate_spaces};
use support::{argument, devices, holdfast, report_duration};

const SPACES: usize = 10_000;
const FIRST_SPACE_TARGET: Duration = Duration::from_secs(5);
const ALL_SPACES_TARGET: Duration = Duration::from_secs(300);

#[tokio::main]
async fn main() {
    let spaces: usize = argument().unwrap_or(SPACES);
    let folder = tempfile::tempdir().unwrap();
    let small_spaces = populate_spaces(folder.path(), spaces).await;
    delete_database(folder.path());

    let started_at = Instant::now();
    assert!(
        holdfast(folder.path(), &["restore"])
            .status()
            .unwrap()
            .success()
    );
    let (_host, address) = devices::serve_unlimited_at(folder.path(), METRICS_ADDRESS);
    // The background restore reaches the oldest space last.
    let mut socket = connect(address, &small_spaces[0]).await;
    exchange_hellos(&mut socket, &small_spaces[0]).await;
    report_duration(
        "first space served",
        started_at.elapsed(),
        FIRST_SPACE_TARGET,
    );
    while restored_count().await < spaces {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let label = format!("{spaces} spaces of {RECORDS} records restored");
    report_duration(&label, started_at.elapsed(), ALL_SPACES_TARGET);
}

fn delete_database(folder: &Path) {
    let mut was_deleted = false;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.to_str().unwrap().contains(".sqlite") {
            std::fs::remove_file(path).unwrap();
            was_deleted = true;
        }
    }
    assert!(was_deleted, "no database file was found");
}

/// The number of restored spaces, according to the host's metrics.
async fn restored_count() -> usize {
    let request = b"GET /metrics HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
    let response = http(METRICS_ADDRESS, request, Duration::from_secs(10)).await;
    let metrics = String::from_utf8(response.unwrap().body).unwrap();
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("minca_host_spaces_restored_total "));
    count.unwrap().parse().unwrap()
}
