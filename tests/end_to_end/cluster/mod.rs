//! Fault tests of a cluster of real processes. README.md explains how to run longer ones.
#![allow(clippy::print_stderr, reason = "the timeline explains a failure")]

mod audit;
mod database_faults;
mod device;
mod load;
mod members;
mod nemesis;
mod parking;
mod processes;
mod staging;
mod team;

use std::time::Duration;

use crate::support::now;

/// Limit for anything that must happen eventually. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Prints a line of the timeline, with a timestamp comparable to the servers' logs.
fn log(event: impl std::fmt::Display) {
    eprintln!("{} {event}", now());
}

/// Like `eventually!`, but polls slowly enough for conditions that query a busy cluster.
async fn until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling)
        .await
        .expect(description);
}
