//! Detection of a database rollback, and the durable state of the recovery from it.
//!
//! A store remembers the counters it has committed. If the database ever shows a lower one, it has
//! lost commits, and the store fails from then on: all state derived from it must be discarded.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;

use crate::codec::{count, to_integer};
use crate::failure::unavailable;
use crate::{BackedUpSpace, Lease, Shard, StoreError};

/// The position of a database in its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermark {
    /// Incremented before each change to the bucket. 0 if the database has never been served.
    pub checkpoint: u64,
    /// The number of recoveries begun.
    pub epoch: u64,
    /// Whether a recovery is unfinished. No host may serve until it has finished.
    pub is_recovering: bool,
}

impl Watermark {
    pub(crate) fn from_row(row: (i64, i64, bool)) -> Result<Watermark, StoreError> {
        Ok(Watermark {
            checkpoint: count(row.0)?,
            epoch: count(row.1)?,
            is_recovering: row.2,
        })
    }
}

/// The store operations that detect a rollback and recover from it.
#[async_trait]
pub trait RecoveryStore: Send + Sync + 'static {
    /// This store's memory of the database's counters.
    fn detector(&self) -> &RollbackDetector;
    /// Reads the current watermark.
    async fn watermark(&self) -> Result<Watermark, StoreError>;
    /// Compares the database with the detector. Fails, and trips the detector, after a rollback.
    async fn check_counters(&self) -> Result<(), StoreError>;
    /// Increments the checkpoint and returns it. Fails after a rollback.
    async fn advance_checkpoint(&self) -> Result<u64, StoreError>;
    /// Starts a new epoch, raises the checkpoint to at least `checkpoint` and revokes all leases.
    /// Does nothing if another process has already ended `epoch`.
    async fn begin_recovery(&self, epoch: u64, checkpoint: u64) -> Result<(), StoreError>;
    /// Schedules every space of a shard for restore, and cancels its pending segment deletions.
    async fn invalidate_shard(&self, lease: &Lease) -> Result<(), StoreError>;
    /// Updates existing rows that are older than their metadata backups. Returns those that are
    /// being deleted; [`ScrubStore::quarantine`](crate::ScrubStore::quarantine) gives such a space
    /// a new row.
    async fn update_stale_spaces(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Ends the recovery that started `epoch`.
    async fn finish_recovery(&self, epoch: u64) -> Result<(), StoreError>;
}

/// Remembers the committed counters that one store has seen.
#[derive(Debug, Default)]
pub struct RollbackDetector {
    seen: Mutex<Counters>,
    has_tripped: AtomicBool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Counters {
    checkpoint: i64,
    epoch: Option<i64>,
    /// By shard.
    writes: HashMap<i64, i64>,
}

/// A row of [`COUNTERS`].
type CounterRow = (i64, i64, Option<i64>, Option<i64>);

impl RollbackDetector {
    /// From now on, treats a lower checkpoint or a different epoch as a rollback.
    pub fn arm(&self, watermark: Watermark) {
        self.record_checkpoint(to_integer(watermark.checkpoint));
        self.seen.lock().epoch = Some(to_integer(watermark.epoch));
    }

    /// Whether a rollback was detected. The store must then be closed and reopened.
    pub fn has_tripped(&self) -> bool {
        self.has_tripped.load(Ordering::Relaxed)
    }

    /// Trips unless `is_current`, and fails once tripped.
    pub(crate) fn ensure(&self, is_current: bool) -> Result<(), StoreError> {
        if !is_current {
            self.has_tripped.store(true, Ordering::Relaxed);
        }
        match self.has_tripped() {
            true => Err(unavailable(
                "it was rolled back to an earlier state; the host recovers automatically",
            )),
            false => Ok(()),
        }
    }

    /// Compares the result of [`COUNTERS`] with the counters seen before the query started.
    pub(crate) async fn check(
        &self,
        query: impl Future<Output = Result<Vec<CounterRow>, StoreError>>,
    ) -> Result<(), StoreError> {
        let mut seen = self.seen.lock().clone();
        if seen == Counters::default() {
            return Ok(());
        }
        let rows = query.await?;
        for (shard, writes) in rows.iter().filter_map(|row| row.2.zip(row.3)) {
            if seen.writes.get(&shard) <= Some(&writes) {
                seen.writes.remove(&shard);
            }
        }
        let is_current = rows.first().is_some_and(|(checkpoint, epoch, ..)| {
            *checkpoint >= seen.checkpoint && seen.epoch.is_none_or(|seen| seen == *epoch)
        });
        self.ensure(is_current && seen.writes.is_empty())
    }

    /// The lowest write count that a query started after this call may find.
    pub(crate) fn writes(&self, shard: Shard) -> i64 {
        let seen = self.seen.lock();
        seen.writes.get(&shard.0.into()).copied().unwrap_or(0)
    }

    /// Call only after the commit.
    pub(crate) fn record_writes(&self, shard: Shard, writes: i64) {
        let mut seen = self.seen.lock();
        let highest = seen.writes.entry(shard.0.into()).or_default();
        *highest = writes.max(*highest);
    }

    /// Call only after the commit.
    pub(crate) fn record_checkpoint(&self, checkpoint: i64) {
        let mut seen = self.seen.lock();
        seen.checkpoint = checkpoint.max(seen.checkpoint);
    }
}

// The statements below are valid in both SQLite and Postgres.

pub(crate) const WATERMARK: &str = "SELECT checkpoint, epoch, recovering FROM watermark WHERE one";

pub(crate) const COUNTERS: &str = "SELECT w.checkpoint, w.epoch, CAST(l.shard AS bigint), l.writes
    FROM watermark w LEFT JOIN shard_writes l ON l.shard >= 0 WHERE w.one";

pub(crate) const ADVANCE: &str =
    "UPDATE watermark SET checkpoint = checkpoint + 1 WHERE one RETURNING checkpoint";

/// An upsert needs the primary key, which `pg_restore` creates only after loading the data. So a
/// recovery cannot begin on a half-loaded dump.
pub(crate) const BEGIN_RECOVERY: &str =
    "INSERT INTO watermark AS w (one, checkpoint, epoch, recovering)
    VALUES (true, $2, $1 + 1, true)
    ON CONFLICT (one) DO UPDATE SET epoch = excluded.epoch, recovering = true,
        checkpoint = CASE WHEN w.checkpoint > $2 THEN w.checkpoint ELSE $2 END
    WHERE w.epoch = $1";

/// The next holder gets a new term, and with it store writers whose counters were never used.
/// The condition makes Postgres lock the rows in shard order, as heartbeats do.
pub(crate) const REVOKE_LEASES: &str = "UPDATE leases SET holder = NULL WHERE shard >= 0";

/// Includes spaces that are not hosted, in case they are hosted again.
pub(crate) const INVALIDATE_SHARD: [&str; 2] = [
    "UPDATE spaces SET to_restore = 0 WHERE shard = $1 AND to_restore IS NULL",
    "DELETE FROM replaced_segments WHERE space IN (SELECT space FROM spaces WHERE shard = $1)",
];

/// A document that exists after its removal was recorded is newer, whatever its revision.
pub(crate) const UPDATE_STALE_SPACE: &str = "UPDATE spaces SET
        revision = $2, listed = $2, read_key = $3, by_operator = $4, is_unexplained = NOT $4,
        to_restore = coalesce(to_restore, 0)
    WHERE id = $1 AND (revision < $2 OR (listed = revision AND NOT carried))
    RETURNING deleting_since IS NOT NULL";

pub(crate) const FINISH_RECOVERY: &str = "UPDATE watermark SET recovering = false WHERE epoch = $1";
