//! Checks the front-end's WebSocket frame decoder, which handles unauthenticated input. Its output
//! must not depend on how the stream is chunked, and it must never buffer more than the limit.
//!
//! The first byte selects the socket state and the chunk size. All states but one accept compressed
//! messages.

use crate::frame::{Decoder, FrameError, Incoming};
use miniz_oxide::deflate::compress_to_vec;

/// Small enough for the fuzzer to reach.
const LIMIT: usize = 600;

/// More than an inflater's own state, in bytes.
const INFLATER_BYTES: usize = 16 << 10;

/// The result of decoding a byte stream.
#[derive(Debug, PartialEq)]
struct Decoded {
    incoming: Vec<Incoming>,
    error: Option<FrameError>,
    is_partial: bool,
}

/// Checks one input.
pub fn run(data: &[u8]) {
    let Some((first, stream)) = data.split_first() else {
        return;
    };
    let [state, chunk_size] = [first & 3, first >> 2];
    let whole = decode(state, stream, stream.len().max(1));
    assert_eq!(decode(state, stream, usize::from(chunk_size) + 1), whole);
    check_round_trip(stream, chunk_size);
    for incoming in &whole.incoming {
        let (Incoming::Text(bytes) | Incoming::Binary(bytes) | Incoming::Ping(bytes)) = incoming
        else {
            continue;
        };
        assert!(bytes.len() <= LIMIT);
        if let Incoming::Text(text) = incoming {
            assert!(std::str::from_utf8(text).is_ok());
            assert!(
                state == 0 || text.is_empty(),
                "text must be discarded after admission"
            );
        }
    }
}

/// Sends `message` compressed. It must arrive unchanged, or be refused for its inflated size.
fn check_round_trip(message: &[u8], chunk_size: u8) {
    let payload = compress_to_vec(message, chunk_size % 3);
    let length = (payload.len() as u64).to_be_bytes();
    let stream = [&[0xC2, 0xFF][..], &length, &[0; 4], &payload].concat();
    let decoded = decode(2, &stream, usize::from(chunk_size) + 1);
    if message.len() <= LIMIT {
        assert_eq!(
            decoded.incoming,
            [Incoming::Binary(message.to_vec().into())]
        );
    } else {
        assert_eq!(decoded.error, Some(FrameError::TooBig));
    }
}

fn decode(state: u8, stream: &[u8], chunk_size: usize) -> Decoded {
    let mut decoder = Decoder::new(LIMIT);
    if state != 1 {
        decoder.accept_compressed();
    }
    match state {
        0 => {}
        1 | 2 => decoder.set_admitted(LIMIT),
        _ => decoder.discard(),
    }

    let mut incoming = Vec::new();
    let mut error = None;
    for chunk in stream.chunks(chunk_size) {
        let mut chunk = chunk.to_vec();
        let mut used = 0;
        while (used < chunk.len() || decoder.is_inflating()) && error.is_none() {
            let before = used;
            let was_inflating = decoder.is_inflating();
            match decoder.feed(&mut chunk, &mut used) {
                Ok(Some(message)) => incoming.push(message),
                Ok(None) => {}
                Err(failure) => error = Some(failure),
            }

            let is_charged = decoder.take_cost() > 0;
            let has_finished = was_inflating && !decoder.is_inflating();
            assert!(used > before || is_charged || has_finished || error.is_some());
            // The inflater queues compressed input, of up to twice the limit, in a growing buffer.
            let inflater = if state == 1 {
                0
            } else {
                INFLATER_BYTES + 4 * LIMIT
            };
            assert!(decoder.buffered_bytes() <= LIMIT + inflater);
        }
    }

    let is_partial = error.is_none() && decoder.is_partial();
    Decoded {
        incoming,
        error,
        is_partial,
    }
}
