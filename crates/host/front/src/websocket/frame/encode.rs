//! Frame encoder. Output is never masked or fragmented.

use super::{MAX_CONTROL_PAYLOAD, RSV1};
use bytes::Bytes;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

fn write_header(opcode: OpCode, payload_len: usize, out: &mut Vec<u8>) {
    let header = FrameHeader {
        opcode,
        ..FrameHeader::default()
    };
    // Writing to a `Vec` cannot fail.
    let _ = header.format(payload_len as u64, out);
}

/// The header of an unfragmented message of `payload_len` bytes.
pub(crate) fn data_frame_header(kind: Data, payload_len: usize) -> Bytes {
    let mut out = Vec::with_capacity(10);
    write_header(OpCode::Data(kind), payload_len, &mut out);
    out.into()
}

/// Like [`data_frame_header`], for a compressed message (RFC 7692 §6).
pub(crate) fn compressed_frame_header(kind: Data, payload_len: usize) -> Bytes {
    let mut out = Vec::from(data_frame_header(kind, payload_len));
    out[0] |= RSV1;
    out.into()
}

fn control_frame(kind: Control, payload: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(2 + payload.len());
    write_header(OpCode::Control(kind), payload.len(), &mut out);
    out.extend_from_slice(payload);
    out.into()
}

/// A ping with this payload.
pub(crate) fn ping_frame(payload: &[u8]) -> Bytes {
    control_frame(Control::Ping, payload)
}

/// The reply to a ping with this payload.
pub(crate) fn pong_frame(payload: &[u8]) -> Bytes {
    control_frame(Control::Pong, payload)
}

/// A close frame with an optional code and reason.
pub(crate) fn close_frame(code: Option<(u16, &str)>) -> Bytes {
    let mut payload = Vec::new();
    if let Some((code, reason)) = code {
        payload.extend_from_slice(&code.to_be_bytes());
        payload.extend_from_slice(reason.as_bytes());
    }
    debug_assert!(payload.len() <= MAX_CONTROL_PAYLOAD);
    control_frame(Control::Close, &payload)
}
