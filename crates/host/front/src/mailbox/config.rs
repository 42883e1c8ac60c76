//! What the host supplies to the mailbox: its storage and settings.

use async_trait::async_trait;
use minca_sync::relay::{Delivery, Item, Post, Refusal, Turn};
use std::fmt::Debug;
use std::sync::Arc;

/// The storage of a mailbox, shared by all front-ends. It must bound its own concurrency, and its
/// calls may be cancelled. A failure is reported as [`Refusal::Unavailable`].
#[async_trait]
pub trait MailStore: Debug + Send + Sync {
    /// Stores a blob for `ttl` seconds, and charges it to `source`, a keyed hash of a network.
    async fn store(&self, post: Post, source: i64, ttl: u64) -> Result<(), Refusal>;

    /// Whether the topic has an unexpired blob with this SHA-256 hash.
    async fn contains(&self, topic: String, id: [u8; 32]) -> Result<bool, Refusal>;

    /// Passes a blob to all front-ends. Only called if the mailbox [is
    /// shared](MailboxConfig::is_shared).
    async fn publish(&self, post: Post) -> Result<(), Refusal>;

    /// The topic's hosted link if `after` is 0, and at most `limit` stored blobs after `after`.
    async fn fetch(&self, topic: String, after: u64, limit: usize) -> Result<Vec<Item>, Refusal>;

    /// Deletes the topic's blobs with these hashes, or all of them. Returns their number.
    async fn purge(&self, topic: String, ids: Option<Vec<[u8; 32]>>) -> Result<u64, Refusal>;

    /// Waits for the next blobs that any front-end has stored or published.
    async fn receive(&self) -> Vec<Delivery>;
}

/// The mailbox's settings.
#[derive(Clone, Debug)]
pub struct MailboxConfig {
    /// The storage.
    pub store: Arc<dyn MailStore>,
    /// Whether other front-ends may use the storage. If not, published blobs bypass it.
    pub is_shared: bool,
    /// The TURN servers to offer.
    pub turn: Option<Turn>,
}
