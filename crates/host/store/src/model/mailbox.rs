//! Stored mail and its quotas (07 §5).

use limits::Share;
use minca_sync::relay::{MAX_BLOBS_PER_TOPIC, Post, Refusal};

/// The bytes that each blob is charged in addition to its length. The charge bounds the number of
/// rows that tiny blobs can create.
const ROW_OVERHEAD: usize = 512;

/// The divisor for the share of the mailbox that one sending network may fill. In an otherwise
/// empty mailbox, the share is the capacity divided by this number. The share shrinks as other
/// networks fill the mailbox.
const SOURCES_PER_MAILBOX: usize = 64;

/// The most blobs that one sending network may store in one topic. This is an eighth of a topic's
/// capacity, so that one network cannot fill a topic alone.
const MAX_BLOBS_PER_SOURCE_AND_TOPIC: usize = MAX_BLOBS_PER_TOPIC / 8;

/// A blob to store.
#[derive(Clone, Debug)]
pub struct NewMail {
    /// The blob, with its topic and sender.
    pub post: Post,
    /// A keyed hash of the sender's network, to which the blob is charged.
    pub source: i64,
    /// The blob's lifetime, in seconds.
    pub ttl: u64,
}

/// The state of the whole mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxUsage {
    /// The size of all stored blobs, including a fixed overhead for each.
    pub bytes: u64,
    /// The highest sequence number that the mailbox has given to a blob so far.
    pub last_seq: u64,
}

/// The usage that decides whether a blob is accepted.
pub(crate) struct MailUsage {
    pub(crate) total_bytes: usize,
    pub(crate) source_bytes: usize,
    pub(crate) topic_blobs: usize,
    pub(crate) source_blobs_in_topic: usize,
}

impl NewMail {
    /// The bytes that count against the quotas.
    pub(crate) fn size(&self) -> usize {
        self.post.blob.len() + ROW_OVERHEAD
    }

    /// Checks the quotas of a mailbox of `capacity` bytes.
    pub(crate) fn check(&self, usage: &MailUsage, capacity: usize) -> Result<(), Refusal> {
        let share = Share {
            capacity,
            max: capacity / SOURCES_PER_MAILBOX,
        };
        let others = usage.total_bytes.saturating_sub(usage.source_bytes);
        if usage.total_bytes + self.size() > capacity {
            Err(Refusal::MailboxFull)
        } else if usage.topic_blobs >= MAX_BLOBS_PER_TOPIC {
            Err(Refusal::TopicFull)
        } else if usage.source_blobs_in_topic >= MAX_BLOBS_PER_SOURCE_AND_TOPIC
            || !share.allows(usage.source_bytes, others)
        {
            Err(Refusal::AddressQuota)
        } else {
            Ok(())
        }
    }
}
