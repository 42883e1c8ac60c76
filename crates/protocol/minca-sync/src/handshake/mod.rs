//! The challenge, hello and welcome exchange that authenticates a client and a node (04 §5, §6).

mod client;
mod hello;
mod host;
mod label;
mod nonce;
mod write;

pub use client::{Challenge, ClientView, WelcomeError, check_welcome, parse_challenge};
pub use hello::{Hello, MAX_HANDSHAKE_BYTES, parse_hello};
pub use host::{Admitted, HostView, Proof, SignatureCheck, SpaceAccess, prepare_proof};
pub use label::{PEER_LABEL, hello_label, welcome_label};
pub use nonce::Nonce;
pub use write::{write_challenge, write_hello, write_welcome};

use minca_record::json::{MAX_MESSAGE_DEPTH, Object, from_slice};

use crate::frame::Frame;

/// Maximum number of earlier read keys that a client proves and a host considers (04 §6.1, §7.1).
pub(crate) const MAX_EARLIER_READ_KEYS: usize = 4;

/// Timeout for each handshake step. A host applies it to the hello, starting from the challenge; a
/// client applies it to the challenge and to the welcome (04 §5.2, §7.1).
pub const HELLO_TIMEOUT_MS: u64 = 10_000;

/// Parses a text message as a JSON object whose `type` is `kind`.
fn parse_object(message: Frame<'_>, kind: &str) -> Option<Object> {
    let Frame::Text(text) = message else {
        return None;
    };
    let object = from_slice(text, MAX_MESSAGE_DEPTH).ok()?.into_object()?;
    (object.str_member("type") == Some(kind)).then_some(object)
}
