//! The queues of all background jobs. The queues are created before the jobs start, so that a
//! worker that acquires a lease during startup can already queue the scans of that shard.

use std::sync::Arc;

use jobs::Queue;
use minca_record::content_id::ContentId;
use store::Shard;

use super::copy_files::ScanCursors;
use super::scan::ScanQueue;
use crate::damage::{DamageQueue, FileLookups};
use crate::flush_queue::FlushQueue;

/// The work queues of all background jobs. Clones share the queues.
#[derive(Clone)]
pub(crate) struct Queues {
    pub(crate) flush: Arc<FlushQueue>,
    pub(super) metadata: ScanQueue,
    pub(super) restore: ScanQueue,
    pub(super) passes: ScanQueue,
    pub(super) suspend: ScanQueue,
    pub(super) delete_space: ScanQueue,
    pub(super) delete_files: ScanQueue,
    pub(super) copy_files: ScanQueue,
    pub(super) copy_cursors: ScanCursors,
    pub(super) strip: ScanQueue,
    pub(super) compact: ScanQueue,
    pub(super) scrub: ScanQueue,
    pub(super) scrub_requests: Queue,
    pub(super) damage: DamageQueue,
    pub(super) file_lookups: FileLookups,
    pub(super) expire: Queue<Shard>,
    pub(super) expire_uploads: Queue,
    pub(super) outbox: Queue,
    pub(super) flush_requests: Queue,
}

impl Queues {
    pub(crate) fn new(flush: Arc<FlushQueue>) -> Queues {
        Queues {
            flush,
            metadata: ScanQueue::default(),
            restore: ScanQueue::default(),
            passes: ScanQueue::default(),
            suspend: ScanQueue::default(),
            delete_space: ScanQueue::default(),
            delete_files: ScanQueue::default(),
            copy_files: ScanQueue::default(),
            copy_cursors: ScanCursors::default(),
            strip: ScanQueue::default(),
            compact: ScanQueue::default(),
            scrub: ScanQueue::default(),
            scrub_requests: Queue::default(),
            damage: Queue::default(),
            file_lookups: FileLookups::default(),
            expire: Queue::default(),
            expire_uploads: Queue::default(),
            outbox: Queue::default(),
            flush_requests: Queue::default(),
        }
    }

    /// Returns the queue of carry spaces whose pending passes must be applied.
    pub(crate) fn carry_spaces(&self) -> Queue<ContentId> {
        self.passes.spaces()
    }

    /// Returns the repair job's queue. Code that finds damage while reading a space reports it
    /// there.
    pub(crate) fn damage(&self) -> DamageQueue {
        self.damage.clone()
    }

    /// Returns the rate limiter that bounds how often the bucket is searched for lost files.
    pub(crate) fn file_lookups(&self) -> FileLookups {
        self.file_lookups.clone()
    }

    /// Returns the scrub job's queue of spaces.
    pub(crate) fn scrubs(&self) -> Queue<ContentId> {
        self.scrub.spaces()
    }

    /// Returns the queue of the job that searches the bucket for files that a space references but
    /// the host has not stored yet.
    pub(crate) fn file_copies(&self) -> Queue<ContentId> {
        self.copy_files.spaces()
    }

    /// Triggers every job's scan of a shard whose lease was just acquired or resumed. Jobs drop
    /// queued work while the lease is not valid, and rely on these scans to find it again.
    pub(crate) fn scan(&self, shard: Shard) {
        if shard == Shard::LEADER {
            return self.expire_uploads.trigger(());
        }
        self.outbox.trigger(());
        self.flush_requests.trigger(());
        self.flush.scan(shard);
        self.metadata.scan(shard);
        self.suspend.scan(shard);
        self.restore.scan(shard);
        self.passes.scan(shard);
        self.delete_space.scan(shard);
        self.delete_files.scan(shard);
        self.copy_cursors.rewind(shard);
        self.copy_files.scan(shard);
        self.strip.scan(shard);
        self.expire.trigger(shard);
        self.compact.scan(shard);
        self.scrub.scan(shard);
        self.scrub_requests.trigger(());
    }
}
