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

/// The room that is reserved before each read. A read usually returns less, but can return more.
const READ_ROOM: usize = 2 * super::head::MAX_HEAD;

/// How often a request rechecks an exhausted memory budget.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the body and its part of the budget, or the status that refuses the request.
pub(super) async fn receive(
    body: Body,
    address: AddressKey,
    shared: &Shared,
) -> Result<(Body, MemoryShare), StatusCode> {
    let inbox = Arc::new(Inbox::default());
    let mut memory = shared.sockets.body_share(address, Arc::clone(&inbox));

    let bytes = tokio::select! {
        biased;
        () = inbox.dropped() => return Err(StatusCode::SERVICE_UNAVAILABLE),
        bytes = read(body, &mut memory) => bytes?,
        () = sleep(3 * shared.timeouts.headers) => return Err(StatusCode::REQUEST_TIMEOUT),
    };

    memory.set(MemoryUsage {
        in_flight: bytes.capacity(),
        ..MemoryUsage::default()
    });
    Ok((Body::from(bytes), memory))
}

/// Reads `body`, and counts all of its buffer in `memory`.
async fn read(body: Body, memory: &mut MemoryShare) -> Result<Vec<u8>, StatusCode> {
    let started = Instant::now();
    let reserve = |bytes: &mut Vec<u8>, additional: usize, memory: &mut MemoryShare| {
        bytes.reserve_exact(additional);
        memory.set(MemoryUsage {
            incomplete: bytes.capacity(),
            incomplete_since: Some(started),
            ..MemoryUsage::default()
        });
    };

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
        let remaining = length - bytes.len();
        if bytes.capacity() - bytes.len() < READ_ROOM.min(remaining) {
            while !memory.may_read() {
                sleep(MEMORY_POLL_INTERVAL).await;
            }
            let growth = bytes.len().max(2 * READ_ROOM);
            reserve(&mut bytes, growth.min(remaining), memory);
        }

        let Some(chunk) = chunks.next().await else {
            break;
        };
        let chunk = chunk.map_err(|_| StatusCode::BAD_REQUEST)?;
        // A larger chunk would otherwise grow the buffer without being counted.
        reserve(&mut bytes, chunk.len(), memory);
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Limits;
    use crate::limits::memory::MemoryBudget;
    use crate::metrics::FrontMetrics;

    #[tokio::test]
    async fn a_chunk_that_exceeds_the_reserved_room_is_counted() {
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        let budget = Arc::new(MemoryBudget::new(&Limits::default(), metrics.clone()));
        let address = AddressKey::of([192, 0, 2, 1].into());
        let mut memory = budget.share(link::ConnectionId(1), address, Arc::default());

        let bytes = read(vec![0; MAX_BODY].into(), &mut memory).await.unwrap();
        assert_eq!((bytes.len(), bytes.capacity()), (MAX_BODY, MAX_BODY));
        assert_eq!(metrics.message_memory.get(), MAX_BODY as i64);
    }
}
