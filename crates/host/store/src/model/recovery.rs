//! Detection of a database rollback.
//!
//! A store remembers the counter values that it has committed. If the database ever shows a lower
//! value, the database has lost commits. Every later operation of the store then fails, and the
//! process must discard all state that it derived from the database.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use minca_record::content_id::ContentId;
use parking_lot::Mutex;

use super::Shard;
use crate::codec::to_integer;
use crate::error::{StoreResult, unavailable};

/// How much of SQLite's file [`Store::is_file_intact`](crate::Store::is_file_intact) checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntegrityCheck {
    /// The structure of every page.
    Pages,
    /// The structure of every page, and that each index matches its table. This check takes several
    /// times as long.
    PagesAndIndexes,
}

/// The counters that show how far a database has advanced. The host compares them to detect a
/// rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermark {
    /// A counter that is incremented before each change to the bucket. It is 0 if no host has ever
    /// served from the database.
    pub checkpoint: u64,
    /// The number of times that a recovery from a database rollback has begun.
    pub epoch: u64,
    /// Whether a recovery from a database rollback has begun and not finished. No host may serve
    /// until the recovery has finished.
    pub is_recovering: bool,
}

/// What a process needs to know to share checkpoints with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointTurn {
    /// The database's checkpoint.
    pub taken: u64,
    /// A recent checkpoint that has reached the bucket, or 0.
    pub written: u64,
    /// When the last turn began, and when this value was read, in milliseconds since 1970.
    pub(crate) last_at: u64,
    pub(crate) now: u64,
}

impl CheckpointTurn {
    /// Whether the last turn began at least `spacing` ago, or the clock has been set back.
    pub fn is_free(&self, spacing: std::time::Duration) -> bool {
        u128::from(self.now.abs_diff(self.last_at)) >= spacing.as_millis()
    }
}

/// The result of one call of [`Store::invalidate_spaces`](crate::Store::invalidate_spaces).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidatedPage {
    /// The number of spaces in the page. The last page has fewer than the limit.
    pub spaces: usize,
    /// Whether a device has written to one of the spaces, or a worker has restored one. This is
    /// false for every page of a database that replaces a lost one.
    pub has_served: bool,
    /// The number of the page's last space.
    pub(crate) last: i64,
}

/// The columns of a space's row from which a recovery decides whether to read the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceRecoveryState {
    /// The space's id.
    pub space: ContentId,
    /// Whether the space is hosted.
    pub is_hosted: bool,
    /// Whether the space is hosted, suspended or retained.
    pub is_kept: bool,
    /// Whether the operator references the space.
    pub by_operator: bool,
    /// Whether the space's metadata backup must be written or deleted.
    pub has_pending_backup: bool,
    /// Whether the space is scheduled for restore.
    pub needs_restore: bool,
}

/// Detects a rollback of the database, by remembering the highest committed counters that this
/// store has seen.
#[derive(Debug, Default)]
pub struct RollbackDetector {
    seen: Mutex<Counters>,
    has_tripped: AtomicBool,
    is_unverified: AtomicBool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Counters {
    checkpoint: i64,
    epoch: Option<i64>,
    /// For each shard, the highest value of its `shard_writes` counter that this store has
    /// committed. Each group commit increments that counter.
    writes: HashMap<i64, i64>,
}

/// A row of the counters that reveal a rollback: the checkpoint, the number of recoveries begun
/// (the epoch), a shard's number, and that shard's write count.
pub(crate) type CounterRow = (i64, i64, Option<i64>, Option<i64>);

impl RollbackDetector {
    /// Remembers the checkpoint and the epoch of `watermark`. From now on, a database that shows a
    /// lower checkpoint or a different epoch counts as rolled back.
    pub fn arm(&self, watermark: Watermark) {
        self.record_checkpoint(to_integer(watermark.checkpoint));
        self.seen.lock().epoch = Some(to_integer(watermark.epoch));
    }

    /// Records that the process could not compare the database with the bucket. The store stays
    /// unverified until it is closed.
    pub fn set_unverified(&self) {
        self.is_unverified.store(true, Ordering::Relaxed);
    }

    /// Whether the database may be older than the bucket without the process knowing. Only the
    /// recovery asks this. Other callers use [`Store::permit`](crate::Store::permit).
    pub fn is_unverified(&self) -> bool {
        self.is_unverified.load(Ordering::Relaxed)
    }

    /// Whether a rollback was detected. The store must then be closed and reopened.
    pub fn has_tripped(&self) -> bool {
        self.has_tripped.load(Ordering::Relaxed)
    }

    /// Records a rollback if `is_current` is false, which means that the caller found the database
    /// out of date. Fails if this call or an earlier one has recorded a rollback.
    pub(crate) fn ensure(&self, is_current: bool) -> StoreResult<()> {
        if !is_current {
            self.has_tripped.store(true, Ordering::Relaxed);
        }
        self.ensure_not_tripped()
    }

    /// Fails if a rollback was detected.
    pub(crate) fn ensure_not_tripped(&self) -> StoreResult<()> {
        if self.has_tripped() {
            Err(unavailable(
                "it was rolled back to an earlier state; the host recovers automatically",
            ))
        } else {
            Ok(())
        }
    }

    /// Checks for a rollback. `query` reads the database's counters, and this method compares them
    /// with the counters that the detector had seen before the query started. Fails if the database
    /// is behind.
    pub(crate) async fn check(
        &self,
        query: impl Future<Output = StoreResult<Vec<CounterRow>>>,
    ) -> StoreResult<()> {
        let mut seen = self.seen.lock().clone();
        if seen == Counters::default() {
            return Ok(());
        }
        let rows = query.await?;
        let write_counts = rows
            .iter()
            .filter_map(|&(_, _, shard, writes)| shard.zip(writes));
        for (shard, writes) in write_counts {
            if seen.writes.get(&shard) <= Some(&writes) {
                seen.writes.remove(&shard);
            }
        }
        let is_current = rows.first().is_some_and(|(checkpoint, epoch, ..)| {
            *checkpoint >= seen.checkpoint && seen.epoch.is_none_or(|seen| seen == *epoch)
        });
        self.ensure(is_current && seen.writes.is_empty())
    }

    /// Returns the highest write count that this store has committed for `shard`. If a query that
    /// starts after this call finds a lower count, the database was rolled back.
    pub(crate) fn writes(&self, shard: Shard) -> i64 {
        let seen = self.seen.lock();
        seen.writes.get(&shard.0.into()).copied().unwrap_or(0)
    }

    /// Remembers a shard's write count. Call this method only after the count is committed.
    pub(crate) fn record_writes(&self, shard: Shard, writes: i64) {
        let mut seen = self.seen.lock();
        let highest = seen.writes.entry(shard.0.into()).or_default();
        *highest = writes.max(*highest);
    }

    /// Remembers a checkpoint. Call this method only after the checkpoint is committed.
    pub(crate) fn record_checkpoint(&self, checkpoint: i64) {
        let mut seen = self.seen.lock();
        seen.checkpoint = checkpoint.max(seen.checkpoint);
    }
}
