//! Serializes the messages that a relay sends (04 §1.4).

use minca_record::json::{Object, Value};

use super::{Item, MAX_BLOB_LENGTH, mail_id};

/// Why a request is refused. The text is sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The blob is malformed.
    #[error("a blob must be 1 to {MAX_BLOB_LENGTH} base64url characters")]
    InvalidBlob,
    /// The topic has its maximum number of blobs.
    #[error("this topic is full: try again later")]
    TopicFull,
    /// The client's address has used its share of the topic or of the mailbox.
    #[error("too much mail from this address: try again later")]
    AddressQuota,
    /// The mailbox has reached its size limit.
    #[error("the mailbox is full: try again later")]
    MailboxFull,
    /// A purge has no unused challenge.
    #[error("request a challenge before each purge")]
    NoChallenge,
    /// A purge is malformed, or is not signed by the topic's key.
    #[error("a purge must be signed with this inbox's key")]
    NotOwner,
    /// The relay is overloaded, or its database failed. A write may have taken effect.
    #[error("the mailbox is unavailable: try again later")]
    Unavailable,
}

/// A message to a client.
#[derive(Clone, Copy, Debug)]
pub enum Reply<'a> {
    /// The blob with this [`mail_id`] is stored.
    Dropped {
        /// The mailbox topic.
        topic: &'a str,
        /// The blob's id.
        id: &'a str,
    },
    /// A request failed.
    Refused {
        /// The mailbox topic.
        topic: &'a str,
        /// The cause.
        refusal: Refusal,
    },
    /// A page of stored blobs, or a new blob for a watcher.
    Mail {
        /// The mailbox topic.
        topic: &'a str,
        /// The blobs.
        items: &'a [Item],
        /// Whether another page follows.
        more: bool,
    },
    /// The nonce for the next purge.
    Challenge {
        /// The value that the purge must sign.
        nonce: &'a str,
    },
    /// The number of blobs that a purge deleted.
    Purged {
        /// The mailbox topic.
        topic: &'a str,
        /// The number of blobs.
        count: u64,
    },
    /// TURN servers, with a credential that is valid until `expires`, in Unix seconds.
    Ice {
        /// The servers' URLs.
        urls: &'a [String],
        /// The TURN user name.
        username: &'a str,
        /// The TURN password.
        credential: &'a str,
        /// When the credential expires, in Unix seconds.
        expires: u64,
    },
    /// The reply to a `ping`.
    Pong,
}

impl Reply<'_> {
    /// The JSON text of the message.
    pub fn write(self) -> Vec<u8> {
        let (kind, members): (_, Vec<(&str, Value)>) = match self {
            Reply::Dropped { topic, id } => {
                ("dropped", vec![("topic", topic.into()), ("id", id.into())])
            }
            Reply::Refused { topic, refusal } => {
                let reason = refusal.to_string().into();
                ("refused", vec![("topic", topic.into()), ("reason", reason)])
            }
            Reply::Mail { topic, items, more } => {
                let items = ("items", Value::array(items.iter().map(item)));
                let members = vec![("topic", topic.into()), items, ("more", more.into())];
                ("mail", members)
            }
            Reply::Challenge { nonce } => ("challenge", vec![("nonce", nonce.into())]),
            Reply::Purged { topic, count } => {
                let members = vec![("topic", topic.into()), ("count", count.into())];
                ("purged", members)
            }
            Reply::Ice {
                urls,
                username,
                credential,
                expires,
            } => {
                let mut server = Object::from([("username", username), ("credential", credential)]);
                server.insert("urls", Value::array(urls.iter().map(String::as_str)));
                let mut payload = Object::from([("expiresAt", expires * 1000)]);
                payload.insert("servers", Value::array([server]));
                ("ice", vec![("payload", payload.into())])
            }
            Reply::Pong => ("pong", Vec::new()),
        };
        let mut message: Object = members.into_iter().collect();
        message.insert("type", kind);
        message.canonical()
    }
}

fn item(item: &Item) -> Object {
    let mut object = Object::from([("blob", item.blob.as_str())]);
    if let Some(seq) = item.seq {
        object.insert("seq", seq);
        object.insert("id", mail_id(&item.blob));
    }
    object
}
