//! The write-ahead checkpoint that detects a database older than its bucket.
//!
//! Before the bucket changes, a counter is incremented in the database and copied to the bucket. If
//! the database's counter is at least the bucket's, the database has every row on which the
//! bucket's contents are based.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::try_join_all;
use minca_record::hash::sha256;
use minca_record::hex;
use store::{Milestone, Store, Watermark};
use tokio::sync::Mutex;
use tokio::time::{Duration, sleep};

use super::small_objects::MAX_SMALL_OBJECT_BYTES;
use super::{HostBucket, ReadOutcome};
use crate::error::{BackupError, BucketError};
use crate::keys;

/// The number of bucket objects (slots) to which checkpoints are written in rotation. A single
/// object would not be enough, for two reasons. Providers rate-limit the writes to one key. And a
/// delayed write could overwrite a later checkpoint of another process.
const SLOTS: u64 = 16;

/// The time between the checkpoints of different processes. R2 and Google allow one write a second
/// to a key, and this gives each slot two seconds.
const TURN_SPACING: Duration = Duration::from_millis(2_000 / SLOTS);

/// How often a process looks for a free turn, or for another process's checkpoint.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Whether more than one process writes to a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseSharing {
    /// Only this process writes to the database.
    Exclusive,
    /// Other processes may write to the database too.
    Shared,
}

/// An attempt to write a checkpoint.
struct Attempt {
    /// The number of calls to [`Checkpointer::advance`] that began before the attempt.
    covered_requests: u64,
    result: Result<(), BucketError>,
}

/// Writes the checkpoints of one process. Every change to the bucket needs a checkpoint first, and
/// concurrent changes share one checkpoint write.
pub(super) struct Checkpointer {
    store: Arc<Store>,
    sharing: DatabaseSharing,
    requests: AtomicU64,
    /// The last checkpoint that this process took.
    taken: AtomicU64,
    /// The last attempt to write a checkpoint. Locked while a checkpoint is being written.
    last: Mutex<Attempt>,
}

impl fmt::Debug for Checkpointer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Checkpointer")
    }
}

impl Checkpointer {
    pub(super) fn new(store: Arc<Store>, sharing: DatabaseSharing) -> Checkpointer {
        Checkpointer {
            store,
            sharing,
            requests: AtomicU64::new(0),
            taken: AtomicU64::new(0),
            last: Mutex::new(Attempt {
                covered_requests: 0,
                result: Ok(()),
            }),
        }
    }

    /// Returns once the bucket has a checkpoint that was taken after this call began.
    pub(super) async fn advance(&self, bucket: &HostBucket) -> Result<(), BucketError> {
        let request = self.requests.fetch_add(1, Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.covered_requests <= request {
            let covered_requests = self.requests.load(Ordering::SeqCst);
            let result = match self.sharing {
                DatabaseSharing::Exclusive => self.write(bucket).await.map(drop),
                DatabaseSharing::Shared => self.share_or_write(bucket).await,
            };
            let result = result.map_err(BucketError::from);
            *last = Attempt {
                covered_requests,
                result,
            };
        }
        last.result.clone()
    }

    /// Waits for any process's next checkpoint, and writes one if this process gets the turn.
    async fn share_or_write(&self, bucket: &HostBucket) -> Result<(), BackupError> {
        let mut turn = self.store.checkpoint_turn().await?;
        let earlier = turn.taken;
        // The only busy process needs no turns, because it writes one checkpoint at a time.
        if turn.is_free(TURN_SPACING) && earlier == self.taken.load(Ordering::Relaxed) {
            return self.write(bucket).await.map(drop);
        }

        while !(turn.is_free(TURN_SPACING) && self.store.claim_checkpoint_turn(turn).await?) {
            sleep(TURN_POLL_INTERVAL).await;
            turn = self.store.checkpoint_turn().await?;
            // After a rollback, a process may have saved a checkpoint that the database lacks.
            if earlier < turn.written && turn.written <= turn.taken {
                return Ok(self.store.share_checkpoint(turn.written).await?);
            }
        }

        if let Some(written) = self.write(bucket).await? {
            let milestone = Milestone::BucketCheckpoint;
            self.store.set_milestone(milestone, written).await?;
        }
        Ok(())
    }

    /// Returns the checkpoint that it has written, or `None` if its slot has a later one already.
    async fn write(&self, bucket: &HostBucket) -> Result<Option<u64>, BackupError> {
        // If a rollback lost only another process's commits, this process can detect it only by
        // finding that the bucket's checkpoint is ahead of the database's. Compare the two before
        // incrementing the database's counter. Otherwise every failed attempt would increment the
        // rolled-back counter, until it caught up with the bucket's and hid the rollback.
        let mut compared = None;
        if self.sharing == DatabaseSharing::Shared {
            let next = self.store.watermark().await?.checkpoint + 1;
            let found = bucket.read_slot(next % SLOTS).await?;
            if found.is_none() {
                // The checkpoint slot appears damaged and is about to be overwritten. First make
                // sure that reads from the bucket work, because a faulty read would make an intact
                // slot look damaged.
                bucket.confirm_reads_work().await?;
            } else if found >= Some(next) {
                let status = bucket.checkpoint_status(&self.store).await?;
                if status.needs_recovery() {
                    status.begin_recovery(&self.store).await?;
                    self.store.check_counters().await?;
                }
            }
            compared = Some(next);
        }

        let checkpoint = self.store.advance_checkpoint().await?;
        self.taken.store(checkpoint, Ordering::Relaxed);
        let slot = checkpoint % SLOTS;
        // If another process advanced the counter after the comparison, this checkpoint goes to a
        // slot that was not compared, so check that slot too.
        if compared.is_some_and(|compared| compared != checkpoint)
            && let Some(found) = bucket.read_slot(slot).await?
            && found >= checkpoint
        {
            let status = bucket.checkpoint_status(&self.store).await?;
            if found == checkpoint || status.needs_recovery() {
                status.begin_recovery(&self.store).await?;
            }
            self.store.check_counters().await?;
            return Ok(None);
        }

        // A late arrival can replace a newer checkpoint only after a whole rotation of the slots.
        bucket
            .put_hedged(&keys::checkpoint(slot), encode(checkpoint))
            .await?;
        if let Some(guard) = &bucket.guard {
            guard.record_checkpoint(checkpoint);
        }
        Ok(Some(checkpoint))
    }
}

/// A comparison of the checkpoints of a database and a bucket.
#[derive(Clone, Debug)]
pub struct CheckpointStatus {
    watermark: Watermark,
    /// The checkpoint in each slot of the bucket. A damaged slot is `None`.
    slots: Vec<Option<u64>>,
}

impl CheckpointStatus {
    /// Returns the database's checkpoint and recovery state, as read for this comparison.
    pub fn watermark(&self) -> Watermark {
        self.watermark
    }

    /// Whether a recovery from a rollback is in progress, or the database is known to be older than
    /// the bucket. A damaged checkpoint object in the bucket does not count as evidence of a
    /// rollback.
    pub fn needs_recovery(&self) -> bool {
        self.watermark.is_recovering || self.is_ahead()
    }

    /// Whether the bucket has a checkpoint that the database lacks.
    pub(super) fn is_ahead(&self) -> bool {
        self.latest() > self.watermark.checkpoint
    }

    /// Returns the highest checkpoint in the bucket's intact slots, or 0 if there is none.
    fn latest(&self) -> u64 {
        self.slots.iter().flatten().copied().max().unwrap_or(0)
    }

    /// Whether a damaged checkpoint object (slot) in the bucket could hide a rollback. That is the
    /// case if the damaged slot is the one for the database's next checkpoint. If a rollback lost
    /// exactly one checkpoint, that slot held the lost checkpoint, and no other slot is ahead of
    /// the database.
    pub(crate) fn may_hide_rollback(&self) -> bool {
        let next = (self.watermark.checkpoint + 1) % SLOTS;
        (0..)
            .zip(&self.slots)
            .any(|(slot, found)| slot == next && found.is_none())
    }

    /// The number of the database's checkpoints that are newer than any in the bucket.
    pub fn missing_checkpoints(&self) -> u64 {
        self.watermark.checkpoint.saturating_sub(self.latest())
    }

    /// Records in the database that a recovery is needed, unless one is in progress. This makes
    /// every running host restart.
    pub async fn begin_recovery(&self, store: &Store) -> Result<(), BackupError> {
        if !self.watermark.is_recovering {
            store
                .begin_recovery(self.watermark.epoch, self.latest())
                .await?;
        }
        Ok(())
    }

    /// Overwrites each damaged checkpoint object (slot) in the bucket with the database's
    /// checkpoint.
    pub(crate) async fn repair_slots(&self, bucket: &HostBucket) -> Result<(), BucketError> {
        for (slot, _) in (0..).zip(&self.slots).filter(|(_, found)| found.is_none()) {
            // Make sure that reads from the bucket work. Otherwise the slot may be intact, and
            // overwriting it could destroy the evidence of a rollback.
            bucket.confirm_reads_work().await?;
            let key = keys::checkpoint(slot);
            let read = bucket
                .objects()
                .get_parsed(&key, MAX_SMALL_OBJECT_BYTES, decode);
            if matches!(read.await?, ReadOutcome::Valid(found) if found > self.watermark.checkpoint)
            {
                let changed = "a checkpoint changed while it was being repaired";
                return Err(BucketError::Unavailable(changed.into()));
            }
            tracing::warn!(slot, "rewriting a damaged checkpoint in the bucket");
            bucket.write_slot(slot, self.watermark.checkpoint).await?;
        }
        Ok(())
    }
}

impl HostBucket {
    /// Reads the checkpoints of the bucket and the database for comparison. Takes several seconds
    /// if one of the bucket's checkpoint objects is damaged, because that read is retried.
    pub async fn checkpoint_status(&self, store: &Store) -> Result<CheckpointStatus, BackupError> {
        // Read the bucket before the database. A new checkpoint is written to the database first
        // and to the bucket second, so every checkpoint that the first read sees is in the database
        // by the second read. A concurrent write thus cannot make the database appear to be behind.
        let slots = try_join_all((0..SLOTS).map(|slot| self.read_slot(slot))).await?;
        let watermark = store.watermark().await?;
        Ok(CheckpointStatus { watermark, slots })
    }

    /// Returns the highest intact checkpoint that is stored under the key prefix `prefix`, or 0 if
    /// there is none. An empty `prefix` selects this bucket's own checkpoints. Any other prefix
    /// must end with `/`.
    pub(crate) async fn latest_checkpoint(&self, prefix: &str) -> Result<u64, BucketError> {
        let read = async |slot| {
            let key = format!("{prefix}{}", keys::checkpoint(slot));
            let objects = self.objects();
            objects
                .get_parsed(&key, MAX_SMALL_OBJECT_BYTES, decode)
                .await
        };
        let mut latest = 0;
        for outcome in try_join_all((0..SLOTS).map(read)).await? {
            if let ReadOutcome::Valid(checkpoint) = outcome {
                latest = latest.max(checkpoint);
            }
        }
        Ok(latest)
    }

    /// Like [`HostBucket::checkpoint_status`], but also rewrites the bucket's damaged checkpoint
    /// objects, unless the database needs a recovery. Call this only from a running host that has
    /// detected no rollback.
    pub async fn repair_checkpoints(&self, store: &Store) -> Result<CheckpointStatus, BackupError> {
        let status = self.checkpoint_status(store).await?;
        if !status.needs_recovery() {
            status.repair_slots(self).await?;
        }
        Ok(status)
    }

    /// Writes checkpoint 0 to each checkpoint object (slot) that was never written, so that every
    /// later copy of the bucket contains all slots. The host detects that an old copy was restored
    /// over the bucket by finding an old value in every slot. A copy that lacked a slot would leave
    /// that slot's newer value in place, and would go undetected. Call this only while no host is
    /// running.
    pub async fn create_checkpoint_slots(&self) -> Result<(), BucketError> {
        let create = async |slot| match self.read_slot(slot).await? {
            Some(0) => self.write_slot(slot, 0).await,
            _ => Ok(()),
        };
        try_join_all((0..SLOTS).map(create)).await.map(drop)
    }

    /// Writes a checkpoint to the bucket that is one higher than the checkpoint in `database`. The
    /// database then counts as rolled back, so no host serves before a recovery completes.
    pub(crate) async fn require_recovery(&self, database: Watermark) -> Result<(), BucketError> {
        let checkpoint = database.checkpoint + 1;
        self.write_slot(checkpoint % SLOTS, checkpoint).await
    }

    /// Whether the bucket has gone back to a state from before `checkpoint`. Usually takes one
    /// request.
    pub(super) async fn has_lost_checkpoint(&self, checkpoint: u64) -> Result<bool, BucketError> {
        let is_older = |found: &Option<u64>| found.is_some_and(|found| found < checkpoint);
        if !is_older(&self.read_slot(checkpoint % SLOTS).await?) {
            return Ok(false);
        }
        // One old slot may be the result of a delayed write. The bucket has gone back only if all
        // slots are old.
        let slots = try_join_all((0..SLOTS).map(|slot| self.read_slot(slot))).await?;
        Ok(slots.iter().all(is_older))
    }

    async fn confirm_reads_work(&self) -> Result<(), BucketError> {
        let probe = Box::pin(self.objects().probe()).await;
        probe.map_err(|error| BucketError::Unavailable(error.to_string().into()))
    }

    /// Reads the checkpoint in a slot. Returns 0 if the slot was never written, and `None` if it is
    /// damaged.
    async fn read_slot(&self, slot: u64) -> Result<Option<u64>, BucketError> {
        let key = keys::checkpoint(slot);
        Ok(match self.get_confirmed(&key, decode).await? {
            ReadOutcome::Valid(checkpoint) => Some(checkpoint),
            ReadOutcome::Missing => Some(0),
            ReadOutcome::Corrupt => None,
        })
    }

    /// Writes a slot outside the rotation. The write is not hedged, because the very next
    /// checkpoint may use the same slot.
    async fn write_slot(&self, slot: u64, checkpoint: u64) -> Result<(), BucketError> {
        self.put(&keys::checkpoint(slot), encode(checkpoint)).await
    }
}

/// Encodes a checkpoint with its checksum.
fn encode(checkpoint: u64) -> String {
    let checksum = hex::encode(&sha256(&checkpoint.to_be_bytes())[..8]);
    format!("{checkpoint} {checksum}\n")
}

fn decode(bytes: Bytes) -> Option<u64> {
    let text = String::from_utf8(bytes.into()).ok()?;
    let checkpoint = text.split_once(' ')?.0.parse().ok()?;
    (encode(checkpoint) == text).then_some(checkpoint)
}
