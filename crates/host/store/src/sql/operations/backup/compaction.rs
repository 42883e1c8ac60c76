//! Replacing segments (05 §16.4).

use std::time::Duration;

use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::codec;
use crate::error::StoreResult;
use crate::model::{Lease, SegmentKey, SegmentReplacement, Shard};
use crate::sql::Store;
use crate::sql::backup_writes::{BackupChange, join_last_writer, may_inherit_writer};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;

/// Selects up to `$3` spaces of the shard `$1` that have needed compaction for at least `$2`
/// milliseconds.
pub(crate) const TO_COMPACT: Sql = Sql::PerDatabase {
    postgres: "SELECT id FROM spaces
        WHERE shard = $1 AND is_hosted AND restore_priority IS NULL
            AND needs_compaction_since <= clock_timestamp() - $2 * interval '1 millisecond'
        ORDER BY needs_compaction_since, space LIMIT $3",
    sqlite: "SELECT id FROM spaces
        WHERE shard = $1 AND is_hosted AND restore_priority IS NULL
            AND needs_compaction_since <= CAST(unixepoch('subsec') * 1000 AS INTEGER) - $2
        ORDER BY needs_compaction_since, space LIMIT $3",
};

pub(crate) const DROPPED_BODIES: &str = "SELECT v.id FROM spaces s
    INNER JOIN dropped_bodies d ON d.space = s.space
    INNER JOIN versions v ON v.space = d.space AND v.no = d.version
    WHERE s.id = $1 ORDER BY d.version";

pub(crate) const REMOVED_VERSIONS: &str = "SELECT removed.id FROM spaces s
    INNER JOIN removed_versions removed ON removed.space = s.space
    WHERE s.id = $1 ORDER BY removed.id";

const REPLACED_SEGMENTS: &str = "SELECT g.writer, g.counter, g.name
    FROM spaces s INNER JOIN replaced_segments g ON g.space = s.space
    WHERE s.id = $1 ORDER BY g.writer, g.counter, g.name";

/// Selects whether compaction must list the segments of the space `$1` in the bucket. `$2` is the
/// current lease's term. The result is true if `needs_listing` is set. A takeover also makes a
/// listing necessary, but that column is not set until the new term creates its store writer. To
/// cover this gap, the result is also true until the term has, or may inherit, a store writer whose
/// writer marker is in the bucket.
const NEEDS_LISTING: &str = concat!(
    "SELECT needs_listing OR NOT coalesce(CASE WHEN w.term = requested.term THEN w.announced ELSE ",
    may_inherit_writer!(),
    " END, false)
    FROM (SELECT space, shard, needs_listing, $2 AS term FROM spaces WHERE id = $1) AS requested",
    join_last_writer!()
);

/// Rewriting segments (05 §16.4).
impl Store {
    /// Returns at most `limit` spaces that have needed compaction for at least `min_age`, oldest
    /// first. A space needs compaction after a body was dropped, after many small segments were
    /// written, or if an earlier owner of its shard may have left unrecorded segments.
    #[operation("maintenance", Read)]
    pub async fn spaces_to_compact(
        &self,
        shard: Shard,
        min_age: Duration,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        let params: Params = &[&shard, &codec::to_milliseconds(min_age), &limit];
        self.read_all(TO_COMPACT, params).await
    }

    /// Whether the space's segments in the bucket may differ from their rows in the database. That
    /// is the case after a takeover or a restore, and when a scrub has found a difference.
    /// [`Self::mark_compacted`] clears this state.
    #[operation("maintenance", Read)]
    pub async fn needs_listing(&self, lease: &Lease, space: &ContentId) -> StoreResult<bool> {
        let found = self
            .read_optional(NEEDS_LISTING, &[space, &lease.term])
            .await?;
        Ok(found.unwrap_or(true))
    }

    /// Returns versions whose dropped bodies a segment may still contain.
    #[operation("maintenance", Read)]
    pub async fn dropped_bodies(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        self.read_all(DROPPED_BODIES, &[space]).await
    }

    /// Returns stripped versions ([`Store::strip`](crate::Store::strip)) that a segment may still
    /// contain.
    #[operation("maintenance", Read)]
    pub async fn removed_versions(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        self.read_all(REMOVED_VERSIONS, &[space]).await
    }

    /// Atomically records uploaded segments in place of old ones. [`Self::replaced_segments`] then
    /// returns the old segments, so that they can be deleted.
    #[operation("maintenance", Backup)]
    pub async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &SegmentReplacement,
    ) -> StoreResult<()> {
        let change = BackupChange::Replaced(replacement.clone());
        self.change_backup(lease, space, change).await.map(drop)
    }

    /// Returns segments that compaction has superseded and that must be deleted from the bucket.
    #[operation("maintenance", Read)]
    pub async fn replaced_segments(&self, space: &ContentId) -> StoreResult<Vec<SegmentKey>> {
        self.read_all(REPLACED_SEGMENTS, &[space]).await
    }

    /// Records that compaction has deleted the space's replaced segments from the bucket. The space
    /// stays queued for compaction if more bodies were dropped or versions stripped while the
    /// compaction ran.
    #[operation("maintenance", Backup)]
    pub async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        self.change_backup(lease, space, BackupChange::Compacted)
            .await
            .map(drop)
    }
}
