//! Checks the front-end's WebSocket frame decoder, which handles unauthenticated input. Its output
//! must not depend on how the stream is chunked, and it must never buffer more than the limit.
//!
//! The first byte selects the socket state and the chunk size.

use crate::frame::{Decoder, FrameError, Incoming};

/// Small enough for the fuzzer to reach.
const LIMIT: usize = 600;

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

fn decode(state: u8, stream: &[u8], chunk_size: usize) -> Decoded {
    let mut decoder = Decoder::new(LIMIT);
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
        while used < chunk.len() && error.is_none() {
            let before = used;
            match decoder.feed(&mut chunk, &mut used) {
                Ok(Some(message)) => incoming.push(message),
                Ok(None) => assert_eq!(used, chunk.len(), "all input must be consumed"),
                Err(failure) => error = Some(failure),
            }
            assert!(used > before || error.is_some());
            assert!(decoder.buffered_bytes() <= LIMIT);
        }
    }
    let is_partial = error.is_none() && decoder.is_partial();
    Decoded {
        incoming,
        error,
        is_partial,
    }
}
