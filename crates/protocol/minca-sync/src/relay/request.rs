//! Parses the messages that clients send to a relay (04 §1.4).

use minca_record::base64url::is_base64url;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};

use super::{MAX_BLOB_LENGTH, MAX_TTL, Purge};

const TOPIC_LENGTH: usize = 43;

/// A message from a client. Every `topic` is 43 base64url characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Stores a blob for `ttl` seconds, which is between 1 and [`MAX_TTL`].
    Drop {
        /// The mailbox topic.
        topic: String,
        /// The content, in base64url.
        blob: String,
        /// How long to keep the blob, in seconds.
        ttl: u64,
    },
    /// Passes a blob to the topic's other watchers. On the wire, a `drop` with `ttl: 0`.
    Publish {
        /// The mailbox topic.
        topic: String,
        /// The content, in base64url.
        blob: String,
    },
    /// A `drop` with a malformed blob, which must be refused.
    InvalidDrop {
        /// The mailbox topic.
        topic: String,
    },
    /// Reads the stored blobs with `seq > after`, and optionally starts watching.
    Fetch {
        /// The mailbox topic.
        topic: String,
        /// The last sequence number that the client has seen.
        after: u64,
        /// Whether to send later blobs as they arrive.
        watch: bool,
    },
    /// Stops watching.
    Unwatch {
        /// The mailbox topic.
        topic: String,
    },
    /// Requests a nonce for one purge.
    Challenge,
    /// Deletes blobs. `purge` is `None` if the proof is malformed.
    Purge {
        /// The mailbox topic.
        topic: String,
        /// The blobs to delete, and the proof that the client owns the topic.
        purge: Option<Purge>,
    },
    /// Requests TURN credentials.
    Ice,
    /// Requests a `pong`.
    Ping,
}

impl Request {
    /// Parses a text message. `None` if it must be ignored.
    pub fn parse(text: &[u8]) -> Option<Request> {
        let message = from_slice(text, MAX_MESSAGE_DEPTH).ok()?.into_object()?;
        let topic = message.str_member("topic");
        let topic = topic.filter(|topic| is_base64url(topic, TOPIC_LENGTH));
        let topic = topic.map(str::to_owned);
        Some(match message.str_member("type")? {
            "drop" => parse_drop(topic?, &message),
            "fetch" => Request::Fetch {
                topic: topic?,
                after: message.get("after").and_then(Value::as_u64).unwrap_or(0),
                watch: message.get("watch").and_then(Value::as_bool) == Some(true),
            },
            "unwatch" => Request::Unwatch { topic: topic? },
            "challenge" => Request::Challenge,
            "purge" => Request::Purge {
                topic: topic?,
                purge: Purge::parse(&message),
            },
            "ice" => Request::Ice,
            "ping" => Request::Ping,
            _ => return None,
        })
    }
}

fn parse_drop(topic: String, message: &Object) -> Request {
    let is_valid =
        |blob: &&str| (1..=MAX_BLOB_LENGTH).contains(&blob.len()) && is_base64url(blob, blob.len());
    let Some(blob) = message.str_member("blob").filter(is_valid) else {
        return Request::InvalidDrop { topic };
    };
    let blob = blob.to_owned();
    let ttl = match message.get("ttl").and_then(Value::as_f64) {
        Some(0.0) => return Request::Publish { topic, blob },
        Some(seconds) if seconds > 0.0 => MAX_TTL.min(seconds.ceil() as u64),
        _ => MAX_TTL,
    };
    Request::Drop { topic, blob, ttl }
}
