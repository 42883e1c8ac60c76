//! How long a host takes that lost its database and has its bucket: until it serves the first
//! space, and until it has all 10,000, of 20 records each.
//!
//! `cargo bench -p holdfast --bench restoring [SPACES]`. The host is the binary in a process of
//! its own, over a folder.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use member::raw::http;
use support::small::{METRICS, RECORDS, enter, fill_many, say_hello};
use support::{devices, holdfast, verdict};

const SPACES: usize = 10_000;
const FIRST: Duration = Duration::from_secs(5);
const ALL: Duration = Duration::from_secs(300);

#[tokio::main]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let spaces: usize = given.map_or(SPACES, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let small = fill_many(folder.path(), spaces).await;
    lose_the_database(folder.path());

    let began = Instant::now();
    assert!(
        holdfast(folder.path(), &["restore"])
            .status()
            .unwrap()
            .success()
    );
    let (_host, address) = devices::serve_many_at(folder.path(), METRICS);
    // The first to be written is the last that anybody reads back unasked.
    let mut socket = enter(address, &small[0]).await;
    say_hello(&mut socket, &small[0]).await;
    tell("the first space is served", began.elapsed(), FIRST);
    while restored().await < spaces {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let what = format!("{spaces} spaces of {RECORDS} records are back");
    tell(&what, began.elapsed(), ALL);
}

fn tell(what: &str, took: Duration, bar: Duration) {
    let ratio = took.as_secs_f64() / bar.as_secs_f64();
    let verdict = verdict(ratio);
    println!("{what} after {took:.1?}, {ratio:.2} of the bar, {bar:?}: {verdict}");
}

fn lose_the_database(folder: &Path) {
    let mut is_lost = false;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.to_str().unwrap().contains(".sqlite") {
            std::fs::remove_file(path).unwrap();
            is_lost = true;
        }
    }
    assert!(is_lost, "there was a database");
}

/// How many spaces were read back, by the host's metrics.
async fn restored() -> usize {
    let request = b"GET /metrics HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
    let answer = http(METRICS, request, Duration::from_secs(10)).await;
    let metrics = String::from_utf8(answer.unwrap().body).unwrap();
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("minca_host_spaces_restored_total "));
    count.unwrap().parse().unwrap()
}
