//! The relay protocol (04 §1.3–1.4, 07 §5): an anonymous mailbox that stores blobs under topics
//! and passes them to the sockets that watch those topics.

mod mail;
mod purge;
mod reply;
mod request;
mod turn;

use data_encoding::BASE32_NOPAD;
use minca_record::{base64url, hash::sha256};

pub use mail::{Delivery, Item, MAX_PAGE_ITEMS, Post, mail_id, page};
pub use purge::{Purge, inbox_topic, purge_label};
pub use reply::{Refusal, Reply};
pub use request::Request;
pub use turn::{Turn, turn_credential, turn_username};

/// The domain separation prefix for room names.
pub const ROOM_LABEL: &str = "minca-room/v1";

/// Maximum size of a message, in bytes. The socket reader must enforce it.
pub const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Maximum length of a blob, in characters. It is the same on every relay.
pub(crate) const MAX_BLOB_LENGTH: usize = 12_000;
/// Maximum stored blobs per topic. It is the same on every relay.
pub const MAX_BLOBS_PER_TOPIC: usize = 64;
/// The default and maximum lifetime of a stored blob, in seconds.
pub const MAX_TTL: u64 = 14 * 24 * 3600;

/// Number of hash bytes in a room name.
const ROOM_BYTES: usize = 20;

/// The name of a space's room, which is the same on every relay.
pub fn room(space: &str) -> String {
    let hash = sha256(format!("{ROOM_LABEL}|{space}").as_bytes());
    BASE32_NOPAD
        .encode(&hash[..ROOM_BYTES])
        .to_ascii_lowercase()
}

/// The topic on which a room's peers meet.
pub fn room_topic(room: &str) -> String {
    let label = format!("minca/rendezvous-topic/v1|{room}");
    base64url::encode(&sha256(label.as_bytes()))
}
