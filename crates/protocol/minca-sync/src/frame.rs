//! A borrowed, reassembled WebSocket message.

/// A complete WebSocket message. Handshake messages are text; all later messages are binary (04
/// §4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A text message. The transport has already validated it as UTF-8.
    Text(&'a [u8]),
    /// A binary message.
    Binary(&'a [u8]),
}
