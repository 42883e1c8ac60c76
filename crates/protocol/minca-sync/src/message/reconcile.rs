//! Parsing of `reconcile` and `reconciled`, which carry the rounds of a Negentropy session (05 §4,
//! §6).

use minca_record::{
    base64url,
    json::{Object, Value},
};

use super::{MessageError, RequestId, parse_request_id};
use crate::shallow::Depth;

/// Maximum size of a Negentropy message, before base64url encoding (05 §4).
pub const MAX_NEGENTROPY_BYTES: usize = 32_000;

/// One round of a session that the peer initiated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconcile {
    /// The session id, echoed in the reply.
    pub id: RequestId,
    /// The collection, or `None` if the name has lone surrogates and so cannot be held. Check
    /// whether the collection is held before checking `message`.
    pub collection: Option<Box<str>>,
    /// The Negentropy message, or `None` if it is missing or cannot be decoded. In that case, reply
    /// with [`write_unreadable`](super::write_unreadable).
    pub message: Option<Vec<u8>>,
    /// The item set to compare (05 §5.1).
    pub depth: Depth,
}

/// The reply to a round in a session that we initiated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconciled {
    /// The session id.
    pub id: RequestId,
    /// The reply's content.
    pub reply: ReconcileReply,
}

/// The content of a `reconciled` message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReconcileReply {
    /// The peer does not hold the collection. The session ends.
    NotHeld,
    /// The peer's Negentropy message. It is empty if the peer could not parse our message. Parsing
    /// the empty message then fails, which ends the session.
    Message(Vec<u8>),
    /// The message is missing or cannot be decoded. The session fails.
    Unreadable,
}

impl Reconcile {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let id = parse_request_id(object)?;
        let collection = object.get("collection").and_then(Value::as_text);
        let collection = collection.ok_or(MessageError::InvalidCollection)?;
        Ok(Self {
            id,
            collection: collection.as_str().map(Box::from),
            message: decode_message(object),
            depth: Depth::from_json(object),
        })
    }
}

impl Reconciled {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let id = parse_request_id(object)?;
        let reply = if object.get("held").and_then(Value::as_bool) == Some(false) {
            ReconcileReply::NotHeld
        } else {
            decode_message(object).map_or(ReconcileReply::Unreadable, ReconcileReply::Message)
        };
        Ok(Self { id, reply })
    }
}

fn decode_message(object: &Object) -> Option<Vec<u8>> {
    let text = object.str_member("message")?;
    if text.len() > (MAX_NEGENTROPY_BYTES * 4).div_ceil(3) {
        return None;
    }
    base64url::decode(text).ok()
}
