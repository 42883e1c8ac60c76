//! The relay mailbox (07 §5).

use async_trait::async_trait;
use minca_sync::relay::{Delivery, Item, Post, Refusal};

use crate::error::StoreResult;
use crate::model::{MailboxUsage, NewMail};

/// Blobs by topic. Writes are serialized across all processes and need no lease. Every `now` is in
/// seconds since 1970, and expired blobs are never returned.
#[async_trait]
pub trait MailboxStore: Send + Sync {
    /// Stores a blob, unless that would exceed a quota of a mailbox of `capacity` bytes. Succeeds
    /// without a change if the topic already has the blob.
    async fn store_mail(
        &self,
        mail: &NewMail,
        capacity: usize,
        now: u64,
    ) -> StoreResult<Result<(), Refusal>>;

    /// Adds a blob that only [`Self::mail_after`] returns. It expires after a few seconds, and only
    /// a fixed number of the newest are kept.
    async fn publish_mail(&self, post: &Post, now: u64) -> StoreResult<()>;

    /// At most `limit` stored blobs of a topic with `seq > after`, oldest first. If `after` is 0,
    /// the topic's hosted link precedes them.
    async fn fetch_mail(
        &self,
        topic: &str,
        after: u64,
        limit: usize,
        now: u64,
    ) -> StoreResult<Vec<Item>>;

    /// At most `limit` stored or published blobs of all topics with a sequence number above
    /// `after`, each with that number. Blobs are committed in this order, so none is skipped.
    async fn mail_after(
        &self,
        after: u64,
        limit: usize,
        now: u64,
    ) -> StoreResult<Vec<(u64, Delivery)>>;

    /// Deletes a topic's stored blobs with these hashes, or all of them. Returns their number.
    async fn purge_mail(&self, topic: &str, ids: Option<&[[u8; 32]]>) -> StoreResult<u64>;

    /// Deletes a batch of expired blobs. Returns false if there were none.
    async fn expire_mail(&self, now: u64) -> StoreResult<bool>;

    /// The mailbox's size and last sequence number.
    async fn mailbox_usage(&self) -> StoreResult<MailboxUsage>;
}
