//! The strings that the handshake's signatures cover (04 §6.1).

use minca_record::did::Did;

use super::Nonce;

/// The prefix of both signed handshake strings (04 §6.1).
pub const PEER_LABEL: &str = "minca-peer/v3";

/// The string H, signed by a hello's `sig` and `read`. `space` is the decoded id from the request,
/// and `nonce` comes from the node's challenge.
pub fn hello_label(space: &str, client: &Did, node: &Did, nonce: &Nonce) -> Vec<u8> {
    format!("{PEER_LABEL}|client|{space}|{client}|{node}|{nonce}").into_bytes()
}

/// The string W, signed by a welcome's `sig`. `nonce` comes from the client's hello.
pub fn welcome_label(space: &str, node: &Did, nonce: &Nonce) -> Vec<u8> {
    format!("{PEER_LABEL}|server|{space}|{node}|{nonce}").into_bytes()
}
