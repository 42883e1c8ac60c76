//! Prints bucket request counts and compares them with their budgets: `cargo bench -p bucket
//! --bench bucket_requests`. The results do not depend on the machine.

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

use figures::{
    MAX_DELETE_REQUESTS, MAX_FILE_REQUESTS, MAX_PUTS_PER_DAY, MAX_SPACE_AMPLIFICATION, OBJECTS,
    WRITES,
};

#[tokio::main]
async fn main() {
    let day = figures::active_day_requests().await;
    println!(
        "a space written to {WRITES} times in 8 hours: {} puts, {} lists, {} deletes a day, bar {MAX_PUTS_PER_DAY} puts: {}",
        day.puts,
        day.lists,
        day.deletes,
        verdict(day.puts <= MAX_PUTS_PER_DAY)
    );
    let requests = figures::space_deletion_requests().await;
    println!(
        "deleting a space of {OBJECTS} segments: {requests} requests, bar {MAX_DELETE_REQUESTS}: {}",
        verdict(requests <= MAX_DELETE_REQUESTS)
    );
    let (to_write, to_read) = figures::large_file_requests().await;
    println!(
        "a file of 1 GiB: {to_write} requests to put, {to_read} to read, bars {MAX_FILE_REQUESTS:?}: {}",
        verdict(to_write <= MAX_FILE_REQUESTS.0 && to_read <= MAX_FILE_REQUESTS.1)
    );
    let (before, after) = figures::space_amplification().await;
    println!(
        "bytes in the bucket for each byte held: {after:.2} once compacted ({before:.2} before), bar {MAX_SPACE_AMPLIFICATION}: {}",
        verdict(after <= MAX_SPACE_AMPLIFICATION)
    );
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}
