//! The WebSocket frame codec (RFC 6455, 04 §4).
//!
//! `tungstenite` parses and formats headers. Reassembly is ours, so that sizes are checked before
//! buffering and idle sockets hold no buffers (docs/decisions/0003).

mod decode;
mod encode;
mod inflate;
mod utf8;

#[cfg(test)]
mod tests;

pub(crate) use decode::{Decoder, FrameError, Incoming};
pub(crate) use encode::{
    close_frame, compressed_frame_header, data_frame_header, ping_frame, pong_frame,
};
pub(crate) use inflate::TRAILER;

/// The longest payload of a control frame.
pub(crate) const MAX_CONTROL_PAYLOAD: usize = 125;

/// The bit in a message's first byte that marks it as compressed.
const RSV1: u8 = 0x40;
