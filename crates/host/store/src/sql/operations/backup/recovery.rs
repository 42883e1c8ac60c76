//! Detects a database rollback and recovers from it. The *watermark* is the row that records the database's
//! position in its history: the checkpoint, and an *epoch* that each recovery increments.

use minca_record::content_id::ContentId;

use crate::codec;
use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{BackedUpSpace, CounterRow, Lease, RollbackDetector, Watermark};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::operations::hosting::hosting_state;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row, impl_from_row};

/// Selects the input of [`RollbackDetector::check`].
pub(crate) const COUNTERS: &str = "SELECT w.checkpoint, w.epoch, CAST(l.shard AS bigint), l.writes
    FROM watermark w LEFT JOIN shard_writes l ON l.shard >= 0 WHERE w.one";

const ADVANCE: &str =
    "UPDATE watermark SET checkpoint = checkpoint + 1 WHERE one RETURNING checkpoint";

/// Starts a rollback recovery: increments the epoch (the count of recoveries) if it is still `$1`, and
/// raises the checkpoint to at least `$2`. The statement is an upsert so that it fails without the primary
/// key, which `pg_restore` creates only after loading the data. While a dump is only half loaded, the key
/// is missing, so the statement fails and no recovery begins.
const BEGIN_RECOVERY: &str = "INSERT INTO watermark AS w (one, checkpoint, epoch, recovering)
    VALUES (true, $2, $1 + 1, true)
    ON CONFLICT (one) DO UPDATE SET epoch = excluded.epoch, recovering = true,
        checkpoint = CASE WHEN w.checkpoint > $2 THEN w.checkpoint ELSE $2 END
    WHERE w.epoch = $1";

/// Revokes all leases. Each shard's next owner gets a new term, and with it new store writers, so it cannot
/// reuse the name of a segment that was written before the rollback. The condition `shard >= 0` makes
/// Postgres lock the rows in shard order, as heartbeats do.
const REVOKE_LEASES: &str =
    "UPDATE leases SET holder = NULL, writer_term = term + 1 WHERE shard >= 0";

/// Schedules every space of the shard `$1` for restore, and cancels the pending deletions of their
/// segments. Spaces that are not hosted are included, in case they are hosted again.
const INVALIDATE_SHARD: [&str; 2] = [
    "UPDATE spaces SET restore_priority = 0 WHERE shard = $1 AND restore_priority IS NULL",
    "DELETE FROM replaced_segments WHERE space IN (SELECT space FROM spaces WHERE shard = $1)",
];

/// Updates the row of the space `$1` from its metadata backup, if the backup is newer than the row. The
/// backup's revision `$2` is normally compared with the row's `revision`, with two exceptions. If the row
/// says that the backup was deleted, an existing backup is newer whatever its revision. If the backup has
/// the operator's reference (`$4`) and the row does not, `$2` is compared with `backup_revision`, because
/// applying the operators' decisions again may have raised `revision`.
const UPDATE_STALE_SPACE: &str = "UPDATE spaces SET
        revision = $2, backup_revision = $2, read_key = $3, by_operator = $4, is_unclaimed = NOT $4,
        restore_priority = coalesce(restore_priority, 0)
    WHERE id = $1 AND (revision < $2 OR (backup_revision = revision AND NOT is_hosted)
        OR (backup_revision < $2 AND $4 AND NOT by_operator AND deleting_since IS NULL))
    RETURNING deleting_since IS NOT NULL";

/// The store operations that detect a rollback and recover from it.
impl Store {
    /// Returns the rollback detector, which remembers the highest committed counters that this store has
    /// seen.
    pub fn detector(&self) -> &RollbackDetector {
        self.backend.detector()
    }

    /// Reads the database's position in its history: its checkpoint, its count of rollback recoveries (the
    /// epoch), and whether a recovery is in progress.
    pub fn watermark(&self) -> StoreFuture<'_, Watermark> {
        let op = Operation::new("watermark", "recovery");
        self.run(op, async move {
            let sql = "SELECT checkpoint, epoch, recovering FROM watermark WHERE one";
            self.read_one(sql, &[]).await
        })
    }

    /// Compares the database's counters with the highest values that this store has seen. If the database
    /// was rolled back, the rollback detector records that, and this method fails.
    pub fn check_counters(&self) -> StoreFuture<'_, ()> {
        let op = Operation::new("check_counters", "recovery");
        self.run(op, async move {
            self.detector().check(self.read_all(COUNTERS, &[])).await
        })
    }

    /// Increments the checkpoint and returns it. Fails after a rollback.
    pub fn advance_checkpoint(&self) -> StoreFuture<'_, u64> {
        let op = Operation::new("advance_checkpoint", "recovery");
        self.run(op, async move {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            self.detector().check(tx.fetch_all(COUNTERS, &[])).await?;
            let checkpoint = tx.increment_and_commit(ADVANCE).await?;
            self.detector().record_checkpoint(checkpoint);
            codec::count(checkpoint)
        })
    }

    /// Starts the recovery from a rollback: increments the database's epoch (its count of recoveries),
    /// raises the checkpoint to at least `checkpoint` and revokes all leases. Does nothing if the epoch is
    /// no longer `epoch`, which means that another process has started the recovery.
    pub fn begin_recovery(&self, epoch: u64, checkpoint: u64) -> StoreFuture<'_, ()> {
        let op = Operation::new("begin_recovery", "recovery");
        self.run(op, async move {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            if tx.execute(BEGIN_RECOVERY, &[&epoch, &checkpoint]).await? == 1 {
                tx.execute(REVOKE_LEASES, &[]).await?;
            }
            tx.commit().await
        })
    }

    /// Schedules every space of a shard for restore, and cancels its pending segment deletions.
    pub fn invalidate_shard<'a>(&'a self, lease: &'a Lease) -> StoreFuture<'a, ()> {
        let op = Operation::new("invalidate_shard", "recovery");
        self.run(op, async move {
            let mut tx = self
                .begin_fenced(TransactionKind::Plain, lease, &[])
                .await?;
            for sql in INVALIDATE_SHARD {
                tx.execute(sql, &[&lease.shard]).await?;
            }
            tx.commit().await
        })
    }

    /// Updates the rows of those `spaces` whose metadata backup is newer than the row. Returns the updated
    /// spaces whose rows are marked for deletion. The caller can give such a space a new row with
    /// [`Store::quarantine`](crate::Store::quarantine).
    pub fn update_stale_spaces<'a>(
        &'a self,
        lease: &'a Lease,
        spaces: &'a [BackedUpSpace],
    ) -> StoreFuture<'a, Vec<ContentId>> {
        let op = Operation::new("update_stale_spaces", "recovery");
        self.run(op, async move {
            let ids = column(spaces, |backup| backup.space.space);
            let kind = TransactionKind::ChangeReferences;
            let mut tx = self.begin_fenced(kind, lease, &ids).await?;
            let existing = tx.fenced_spaces(&ids).await?;
            let mut updated = Vec::new();
            let mut deleting = Vec::new();
            for backup in spaces {
                let id = backup.space.space;
                if !existing.contains_key(&id) {
                    continue;
                }
                let params: Params = &[
                    &id,
                    &backup.revision,
                    &backup.space.read_key,
                    &backup.by_operator,
                ];
                match tx.fetch_optional(UPDATE_STALE_SPACE, params).await? {
                    Some(true) => deleting.push(id),
                    Some(false) => updated.push(id),
                    None => {}
                }
            }
            hosting_state::recompute_locked(&mut tx, &updated).await?;
            tx.commit().await?;
            Ok(deleting)
        })
    }

    /// Marks a rollback recovery as finished. `epoch` is the number that the recovery gave the database.
    /// Does nothing if a later recovery has begun.
    pub fn finish_recovery(&self, epoch: u64) -> StoreFuture<'_, ()> {
        let op = Operation::new("finish_recovery", "recovery");
        self.run(op, async move {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            let sql = "UPDATE watermark SET recovering = false WHERE epoch = $1";
            tx.execute(sql, &[&epoch]).await?;
            tx.commit().await
        })
    }
}

impl_from_row!(Watermark {
    checkpoint,
    epoch,
    is_recovering
});

impl FromRow for CounterRow {
    fn from_row(row: Row) -> StoreResult<CounterRow> {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
    }
}
