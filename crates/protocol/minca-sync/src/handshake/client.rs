//! Client side of the handshake: authenticates the node and checks the pin (04 §5.2).

use minca_record::{did::Did, json::Object, note::Note, signature::parse_signature};

use super::{MAX_HANDSHAKE_BYTES, Nonce, parse_object, welcome_label};
use crate::{close::Close, frame::Frame};

/// The client's inputs to the handshake.
#[derive(Debug, Clone, Copy)]
pub struct ClientView<'a> {
    /// The client's session DID.
    pub did: &'a Did,
    /// The requested space.
    pub space: &'a str,
    /// The nonce in the client's hello.
    pub nonce: &'a Nonce,
    /// The expected DID of the node or of its account. `None` accepts any node.
    pub pin: Option<&'a Did>,
}

/// A parsed challenge. The node's identity is unverified until the welcome is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Challenge {
    /// The node's DID.
    pub node: Did,
    /// The nonce the hello is signed over.
    pub nonce: Nonce,
    /// The read key the node considers current, if it names one (04 §6.3).
    pub read_key: Option<Did>,
}

/// Parses the node's first message. The client must send nothing before this succeeds.
///
/// # Errors
/// Returns [`Close::ProtocolError`] if the message is not a challenge or contains the client's own
/// DID.
pub fn parse_challenge(message: Frame<'_>, client: &ClientView<'_>) -> Result<Challenge, Close> {
    let challenge = challenge_from_frame(message).ok_or(Close::ProtocolError)?;
    if challenge.node != *client.did {
        Ok(challenge)
    } else {
        Err(Close::ProtocolError)
    }
}

/// An unacceptable welcome. The client closes with [`Close::ProtocolError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WelcomeError {
    /// Malformed, from a different node than the challenge, or badly signed.
    #[error("the welcome is malformed or not signed by the node that sent the challenge")]
    Invalid,
    /// The node proved its identity, but does not satisfy the pin.
    #[error("the node is not the pinned one and has no unrestricted note from the pinned account")]
    PinMismatch,
}

/// Checks the node's second message and the pin (04 §5.2). On success, the session is open.
/// `now_seconds` is Unix time, at which the node's note must be valid if an account is pinned.
///
/// # Errors
/// Returns [`WelcomeError`] if the welcome is invalid or the node does not satisfy the pin.
pub fn check_welcome(
    message: Frame<'_>,
    client: &ClientView<'_>,
    challenge: &Challenge,
    now_seconds: u64,
) -> Result<(), WelcomeError> {
    let node = challenge.node;
    let welcome = parse_bounded_object(message, "welcome").ok_or(WelcomeError::Invalid)?;
    let label = welcome_label(client.space, &node, client.nonce);
    let signature = welcome.str_member("sig");
    let signature = signature.and_then(|text| parse_signature(text).ok());
    let is_signed = signature.is_some_and(|signature| node.public_key().verify(&label, &signature));
    if did_field(&welcome, "did") != Some(node) || !is_signed {
        return Err(WelcomeError::Invalid);
    }
    let account = || {
        let note = Note::check(welcome.get("note")?, &node).ok()?;
        (note.is_valid_at(now_seconds) && note.is_unrestricted()).then(|| note.root())
    };
    match client.pin {
        Some(pin) if *pin != node && account() != Some(*pin) => Err(WelcomeError::PinMismatch),
        _ => Ok(()),
    }
}

fn challenge_from_frame(message: Frame<'_>) -> Option<Challenge> {
    let object = parse_bounded_object(message, "challenge")?;
    Some(Challenge {
        node: did_field(&object, "did")?,
        read_key: did_field(&object, "readKey"),
        nonce: Nonce::parse(object.str_member("nonce")?)?,
    })
}

fn parse_bounded_object(message: Frame<'_>, kind: &str) -> Option<Object> {
    let (Frame::Text(bytes) | Frame::Binary(bytes)) = message;
    if bytes.len() > MAX_HANDSHAKE_BYTES {
        return None;
    }
    parse_object(message, kind)
}

fn did_field(object: &Object, name: &str) -> Option<Did> {
    Did::parse(object.str_member(name)?).ok()
}
