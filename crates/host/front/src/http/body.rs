//! Receives the body of a plain request within the memory budget and a deadline. No route sees a
//! request before its body is complete, so none can be made to hold an unfinished one.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use futures::StreamExt;
use http::StatusCode;
use limits::AddressKey;
use tokio::time::{Instant, sleep};

use crate::inbox::Inbox;
use crate::limits::memory::{MemoryShare, MemoryUsage};
use crate::shared::Shared;

/// No route accepts more bytes. A longer body is cut off just beyond this, for its route to refuse.
const MAX_BODY: usize = 1 << 20;

/// The most that one read of a connection returns.
const MAX_CHUNK: usize = 2 * super::head::MAX_HEAD;

/// How often a request rechecks an exhausted memory budget.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the body and its part of the budget, or the status that refuses the request.
pub(super) async fn receive(
    body: Body,
    address: AddressKey,
    shared: &Shared,
) -> Result<(Body, MemoryShare), StatusCode> {
    let inbox = Arc::new(Inbox::default());
    let started = Instant::now();
    let mut memory = shared.sockets.body_share(address, Arc::clone(&inbox));

    let read = async {
        let length = body
            .size_hint()
            .upper()
            .and_then(|bytes| bytes.try_into().ok());
        let length = length.unwrap_or(usize::MAX).min(MAX_BODY + 1);
        let mut chunks = body.into_data_stream();
        let mut bytes = Vec::new();
        while bytes.len() < length {
            // Memory is reserved before each read. Otherwise hundreds of bodies could exceed the
            // budget at once, and use up what is kept for light addresses.
            let next = MAX_CHUNK.min(length - bytes.len());
            if bytes.capacity() - bytes.len() < next {
                while !memory.may_read() {
                    sleep(MEMORY_POLL_INTERVAL).await;
                }
                let growth = bytes.len().max(2 * MAX_CHUNK);
                bytes.reserve_exact(growth.min(length - bytes.len()));
                memory.set(MemoryUsage {
                    incomplete: bytes.capacity(),
                    incomplete_since: Some(started),
                    ..MemoryUsage::default()
                });
            }

            let Some(chunk) = chunks.next().await else {
                break;
            };
            bytes.extend_from_slice(&chunk.map_err(|_| StatusCode::BAD_REQUEST)?);
        }
        Ok::<_, StatusCode>(bytes)
    };

    let bytes = tokio::select! {
        biased;
        () = inbox.dropped() => return Err(StatusCode::SERVICE_UNAVAILABLE),
        bytes = read => bytes?,
        () = sleep(3 * shared.timeouts.headers) => return Err(StatusCode::REQUEST_TIMEOUT),
    };

    memory.set(MemoryUsage {
        in_flight: bytes.capacity(),
        ..MemoryUsage::default()
    });
    Ok((Body::from(bytes), memory))
}
