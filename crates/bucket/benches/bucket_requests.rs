//! What a host asks of its bucket, against its bars: `cargo bench -p bucket --bench
//! bucket_requests`. They are counts, so the machine doesn't matter.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    dead_code
)]

#[path = "../tests/suite/requests/figures.rs"]
mod figures;
#[path = "../tests/suite/support/mod.rs"]
mod support;

use figures::{MOST_BYTES, MOST_FOR_A_FILE, MOST_PUTS, MOST_TO_DELETE, OBJECTS, WRITES};

#[tokio::main]
async fn main() {
    let day = figures::an_active_day().await;
    println!(
        "a space written to {WRITES} times in 8 hours: {} puts, {} lists, {} deletes a day, bar {MOST_PUTS} puts: {}",
        day.puts,
        day.lists,
        day.deletes,
        verdict(day.puts <= MOST_PUTS)
    );
    let requests = figures::deleting_a_large_space().await;
    println!(
        "deleting a space of {OBJECTS} segments: {requests} requests, bar {MOST_TO_DELETE}: {}",
        verdict(requests <= MOST_TO_DELETE)
    );
    let (to_write, to_read) = figures::a_large_file().await;
    println!(
        "a file of 1 GiB: {to_write} requests to put, {to_read} to read, bars {MOST_FOR_A_FILE:?}: {}",
        verdict(to_write <= MOST_FOR_A_FILE.0 && to_read <= MOST_FOR_A_FILE.1)
    );
    let (before, after) = figures::bytes_kept().await;
    println!(
        "bytes in the bucket for each byte held: {after:.2} once compacted ({before:.2} before), bar {MOST_BYTES}: {}",
        verdict(after <= MOST_BYTES)
    );
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}
