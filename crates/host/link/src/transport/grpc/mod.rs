//! Sessions between processes: one bidirectional gRPC stream over mutual TLS.

mod client;
pub(crate) mod credentials;
mod server;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::ops::RangeInclusive;
use std::time::Duration;

use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

pub use client::{ConnectError, connect};
pub use server::serve;

/// The supported protocol versions. The range must overlap the previous release's, unless an
/// incompatible migration stops that release. A front-end of version 2 would drop the writes of a
/// closed socket if they are in a sync version that it does not know.
const VERSIONS: RangeInclusive<u32> = 3..=3;
const MIN_VERSION_KEY: &str = "link-min-version";
const MAX_VERSION_KEY: &str = "link-max-version";
const WORKER_KEY: &str = "link-worker-bin";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A ping is sent after this long without incoming data.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough to outlast CPU throttling and several TCP retransmissions.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// HTTP/2 stream window in bytes. An urgent message cannot overtake data that is already in flight.
const STREAM_WINDOW: u32 = 1 << 20;
/// `h2` treats many unread small frames as an attack, with a threshold proportional to this
/// window. This size allows for a stream window full of the smallest messages.
const CONNECTION_WINDOW: u32 = 64 * STREAM_WINDOW;

fn advertise(versions: RangeInclusive<u32>, metadata: &mut MetadataMap) {
    metadata.insert(MIN_VERSION_KEY, (*versions.start()).into());
    metadata.insert(MAX_VERSION_KEY, (*versions.end()).into());
}

fn set_worker(id: &[u8], metadata: &mut MetadataMap) {
    metadata.insert_bin(WORKER_KEY, MetadataValue::from_bytes(id));
}

/// Stale DNS or a reused IP address can lead a front-end to the wrong worker.
fn check_worker(id: &[u8], peer: &MetadataMap) -> Result<(), Status> {
    match peer.get_bin(WORKER_KEY).map(MetadataValue::to_bytes) {
        Some(Ok(expected)) if expected == id => Ok(()),
        _ => Err(Status::failed_precondition(
            "this address leads to a different worker",
        )),
    }
}

/// Fails unless both ends support a common version.
fn check_versions(peer: &MetadataMap) -> Result<(), Status> {
    let read = |key| peer.get(key)?.to_str().ok()?.parse::<u32>().ok();
    let (min, max) = read(MIN_VERSION_KEY)
        .zip(read(MAX_VERSION_KEY))
        .unwrap_or_default();
    if (min..=max).contains(VERSIONS.start()) || VERSIONS.contains(&min) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "link versions {min}..={max} and {VERSIONS:?} do not overlap; upgrade one release at a time"
    )))
}

/// The innermost message. The outer errors of tonic and hyper report only "transport error".
fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
