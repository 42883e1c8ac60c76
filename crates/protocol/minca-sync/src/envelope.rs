//! Parsing and serialization of the `{type, from, payload}` envelope around every data message (04
//! §9).

use std::fmt::Display;

use minca_record::{
    did::Did,
    json::{JsonError, MAX_MESSAGE_DEPTH, Text, Value, from_slice},
};

use crate::frame::Frame;

/// Maximum size of a data message (04 §7.1). The socket reader must enforce it.
pub const MAX_MESSAGE_BYTES: usize = 16_777_216;

/// A data message. The sender is the peer that authenticated on the socket, so the `from` field is
/// ignored (04 §9).
#[derive(Debug, Clone, PartialEq)]
pub struct Envelope {
    /// The `type` field.
    pub kind: Kind,
    /// The `payload` field, or `null` if it is absent.
    pub payload: Value,
}

/// The type of a data message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A sync message (part 05).
    Sync,
    /// Identifies the peer's account (04 §6.4).
    Who,
    /// A live message. Hosts drop these.
    Live,
    /// An unknown type, which is ignored.
    Other(Text),
}

/// A malformed data message. It is dropped and counted against the sender (04 §7.2, §9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnvelopeError {
    /// Invalid UTF-8, invalid JSON, or nested too deeply.
    #[error("expected JSON: {0}")]
    Json(#[from] JsonError),
    /// The message is not a JSON object.
    #[error("expected an object")]
    NotAnObject,
    /// `type` is missing or not a string.
    #[error("`type` must be a string")]
    MissingType,
}

impl Envelope {
    /// Parses a data message. Returns `None` for a text message, which must be ignored.
    ///
    /// # Errors
    /// Returns [`EnvelopeError`] unless the message is a JSON object with a string `type`.
    pub fn parse(message: Frame<'_>) -> Result<Option<Self>, EnvelopeError> {
        let Frame::Binary(bytes) = message else {
            return Ok(None);
        };
        let value = from_slice(bytes, MAX_MESSAGE_DEPTH)?;
        let mut object = value.into_object().ok_or(EnvelopeError::NotAnObject)?;
        let Some(Value::String(kind)) = object.remove("type") else {
            return Err(EnvelopeError::MissingType);
        };
        Ok(Some(Self {
            kind: Kind::from_name(kind),
            payload: object.remove("payload").unwrap_or(Value::Null),
        }))
    }
}

impl Kind {
    fn from_name(kind: Text) -> Self {
        match kind.as_str() {
            Some("sync") => Self::Sync,
            Some("who") => Self::Who,
            Some("live") => Self::Live,
            _ => Self::Other(kind),
        }
    }
}

/// Serializes a `sync` message. `payload` appends the payload, normally with a `write_*` function
/// from [`message`](crate::message).
///
/// `from` is the sender's [`Did`], or its string if the sender keeps one to avoid encoding the DID
/// for each message. It is written without escaping.
pub fn write_sync(from: &impl Display, payload: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    write("sync", from, payload)
}

/// Serializes a `who` message. Clients include their note; hosts send none.
pub fn write_who(from: &Did, note: Option<&Value>) -> Vec<u8> {
    write("who", from, |out| {
        out.push(b'{');
        if let Some(note) = note {
            out.extend_from_slice(b"\"note\":");
            note.write_canonical(out);
        }
        out.push(b'}');
    })
}

/// Serializes a `live` message. Hosts never send these.
pub fn write_live(from: &Did, payload: &Value) -> Vec<u8> {
    write("live", from, |out| payload.write_canonical(out))
}

fn write(kind: &str, from: &impl Display, payload: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = format!("{{\"type\":\"{kind}\",\"from\":\"{from}\",\"payload\":").into_bytes();
    payload(&mut out);
    out.push(b'}');
    out
}
