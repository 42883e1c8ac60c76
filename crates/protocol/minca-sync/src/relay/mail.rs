//! Blobs on their way into and out of a mailbox.

use minca_record::{base64url, hash::sha256};

/// Maximum items in one reply to a fetch.
pub const MAX_PAGE_ITEMS: usize = 16;

/// Four blobs of the maximum length fit, as the protocol requires of a page that is not the last.
const MAX_PAGE_CHARACTERS: usize = 48 << 10;

/// A blob that a socket has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    /// 43 base64url characters.
    pub topic: String,
    /// Base64url text.
    pub blob: String,
    /// A random id of the socket, which does not receive its own blobs.
    pub sender: i64,
}

/// A blob in a `mail` message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Increases with each stored blob. 0 for a hosted link, and `None` for a published blob.
    pub seq: Option<u64>,
    /// Base64url text.
    pub blob: String,
}

/// A blob for the watchers of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The topic.
    pub topic: String,
    /// The [`Post::sender`].
    pub sender: i64,
    /// The blob.
    pub item: Item,
}

/// The id of a blob, which is the hash of its text (07 §5).
pub fn mail_id(blob: &str) -> String {
    base64url::encode(&sha256(blob.as_bytes()))
}

/// The leading items that fit in one reply, and whether any remain.
pub fn page(items: &[Item]) -> (&[Item], bool) {
    let mut characters = 0;
    let fitting = items.iter().take(MAX_PAGE_ITEMS).take_while(|item| {
        characters += item.blob.len();
        characters <= MAX_PAGE_CHARACTERS
    });
    let (page, rest) = items.split_at(fitting.count());
    (page, !rest.is_empty())
}
