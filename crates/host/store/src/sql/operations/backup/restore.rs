//! Spaces that must be restored from the bucket.

use minca_hosting::pass::pass_key;
use minca_hosting::status::RestoreState;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::deferrals;
use crate::error::{StoreFuture, StoreResult};
use crate::model::{BackedUpSpace, Lease, Shard, SpacesToRestore};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::operations::hosting::hosting_state;
use crate::sql::operations::spaces::tombstones;
use crate::sql::param::{Params, Repeated, column};
use crate::sql::row::Row;
use crate::sql::transaction::Transaction;

/// Inserts the rows of unknown spaces, and schedules them for restore. If `$2` is true, also
/// schedules the kept spaces that already have rows. Affects one row per scheduled space. A space
/// that is already scheduled keeps its priority if that is higher.
const SCHEDULE: Sql = Sql::PerDatabase {
    postgres: "WITH written AS (
            INSERT INTO spaces AS s (id, shard, is_hosted, by_operator, is_unclaimed, pass_key,
                read_key, revision, backup_revision, restore_priority)
            SELECT id, shard, true, by_operator, NOT by_operator, pass_key,
                read_key, revision, revision, restore_priority
            FROM unnest($1::integer[], $3::bytea[], $4::boolean[], $5::text[], $6::text[],
                    $7::bigint[], $8::bigint[])
                AS backup (shard, id, by_operator, pass_key, read_key, revision, restore_priority)
            ORDER BY id
            ON CONFLICT (id) DO UPDATE
            SET restore_priority = greatest(s.restore_priority, excluded.restore_priority)
            WHERE $2 AND s.is_kept
            RETURNING s.space, s.id
        ), inserted AS (
            INSERT INTO constitutions (space, constitution)
            SELECT written.space, backup.constitution
            FROM unnest($3::bytea[], $9::bytea[]) AS backup (id, constitution) JOIN written USING (id)
            ON CONFLICT (space) DO NOTHING
        )
        SELECT FROM written",
    sqlite: "INSERT INTO spaces (id, shard, is_hosted, by_operator, is_unclaimed, pass_key,
            read_key, revision, backup_revision, restore_priority, constitution)
        VALUES ($3, $1, true, $4, NOT $4, $5, $6, $7, $7, $8, $9)
        ON CONFLICT (id) DO UPDATE
        SET restore_priority = max(coalesce(restore_priority, 0), excluded.restore_priority)
        WHERE $2 AND is_kept",
};

const RESET_IN_BUCKET: Sql = Sql::PerDatabase {
    postgres: "UPDATE flush_queue q SET in_bucket = false
        FROM unnest($1::bytea[]) AS requested (id) JOIN spaces s USING (id)
        WHERE q.space = s.space AND q.in_bucket",
    sqlite: "UPDATE flush_queue SET in_bucket = false
        WHERE in_bucket AND space = (SELECT space FROM spaces WHERE id = $1)",
};

pub(crate) const TO_RESTORE: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND is_kept AND restore_priority IS NOT NULL
        AND (SELECT true FROM deferred_spaces d WHERE d.id = spaces.id) IS NULL
    ORDER BY restore_priority DESC, space DESC LIMIT $2";

pub(crate) const RECORD_DROPPED_BODIES: &str = "WITH selected AS MATERIALIZED (
        SELECT v.space, v.no FROM unnest($1::bigint[], $2::bytea[]) AS requested (space, id)
        INNER JOIN versions v ON v.space = requested.space AND same_id(v.id, requested.id)
    )
    INSERT INTO dropped_bodies (space, version, since)
    SELECT space, no, clock_timestamp() FROM selected WHERE true
    ON CONFLICT (space, version) DO NOTHING";

/// Marks a space as restored, and queues a compaction to clean up the segments of earlier lease
/// terms.
const MARK_RESTORED: &str = "UPDATE spaces SET restore_priority = NULL, needs_listing = true,
        needs_compaction_since = clock_timestamp(),
        restored_at = extract(epoch FROM now())::bigint, restored_versions = versions,
        unrestorable_segments = $2,
        unflushed_since = (SELECT since FROM flush_queue WHERE space = $1 ORDER BY version LIMIT 1)
    WHERE space = $1";

/// For this long after a restore has lost segments, their authors may not have sent the versions
/// again.
const LOSS_REPORT_SECONDS: u64 = 30 * 24 * 3600;

/// Selects the fields of a [`RestoreState`] for the space `$1`, which need not have a row.
const RESTORE_STATE: &str = "SELECT
    (SELECT true FROM deferred_spaces WHERE id = $1) IS NOT NULL OR (
        SELECT true FROM spaces WHERE id = $1 AND is_hosted AND restore_priority IS NOT NULL
    ) IS NOT NULL,
    EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring'),
    (SELECT true FROM spaces WHERE id = $1 AND unrestorable_segments LIKE $2
        AND restored_at + $3 > extract(epoch FROM now())::bigint) IS NOT NULL";

/// Restoring spaces from the bucket.
impl Store {
    /// Stands in the list of [`Store::mark_restored`] for the segments that the restore could not
    /// read. They are not named, so that a scrub tries them again.
    pub const LOST_SEGMENTS: &str = "(lost)";

    /// Returns how a restore affects a space.
    #[operation("lookup", Read)]
    pub async fn restore_state(&self, space: &ContentId) -> StoreResult<RestoreState> {
        let pattern = format!("%{}%", Store::LOST_SEGMENTS);
        let params: Params = &[space, &pattern, &LOSS_REPORT_SECONDS];
        let row: Row = self.read_one(RESTORE_STATE, params).await?;
        let is_recovering: bool = row.get(1)?;
        let is_host_restoring =
            is_recovering || self.read_one(deferrals::MAY_HIDE_REFERENCES, &[]).await?;
        Ok(RestoreState {
            is_space_restoring: row.get(0)?,
            is_host_restoring,
            has_lost_versions: row.get(2)?,
        })
    }

    /// Whether a space is scheduled for restore, so that its rows may be incomplete.
    #[operation("maintenance", Read)]
    pub async fn needs_restore(&self, space: &ContentId) -> StoreResult<bool> {
        let sql = "SELECT restore_priority IS NOT NULL FROM spaces WHERE id = $1";
        Ok(self.read_optional(sql, &[space]).await? == Some(true))
    }

    /// Hosts spaces of the lease's shard that were found in the bucket, and schedules them for
    /// restore, atomically. Until a space is restored, versions read from the bucket
    /// ([`in_bucket`](rows::Batch::in_bucket)) are not flushed. A space that already has a row is
    /// left unchanged, unless it is a kept space and `selection` includes those. Returns the number
    /// of spaces scheduled.
    pub fn schedule_restores<'a>(
        &'a self,
        lease: &'a Lease,
        spaces: &'a [BackedUpSpace],
        selection: SpacesToRestore,
    ) -> StoreFuture<'a, u64> {
        self.schedule_restores_in_shards(std::slice::from_ref(lease), spaces, selection)
    }

    /// Like [`Store::schedule_restores`], for spaces of any shards. `leases` must have the lease of
    /// each space's shard.
    #[operation("recovery", Space, name = "schedule_restores")]
    pub async fn schedule_restores_in_shards(
        &self,
        leases: &[Lease],
        spaces: &[BackedUpSpace],
        selection: SpacesToRestore,
    ) -> StoreResult<u64> {
        let ids = column(spaces, |backup| backup.space.space);
        let mut tx = self.begin_merge(leases, &ids).await?;
        let scheduled = schedule(&mut tx, spaces, selection).await?;
        tx.commit().await?;
        Ok(scheduled)
    }

    /// Schedules a kept space for restore over its existing rows. None of its data is deleted until
    /// the restore has finished.
    #[operation("recovery", Space)]
    pub async fn schedule_restore(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let sql = "UPDATE spaces SET restore_priority = 0 WHERE space = $1 AND is_kept";
        tx.execute(sql, &[&number]).await?;
        reset_in_bucket(&mut tx, &[*space]).await?;
        tx.commit().await
    }

    /// Returns at most `limit` spaces that need a restore, most recently written first. Omits the
    /// [deferred](Store::deferred_spaces) spaces.
    #[operation("recovery", Read)]
    pub async fn spaces_to_restore(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(TO_RESTORE, &[&shard, &limit]).await
    }

    /// Records that a segment still contains the bodies of `versions`, although the database has
    /// dropped those bodies. Call this method before recording the segment, so that compaction
    /// rewrites the segment.
    #[operation("recovery", Backup)]
    pub async fn record_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let params: Params = &[&Repeated::new(number, versions), &versions];
        tx.execute(RECORD_DROPPED_BODIES, params).await?;
        tx.commit().await
    }

    /// Records that a space's restore is complete. Flushing then resumes for the restored versions
    /// that are in none of the segments that the database has recorded. `unrestorable` has the
    /// names of the segments that were read, but whose versions could not all be stored.
    #[operation("recovery", Space)]
    pub async fn mark_restored(
        &self,
        lease: &Lease,
        space: &ContentId,
        unrestorable: &[String],
    ) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        tx.execute(MARK_RESTORED, &[&number, &unrestorable.join(" ")])
            .await?;
        deferrals::end_if_restored(&mut tx, space).await?;
        tx.commit().await
    }
}

/// [`Store::schedule_restores`] within a transaction from [`Store::begin_merge`].
pub(super) async fn schedule(
    tx: &mut Transaction<'_>,
    spaces: &[BackedUpSpace],
    selection: SpacesToRestore,
) -> StoreResult<u64> {
    let include_known = selection == SpacesToRestore::UnknownAndKept;
    let ids = column(spaces, |backup| backup.space.space);
    let params: Params = &[
        &column(&ids, |id| tx.shard_of(id)),
        &include_known,
        &ids,
        &column(spaces, |backup| backup.by_operator),
        &column(&ids, pass_key),
        &column(spaces, |backup| backup.space.read_key),
        &column(spaces, |backup| backup.revision),
        &column(spaces, |backup| backup.last_written_at),
        &column(spaces, |backup| &backup.space.constitution),
    ];
    let scheduled = tx.execute_batch(SCHEDULE, params).await?;
    tombstones::continue_revisions(tx, &ids).await?;
    if include_known {
        reset_in_bucket(tx, &ids).await?;
    }
    // Recompute the hosting states, because some of the spaces may already be referenced or
    // suspended.
    hosting_state::recompute_locked(tx, &ids).await?;
    Ok(scheduled)
}

/// Clears the `in_bucket` flags of the spaces' queued versions before another restore. The flag
/// says that an earlier restore read the version from a segment, but that segment may be gone by
/// now.
pub(in crate::sql) async fn reset_in_bucket(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
) -> StoreResult<()> {
    tx.execute_batch(RESET_IN_BUCKET, &[&spaces]).await?;
    Ok(())
}
