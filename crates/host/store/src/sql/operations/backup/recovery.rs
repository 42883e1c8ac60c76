//! Detects a database rollback and recovers from it. The *watermark* is the row that records the
//! database's position in its history: the checkpoint, and an *epoch* that each recovery
//! increments.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::codec;
use crate::error::{StoreError, StoreResult};
use crate::model::{
    BackedUpSpace, CounterRow, InvalidatedPage, Lease, RollbackDetector, SpaceRecoveryState,
    Watermark,
};
use crate::sql::Store;
use crate::sql::backend::{Fence, TransactionKind};
use crate::sql::list::{List, ListStatement};
use crate::sql::operations::hosting::hosting_state;
use crate::sql::param::{column, id_cursor};
use crate::sql::row::{FromRow, Row, impl_from_row};
use crate::sql::transaction::Transaction;

/// Selects the input of [`RollbackDetector::check`].
pub(crate) const COUNTERS: &str =
    "SELECT w.checkpoint, w.recoveries, CAST(l.shard AS bigint), l.writes
    FROM watermark w LEFT JOIN shard_writes l ON l.shard >= 0 WHERE w.one";

const ADVANCE: &str =
    "UPDATE watermark SET checkpoint = checkpoint + 1 WHERE one RETURNING checkpoint";

/// Starts a rollback recovery: increments the epoch (the count of recoveries) if it is still `$1`,
/// and raises the checkpoint to at least `$2`. The statement is an upsert so that it fails without
/// the primary key, which `pg_restore` creates only after loading the data. While a dump is only
/// half loaded, the key is missing, so the statement fails and no recovery begins.
const BEGIN_RECOVERY: &str = "INSERT INTO watermark AS w (one, checkpoint, recoveries, recovering)
    VALUES (true, $2, $1 + 1, true)
    ON CONFLICT (one) DO UPDATE SET recoveries = excluded.recoveries, recovering = true,
        checkpoint = CASE WHEN w.checkpoint > $2 THEN w.checkpoint ELSE $2 END
    WHERE w.recoveries = $1";

/// Revokes all leases. Each shard's next owner gets a new term, and with it new store writers, so
/// it cannot reuse the name of a segment that was written before the rollback. The condition
/// `shard >= 0` makes Postgres lock the rows in shard order, as heartbeats do.
const REVOKE_LEASES: &str =
    "UPDATE leases SET holder = NULL, writer_term = term + 1 WHERE shard >= 0";

/// Selects the numbers of the `$2` spaces after the number `$1`, and whether each space has been
/// written to or restored in this database.
pub(crate) const TO_INVALIDATE: &str =
    "SELECT space, written_at IS NOT NULL OR restored_at IS NOT NULL
    FROM spaces WHERE space > $1 ORDER BY space LIMIT $2";

/// Schedules the spaces with numbers above `$1` and up to `$2` for restore, clears their
/// `in_bucket` flags, and cancels the pending deletions of their segments. Spaces that are not
/// hosted are included, in case they are hosted again.
pub(crate) const INVALIDATE: [&str; 3] = [
    "UPDATE spaces SET restore_priority = coalesce(written_at, 0)
        WHERE space > $1 AND space <= $2 AND restore_priority IS NULL",
    "UPDATE flush_queue SET in_bucket = false WHERE space > $1 AND space <= $2 AND in_bucket",
    "DELETE FROM replaced_segments WHERE space > $1 AND space <= $2",
];

/// Selects a page of [`SpaceRecoveryState`]. The statement has no filter, because a filter could
/// make it read any number of rows for one page.
pub(crate) const RECOVERY_STATES: &str = "SELECT id AS space, is_hosted, is_kept, by_operator,
        backup_revision <> revision AS has_pending_backup,
        restore_priority IS NOT NULL AS needs_restore
    FROM spaces WHERE id > $1 ORDER BY id LIMIT $2";

/// Updates the row of each listed space from its metadata backup, if the backup is newer than the
/// row. The backup's revision is normally compared with the row's `revision`, with two exceptions.
/// If the row says that the backup was deleted, an existing backup is newer whatever its revision.
/// If the backup has the operator's reference and the row does not, the backup's revision is
/// compared with `backup_revision`, because applying the operators' decisions again may have raised
/// `revision`.
const UPDATE_STALE_SPACES: &str = "UPDATE spaces AS s SET
        revision = requested.revision, backup_revision = requested.revision,
        read_key = requested.read_key, by_operator = requested.by_operator,
        is_unclaimed = NOT requested.by_operator, restore_priority = coalesce(s.restore_priority, 0)
    FROM $rows
    WHERE s.id = requested.space_id AND (s.revision < requested.revision
        OR (s.backup_revision = s.revision AND NOT s.is_hosted)
        OR (s.backup_revision < requested.revision AND requested.by_operator AND NOT s.by_operator
            AND s.deleting_since IS NULL))
    RETURNING id, deleting_since IS NOT NULL";

pub(crate) fn update_stale_statement<'a>(backups: &'a [&'a BackedUpSpace]) -> ListStatement<'a> {
    List::of(backups)
        .with("space_id", |backup| backup.space.space)
        .with("revision", |backup| backup.revision)
        .with("read_key", |backup| backup.space.read_key)
        .with("by_operator", |backup| backup.by_operator)
        .statement(UPDATE_STALE_SPACES)
}

/// The store operations that detect a rollback and recover from it.
impl Store {
    /// Returns the rollback detector, which remembers the highest committed counters that this
    /// store has seen.
    pub fn detector(&self) -> &RollbackDetector {
        self.backend.detector()
    }

    /// Reads the database's position in its history: its checkpoint, its count of rollback
    /// recoveries (the epoch), and whether a recovery is in progress.
    #[operation("recovery")]
    pub async fn watermark(&self) -> StoreResult<Watermark> {
        let sql = "SELECT checkpoint, recoveries AS epoch, recovering AS is_recovering
            FROM watermark WHERE one";
        self.read_one(sql, &[]).await
    }

    /// Compares the database's counters with the highest values that this store has seen. If the
    /// database was rolled back, the rollback detector records that, and this method fails.
    #[operation("recovery")]
    pub async fn check_counters(&self) -> StoreResult<()> {
        self.detector().check(self.read_all(COUNTERS, &[])).await
    }

    /// Increments the checkpoint and returns it. Fails after a rollback.
    #[operation("recovery")]
    pub async fn advance_checkpoint(&self) -> StoreResult<u64> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        self.detector().check(tx.fetch_all(COUNTERS, &[])).await?;
        let checkpoint = tx.increment_and_commit(ADVANCE).await?;
        self.detector().record_checkpoint(checkpoint);
        codec::count(checkpoint)
    }

    /// Starts the recovery from a rollback: increments the database's epoch (its count of
    /// recoveries), raises the checkpoint to at least `checkpoint` and revokes all leases. Does
    /// nothing if the epoch is no longer `epoch`, which means that another process has started the
    /// recovery.
    #[operation("recovery")]
    pub async fn begin_recovery(&self, epoch: u64, checkpoint: u64) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        if tx.execute(BEGIN_RECOVERY, &[&epoch, &checkpoint]).await? == 1 {
            tx.execute(REVOKE_LEASES, &[]).await?;
        }
        tx.commit().await
    }

    /// Schedules the next `limit` spaces for restore, and cancels their pending segment deletions.
    /// A space's priority is the time of its last write. Repeating a page is safe.
    ///
    /// `leases` must have the lease of every shard. `after` is the previous page, if there is one.
    #[operation("recovery")]
    pub async fn invalidate_spaces(
        &self,
        leases: &[Lease],
        after: Option<InvalidatedPage>,
        limit: usize,
    ) -> StoreResult<InvalidatedPage> {
        let shards: HashSet<_> = leases.iter().map(|lease| lease.shard.0).collect();
        if !(0..self.shards()).all(|shard| shards.contains(&shard)) {
            return Err(StoreError::Fenced);
        }
        let fence = Fence {
            leases,
            ..Fence::default()
        };
        let mut tx = Transaction::begin(self, TransactionKind::Plain, Some(fence)).await?;

        let after = after.map_or(i64::MIN, |page| page.last);
        let rows: Vec<(i64, bool)> = tx.fetch_all(TO_INVALIDATE, &[&after, &limit]).await?;
        let last = rows.last().map_or(after, |(number, _)| *number);
        for sql in INVALIDATE {
            tx.execute(sql, &[&after, &last]).await?;
        }
        tx.commit().await?;

        Ok(InvalidatedPage {
            spaces: rows.len(),
            has_served: rows.iter().any(|(_, has_served)| *has_served),
            last,
        })
    }

    /// Returns the state of at most `limit` spaces with ids after `after`, ordered by the ids'
    /// binary form. Every row counts, including those of deleted and quarantined spaces.
    #[operation("recovery")]
    pub async fn space_recovery_states(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<SpaceRecoveryState>> {
        self.read_all(RECOVERY_STATES, &[&id_cursor(after.as_ref()), &limit])
            .await
    }

    /// Updates the rows of those `spaces` whose metadata backup is newer than the row. Returns the
    /// updated spaces whose rows are marked for deletion. The caller can give such a space a new
    /// row with [`Store::quarantine`](crate::Store::quarantine).
    ///
    /// `leases` must have the lease of each space's shard.
    #[operation("recovery")]
    pub async fn update_stale_spaces(
        &self,
        leases: &[Lease],
        spaces: &[BackedUpSpace],
    ) -> StoreResult<Vec<ContentId>> {
        let ids = column(spaces, |backup| backup.space.space);
        let mut tx = self.begin_merge(leases, &ids).await?;
        let deleting = update_stale(&mut tx, spaces).await?;
        tx.commit().await?;
        Ok(deleting)
    }

    /// Begins a transaction that changes the references to `spaces`, which may be in many shards,
    /// and locks their rows. Fails unless `leases` has a current lease for each space's shard.
    pub(super) async fn begin_merge(
        &self,
        leases: &[Lease],
        spaces: &[ContentId],
    ) -> StoreResult<Transaction<'_>> {
        // Postgres takes a lock for each lease, so leave out the shards that have none of the
        // spaces.
        let mut shards: HashSet<_> = spaces.iter().map(|space| self.shard_of(space).0).collect();
        let mut leases = leases.to_vec();
        leases.retain(|lease| shards.remove(&lease.shard.0));
        if !shards.is_empty() {
            return Err(StoreError::Fenced);
        }
        let fence = Fence {
            leases: &leases,
            spaces,
            ..Fence::default()
        };
        Transaction::begin(self, TransactionKind::ChangeReferences, Some(fence)).await
    }

    /// Marks a rollback recovery as finished. `epoch` is the number that the recovery gave the
    /// database. Does nothing if a later recovery has begun.
    #[operation("recovery")]
    pub async fn finish_recovery(&self, epoch: u64) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let sql = "UPDATE watermark SET recovering = false WHERE recoveries = $1";
        tx.execute(sql, &[&epoch]).await?;
        tx.commit().await
    }
}

/// [`Store::update_stale_spaces`] within a transaction from [`Store::begin_merge`].
pub(super) async fn update_stale(
    tx: &mut Transaction<'_>,
    spaces: &[BackedUpSpace],
) -> StoreResult<Vec<ContentId>> {
    let ids = column(spaces, |backup| backup.space.space);
    let existing = tx.fenced_spaces(&ids).await?;
    let has_row = |backup: &&BackedUpSpace| existing.contains_key(&backup.space.space);
    let backups: Vec<_> = spaces.iter().filter(has_row).collect();

    let mut updated = Vec::new();
    let mut deleting = Vec::new();
    for row in tx.fetch_rows(&update_stale_statement(&backups)).await? {
        let (id, is_deleting) = <(ContentId, bool)>::from_row(row)?;
        if is_deleting {
            deleting.push(id);
        } else {
            updated.push(id);
        }
    }
    if !updated.is_empty() {
        hosting_state::recompute_locked(tx, &updated).await?;
    }
    Ok(deleting)
}

impl_from_row!(Watermark {
    checkpoint,
    epoch,
    is_recovering
});

impl_from_row!(SpaceRecoveryState {
    space,
    is_hosted,
    is_kept,
    by_operator,
    has_pending_backup,
    needs_restore
});

impl FromRow for CounterRow {
    fn from_row(row: Row) -> StoreResult<CounterRow> {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
    }
}
