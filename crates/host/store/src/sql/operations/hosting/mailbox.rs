//! The relay mailbox (07 §5). Every write first locks the single row of `mailbox`.

use minca_record::hash::sha256;
use minca_sync::relay::{Delivery, Item, Post, Refusal};
use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{MailUsage, MailboxUsage, NewMail};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::param::Params;
use crate::sql::row::{Row, impl_from_row};
use crate::sql::transaction::Transaction;

/// How long a blob that is only published to watchers, and not stored, stays in the table, in
/// seconds. That is long enough for other processes to read it despite a lost notification or clock
/// skew.
const PUBLISHED_TTL: u64 = 30;
const MAX_PUBLISHED: usize = 1024;
const EXPIRY_BATCH: usize = 256;

const USAGE: &str = "SELECT bytes, last_seq FROM mailbox WHERE id = 1";
const LOCK: &str = "SELECT bytes FROM mailbox WHERE id = 1 FOR UPDATE";

/// Allocates a blob's sequence number, and adds its size `$1` to the mailbox's size. The number is
/// at least 1,000 times the current time `$2`, in seconds since 1970. A restore can set the stored
/// counter back, but not the time, so new numbers still exceed those given out before the restore.
const ALLOCATE: &str = "UPDATE mailbox
    SET last_seq = greatest(last_seq + 1, $2 * 1000), bytes = bytes + $1
    WHERE id = 1 RETURNING last_seq";

const RELEASE: &str = "UPDATE mailbox SET bytes = bytes - $1 WHERE id = 1";

const INSERT: &str = "INSERT INTO mail (seq, expires_at, sender, source, size, id, topic, blob)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8)";

// The next statements test expiry as `expires_at - $n > 0` instead of `expires_at > $n`, which
// keeps the planner from using the index on `expires_at`.

/// Selects a row for each stored blob of the topic `$1` that has not expired at the time `$4`. The
/// row says whether the blob has the hash `$2`, and whether it came from the client network that
/// `$3` identifies.
pub(crate) const TOPIC_BLOBS: &str = "SELECT id = $2, source = $3 FROM mail
    WHERE topic = $1 AND id IS NOT NULL AND expires_at - $4 > 0";

pub(crate) const SOURCE_BYTES: &str =
    "SELECT coalesce(sum(size), 0) FROM mail WHERE source = $1 AND size > 0";

/// Selects a page of a topic's stored blobs. The topic is compared as a range, because with
/// `topic = $1` Postgres could scan the primary key to get the order by `seq`.
pub(crate) const FETCH: &str = "SELECT seq, blob FROM mail
    WHERE (topic, seq) > ($1, $2) AND topic <= $1 AND id IS NOT NULL AND expires_at - $4 > 0
    ORDER BY topic, seq LIMIT $3";

pub(crate) const HOSTED_LINK: &str = "SELECT l.blob FROM hosted_links l
    INNER JOIN carry_spaces c ON c.carry_space = l.carry_space
    INNER JOIN spaces s ON s.id = l.carry_space
    WHERE l.topic = $1 AND (l.until IS NULL OR l.until > $2) AND s.is_hosted AND NOT c.is_paused
    LIMIT 1";

pub(crate) const AFTER: &str = "SELECT seq, id IS NOT NULL, sender, topic, blob FROM mail
    WHERE seq > $1 AND expires_at - $3 > 0 ORDER BY seq LIMIT $2";

/// Deletes one old published blob if there are more than `$1` of them. A published blob is only
/// passed on to watchers, and has no `id`, unlike a stored blob.
const TRIM_PUBLISHED: &str = "DELETE FROM mail WHERE seq = (
    SELECT seq FROM mail WHERE id IS NULL ORDER BY seq DESC LIMIT 1 OFFSET $1)";

pub(crate) const PURGE: &str = "DELETE FROM mail
    WHERE topic = $1 AND id IS NOT NULL AND ($3 OR id = ANY ($2)) RETURNING size";

pub(crate) const HAS_EXPIRED: &str =
    "SELECT expires_at FROM mail WHERE expires_at <= $1 ORDER BY expires_at LIMIT 1";

pub(crate) const EXPIRE: &str = "DELETE FROM mail WHERE seq IN (
        SELECT seq FROM mail WHERE expires_at <= $1 ORDER BY expires_at LIMIT $2
    ) RETURNING size";

/// Blobs by topic. Writes are serialized across all processes and need no lease. Every `now` is in
/// seconds since 1970, and expired blobs are never returned.
impl Store {
    /// Stores a blob. Returns a refusal instead if the blob would exceed one of the mailbox's
    /// quotas, given a mailbox of `capacity` bytes. Succeeds without a change if the topic already
    /// has the blob.
    #[operation("mailbox")]
    pub async fn store_mail(
        &self,
        mail: &NewMail,
        capacity: usize,
        now: u64,
    ) -> StoreResult<Result<(), Refusal>> {
        let NewMail { post, source, ttl } = mail;
        let id = sha256(post.blob.as_bytes());
        let size = mail.size();
        self.ensure_room(size as u64).await?;
        let (mut tx, total_bytes) = self.lock_mailbox().await?;
        let blobs: Vec<(bool, bool)> = tx
            .fetch_all(TOPIC_BLOBS, &[&post.topic, &id, source, &now])
            .await?;
        if blobs.iter().any(|(is_same, _)| *is_same) {
            tx.roll_back().await?;
            return self.backend.confirm_durable().await.map(Ok);
        }
        let source_bytes: u64 = tx.fetch_one(SOURCE_BYTES, &[source]).await?;
        let usage = MailUsage {
            total_bytes: total_bytes as usize,
            source_bytes: source_bytes as usize,
            topic_blobs: blobs.len(),
            source_blobs_in_topic: blobs.iter().filter(|(_, is_own)| *is_own).count(),
        };
        if let Err(refusal) = mail.check(&usage, capacity) {
            return tx.roll_back().await.map(|()| Err(refusal));
        }
        insert(&mut tx, post, Some(id), *source, size, *ttl, now).await?;
        tx.commit().await.map(Ok)
    }

    /// Whether a topic has a blob with this SHA-256 hash. Takes no lock.
    #[operation("mailbox")]
    pub async fn has_mail(&self, topic: &str, id: &[u8; 32], now: u64) -> StoreResult<bool> {
        let params: Params = &[&topic, id, &0_i64, &now];
        let blobs: Vec<(bool, bool)> = self.read_all(TOPIC_BLOBS, params).await?;
        let is_stored = blobs.iter().any(|(is_same, _)| *is_same);
        if is_stored {
            self.backend.confirm_durable().await?;
        }
        Ok(is_stored)
    }

    /// Publishes a blob to the topic's current watchers: only [`Self::mail_after`] returns it, and
    /// a fetch does not. The blob expires after 30 seconds, and only a fixed number of the newest
    /// published blobs are kept.
    #[operation("mailbox")]
    pub async fn publish_mail(&self, post: &Post, now: u64) -> StoreResult<()> {
        // The mailbox needs no explicit lock here, because `insert` locks its row when it
        // allocates the sequence number.
        let mut tx = self.begin(TransactionKind::Plain).await?;
        insert(&mut tx, post, None, 0, 0, PUBLISHED_TTL, now).await?;
        tx.execute(TRIM_PUBLISHED, &[&MAX_PUBLISHED]).await?;
        tx.commit().await
    }

    /// Returns at most `limit` stored blobs of a topic with `seq > after`, oldest first. If `after`
    /// is 0, the topic's hosted link precedes them.
    #[operation("mailbox")]
    pub async fn fetch_mail(
        &self,
        topic: &str,
        after: u64,
        limit: usize,
        now: u64,
    ) -> StoreResult<Vec<Item>> {
        let mut rows: Vec<(u64, String)> = Vec::new();
        if after == 0 {
            let params: Params = &[&topic, &now];
            let link: Option<String> = self.read_optional(HOSTED_LINK, params).await?;
            rows.extend(link.map(|blob| (0, blob)));
        }
        let params: Params = &[&topic, &after, &limit, &now];
        rows.append(&mut self.read_all(FETCH, params).await?);
        let item = |(seq, blob)| Item {
            seq: Some(seq),
            blob,
        };
        Ok(rows.into_iter().map(item).collect())
    }

    /// Returns at most `limit` blobs of all topics whose sequence numbers are above `after`, each
    /// with its number. Blobs that were only published to watchers are included. Blobs are
    /// committed in the order of their numbers, so a caller that continues from the last number
    /// misses none.
    #[operation("mailbox")]
    pub async fn mail_after(
        &self,
        after: u64,
        limit: usize,
        now: u64,
    ) -> StoreResult<Vec<(u64, Delivery)>> {
        let rows: Vec<Row> = self.read_all(AFTER, &[&after, &limit, &now]).await?;
        rows.iter().map(delivery).collect()
    }

    /// Deletes a topic's stored blobs whose hashes are in `ids`, or all of the topic's stored blobs
    /// if `ids` is `None`. Returns the number deleted.
    #[operation("mailbox")]
    pub async fn purge_mail(&self, topic: &str, ids: Option<&[[u8; 32]]>) -> StoreResult<u64> {
        let params: Params = &[&topic, &ids.unwrap_or_default(), &ids.is_none()];
        self.delete_mail(PURGE, params).await
    }

    /// Deletes a batch of expired blobs. Returns false if there were none.
    #[operation("mailbox")]
    pub async fn expire_mail(&self, now: u64) -> StoreResult<bool> {
        // Read first, so that the mailbox is not locked when nothing has expired.
        let expired: Option<u64> = self.read_optional(HAS_EXPIRED, &[&now]).await?;
        Ok(expired.is_some() && self.delete_mail(EXPIRE, &[&now, &EXPIRY_BATCH]).await? > 0)
    }

    /// Returns the mailbox's size and last sequence number.
    #[operation("mailbox")]
    pub async fn mailbox_usage(&self) -> StoreResult<MailboxUsage> {
        self.read_one(USAGE, &[]).await
    }
}

impl Store {
    /// Begins a transaction that locks the mailbox. Also returns the mailbox's size in bytes.
    async fn lock_mailbox(&self) -> StoreResult<(Transaction<'_>, u64)> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let bytes = tx.fetch_one(LOCK, &[]).await?;
        Ok((tx, bytes))
    }

    /// Runs a `DELETE` that returns each blob's size. Returns the number of blobs.
    async fn delete_mail(&self, sql: &'static str, params: Params<'_>) -> StoreResult<u64> {
        let (mut tx, _) = self.lock_mailbox().await?;
        let sizes: Vec<u64> = tx.fetch_all(sql, params).await?;
        if sizes.is_empty() {
            return tx.roll_back().await.map(|()| 0);
        }
        let bytes: u64 = sizes.iter().sum();
        tx.execute_and_commit(RELEASE, &[&bytes]).await?;
        Ok(sizes.len() as u64)
    }
}

async fn insert(
    tx: &mut Transaction<'_>,
    post: &Post,
    id: Option<[u8; 32]>,
    source: i64,
    size: usize,
    ttl: u64,
    now: u64,
) -> StoreResult<()> {
    let Post {
        topic,
        blob,
        sender,
    } = post;
    let seq: u64 = tx.fetch_one(ALLOCATE, &[&size, &now]).await?;
    let params: Params = &[&seq, &(now + ttl), sender, &source, &size, &id, topic, blob];
    tx.execute(INSERT, params).await?;
    Ok(())
}

fn delivery(row: &Row) -> StoreResult<(u64, Delivery)> {
    let seq: u64 = row.get(0)?;
    let is_stored: bool = row.get(1)?;
    let delivery = Delivery {
        sender: row.get(2)?,
        topic: row.get(3)?,
        item: Item {
            seq: is_stored.then_some(seq),
            blob: row.get(4)?,
        },
    };
    Ok((seq, delivery))
}

impl_from_row!(MailboxUsage { bytes, last_seq });
