//! The paged reads of a scrub, and the repairs that change rows in place.

use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_sync::item::Item;
use minca_sync::shallow::Sums;
use store_macros::operation;

use super::flush::{REFRESH_UNFLUSHED_SINCE, is_referenced};
use crate::codec;
use crate::error::{StoreFuture, StoreResult};
use crate::model::{
    ChangeKind, CollectionRow, KeptSpace, Lease, NewSpace, ScrubSchedule, SegmentRow, SpaceCounters,
};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::operations::cluster::outbox;
use crate::sql::operations::spaces::lifecycle::SET_CONSTITUTION;
use crate::sql::operations::spaces::versions::lacks_sampled_rows;
use crate::sql::param::{Params, Repeated, id_cursor};
use crate::sql::row::{FromRow, Row};
use crate::sql::states::file_is;

pub(crate) const KEPT_SPACE: &str = concat!(
    "SELECT (SELECT constitution FROM spaces own /*postgres*/ JOIN constitutions USING (space) /*end*/
        WHERE own.space = s.space) AS constitution,
        read_key, revision, backup_revision, by_operator, ",
    is_referenced!(),
    " AS is_referenced, restore_priority IS NOT NULL AS needs_restore, is_damaged,
        bytes + file_bytes AS total_bytes, file_refs,
        CASE WHEN restored_versions = versions THEN unrestorable_segments END AS unrestorable_segments,
        scrubbed_at, scrub_started_at, scrub_cursor, skipped_scrubs, bytes
    FROM spaces s WHERE s.id = $1 AND s.is_kept"
);

pub(crate) const KEPT_SPACES: &str =
    "SELECT id FROM spaces WHERE id > $1 AND is_kept ORDER BY id LIMIT $2";

/// Selects one row with the counters of the space `$1`, and one row with the id of each unflushed
/// version.
pub(crate) const COUNTERS: &str =
    "SELECT bytes, versions, NULL FROM spaces WHERE id = $1 AND is_hosted
    UNION ALL
    SELECT NULL, NULL, v.id FROM spaces s
    INNER JOIN flush_queue q ON q.space = s.space
    INNER JOIN versions v ON v.space = q.space AND v.no = q.version
    WHERE s.id = $1 AND s.is_hosted";

/// Selects whether the rows of the space `$1` contradict its counters, its references or each
/// other. The check is a single statement, so concurrent commits cannot cause a false mismatch. A
/// version with a malformed id or timestamp counts as missing. The byte counter of a space with
/// over `$2` versions is not checked, because no index has the versions' sizes.
const LACKS_ROWS: &str = concat!(
    "SELECT ",
    lacks_sampled_rows!(),
    " OR target.versions <> (SELECT count(*) FROM versions
            WHERE space = target.space AND length(id) = 32 AND timestamp >= 0)
        OR CASE WHEN target.versions > $2 THEN false ELSE target.bytes <> (
            SELECT coalesce(sum(stub_bytes + body_bytes), 0) FROM versions WHERE space = target.space
        ) END
        OR target.file_refs <> (SELECT count(*) FROM file_refs WHERE space = target.space)
        OR target.file_refs <> (SELECT coalesce(sum(ref_count), 0) FROM files WHERE space = target.space)
        OR target.last_collection < (SELECT max(collection) FROM collections WHERE space = target.space)
        OR target.last_account < (SELECT max(account) FROM accounts WHERE space = target.space)
        OR target.last_note < (SELECT max(note) FROM notes WHERE space = target.space)
        OR (SELECT true FROM files WHERE space = target.space AND ref_count > 0 AND (",
    file_is!(Dropped),
    " OR (",
    file_is!(WrongSize),
    " AND is_complete) OR (",
    file_is!(Deleting),
    " AND target.files_to_delete_since IS NULL)) LIMIT 1
        ) IS NOT NULL
        OR (NOT target.is_hosted AND (SELECT true FROM decisions WHERE suspended_space = target.id) IS NULL AND (
            target.by_operator
            OR (SELECT NOT is_paused FROM carry_spaces WHERE carry_space = target.id)
            OR (SELECT true FROM passes p INNER JOIN carry_spaces c ON c.carry_space = p.carry_space
                WHERE p.space = target.id AND p.is_waiting = false AND NOT c.is_paused LIMIT 1)
        ))
    FROM spaces target WHERE target.id = $1 AND target.is_kept"
);

/// [`Store::lacks_rows`] checks the byte counter of a space with at most this many versions.
const MAX_SUMMED_VERSIONS: u64 = 100_000;

pub(crate) const NEXT_COLLECTION: &str =
    "SELECT collection, name, items, sum, shallow FROM collections
    WHERE space = (SELECT space FROM spaces WHERE id = $1) AND collection >= $2
    ORDER BY collection LIMIT 1";

pub(crate) const RUN_PAGE: &str = "SELECT first, items, sum, shallow FROM runs
    WHERE space = (SELECT space FROM spaces WHERE id = $1) AND collection = $2 AND first >= $3
    ORDER BY first LIMIT $4";

/// Selects a page of a space's version ids. Postgres indexes only the first seven bytes of an id,
/// so its statement filters and sorts by that prefix first.
pub(crate) const VERSION_IDS: Sql = Sql::PerDatabase {
    postgres: "SELECT id FROM versions WHERE space = (SELECT space FROM spaces WHERE id = $1)
            AND substr(id, 1, 7) >= substr($2, 1, 7) AND id > $2
        ORDER BY substr(id, 1, 7), id LIMIT $3",
    sqlite:
        "SELECT id FROM versions WHERE space = (SELECT space FROM spaces WHERE id = $1) AND id > $2
        ORDER BY id LIMIT $3",
};

pub(crate) const UNFLUSHED_AMONG: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, requested.id
        FROM spaces s CROSS JOIN unnest($2::bytea[]) AS requested (id) WHERE s.id = $1
    )
    SELECT v.id FROM ids INNER JOIN versions v ON v.space = ids.space AND same_id(v.id, ids.id)
    INNER JOIN flush_queue q ON q.space = v.space AND q.version = v.no";

const NEXT_SEGMENT: &str = "SELECT writer, counter, name, bytes, versions FROM segments
    WHERE space = (SELECT space FROM spaces WHERE id = $1) AND (writer, counter) >= ($2, $3)
    ORDER BY writer, counter LIMIT 1";

/// Selects the copies of the constitution of the space `$1` that are stored with its passes, and
/// with its attachment as a carry space.
const CONSTITUTION_COPIES: &str = "SELECT constitution FROM carry_spaces WHERE carry_space = $1
    UNION SELECT constitution FROM passes WHERE space = $1";

pub(crate) const REQUEUE: &str = "WITH selected AS MATERIALIZED (
        SELECT v.space, v.no FROM unnest($1::bigint[], $2::bytea[]) AS requested (space, id)
        INNER JOIN versions v ON v.space = requested.space AND same_id(v.id, requested.id)
    )
    INSERT INTO flush_queue (space, version, since)
    SELECT space, no, clock_timestamp() FROM selected WHERE true
    ON CONFLICT (space, version) DO NOTHING";

/// Verifying spaces against the bucket, and repairing them.
impl Store {
    /// Returns the row of a hosted, suspended or retained space. Returns `None` if it is unknown or
    /// being deleted.
    #[operation("maintenance", Read)]
    pub async fn kept_space(&self, space: &ContentId) -> StoreResult<Option<KeptSpace>> {
        self.read_optional(KEPT_SPACE, &[space]).await
    }

    /// Returns the ids of at most `limit` kept spaces after `after`, ordered by the ids' binary
    /// form.
    #[operation("maintenance", Read)]
    pub async fn kept_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(KEPT_SPACES, &[&id_cursor(after.as_ref()), &limit])
            .await
    }

    /// Returns a space's counters and unflushed versions, or `None` if the space is not hosted.
    #[operation("maintenance", Read)]
    pub async fn space_counters(&self, space: &ContentId) -> StoreResult<Option<SpaceCounters>> {
        let rows: Vec<Row> = self.read_all(COUNTERS, &[space]).await?;
        let mut counters = SpaceCounters::default();
        for row in &rows {
            match row.get(2)? {
                Some(version) => counters.unflushed.push(version),
                None => {
                    counters.bytes = row.get(0)?;
                    counters.versions = row.get(1)?;
                }
            }
        }
        Ok((!rows.is_empty()).then_some(counters))
    }

    /// Whether a kept space has rows that contradict its counters, its references or each other.
    /// The cost grows with the number of its versions.
    pub fn lacks_rows<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, bool> {
        self.compare_counters(space, MAX_SUMMED_VERSIONS)
    }

    /// Like [`Store::lacks_rows`], but does not check the byte counter. It can thus count the
    /// versions in an index, without reading their rows.
    pub fn lacks_counted_rows<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, bool> {
        self.compare_counters(space, 0)
    }

    #[operation("maintenance", Read, name = "lacks_rows")]
    async fn compare_counters(&self, space: &ContentId, summed: u64) -> StoreResult<bool> {
        Ok(self.read_optional(LACKS_ROWS, &[space, &summed]).await? == Some(Some(true)))
    }

    /// Whether the `ref_count` values of a space's files add up to the space's own count of file
    /// references. If they do not, a file that looks unreferenced may be in use. Returns true if
    /// the space is not a kept space.
    #[operation("maintenance", Read)]
    pub async fn has_consistent_file_counts(&self, space: &ContentId) -> StoreResult<bool> {
        let sql = "SELECT s.file_refs = (SELECT coalesce(sum(ref_count), 0) FROM files WHERE space = s.space)
            FROM spaces s WHERE s.id = $1 AND s.is_kept";
        Ok(self.read_optional(sql, &[space]).await?.unwrap_or(true))
    }

    /// Returns the space's first collection whose number in the database is at least `number`, or
    /// `None` if there is no such collection.
    #[operation("maintenance", Read)]
    pub async fn next_collection(
        &self,
        space: &ContentId,
        number: i64,
    ) -> StoreResult<Option<CollectionRow>> {
        self.read_optional(NEXT_COLLECTION, &[space, &number]).await
    }

    /// Returns the first item and the sums of at most `limit` runs of a collection, beginning at
    /// `from`.
    #[operation("maintenance", Read)]
    pub async fn run_page(
        &self,
        space: &ContentId,
        collection: i64,
        from: Option<Item>,
        limit: usize,
    ) -> StoreResult<Vec<(Item, Sums)>> {
        let from = from.map_or(Vec::new(), |item| codec::item_key(&item).to_vec());
        let rows: Vec<Row> = self
            .read_all(RUN_PAGE, &[space, &collection, &from, &limit])
            .await?;
        let decode = |row: &Row| Ok((codec::decode_item_key(row.get(0)?)?, row.sums(1)?));
        rows.iter().map(decode).collect()
    }

    /// Returns at most `limit` ids of a space's versions after `after`, ordered by the ids' binary
    /// form.
    #[operation("maintenance", Read)]
    pub async fn version_ids(
        &self,
        space: &ContentId,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(VERSION_IDS, &[space, &id_cursor(after.as_ref()), &limit])
            .await
    }

    /// Returns the subset of `versions` that is queued for a flush.
    #[operation("maintenance", Read)]
    pub async fn unflushed_among(
        &self,
        space: &ContentId,
        versions: &[ContentId],
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(UNFLUSHED_AMONG, &[space, &versions]).await
    }

    /// Returns the space's first recorded segment at or after the position `(writer, counter)`.
    #[operation("maintenance", Read)]
    pub async fn next_segment(
        &self,
        space: &ContentId,
        (writer, counter): ([u8; 16], u64),
    ) -> StoreResult<Option<SegmentRow>> {
        self.read_optional(NEXT_SEGMENT, &[space, &writer, &counter])
            .await
    }

    /// Whether the space has a row for this file, regardless of whether the file is stored, still
    /// to be fetched or being deleted.
    #[operation("maintenance", Read)]
    pub async fn knows_file(&self, space: &ContentId, id: &FileId) -> StoreResult<bool> {
        let sql = "SELECT true FROM files
            WHERE space = (SELECT space FROM spaces WHERE id = $1) AND id = $2 LIMIT 1";
        Ok(self.read_optional(sql, &[space, id]).await? == Some(true))
    }

    /// Queues a space for compaction, which lists the bucket and deletes redundant segments.
    #[operation("maintenance", Space)]
    pub async fn request_compaction(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let sql = "UPDATE spaces SET needs_listing = true,
                needs_compaction_since = coalesce(needs_compaction_since, clock_timestamp())
            WHERE space = $1";
        tx.execute(sql, &[&number]).await?;
        tx.commit().await
    }

    /// Returns the copies of a space's constitution that are stored with the passes for the space,
    /// and with its attachment as a carry space.
    #[operation("maintenance", Read)]
    pub async fn constitution_copies(&self, space: &ContentId) -> StoreResult<Vec<Vec<u8>>> {
        let copies: Vec<Option<Vec<u8>>> = self.read_all(CONSTITUTION_COPIES, &[space]).await?;
        Ok(copies.into_iter().flatten().collect())
    }

    /// Replaces a space's damaged constitution with the one in `space`, which the caller must have
    /// verified against the space id. Also replaces the stored read key with the one in `space`,
    /// but only if the space's row is still at `revision`.
    #[operation("maintenance", Space)]
    pub async fn restore_metadata(
        &self,
        lease: &Lease,
        space: &NewSpace,
        revision: u64,
    ) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, &space.space).await?;
        tx.execute(SET_CONSTITUTION, &[&space.space, &space.constitution])
            .await?;
        let sql = "UPDATE spaces SET read_key = $2 WHERE space = $1 AND revision = $3";
        let params: Params = &[&number, &space.read_key, &revision];
        tx.execute(sql, params).await?;
        outbox::enqueue(&mut tx, &[space.space], ChangeKind::ReadKey).await?;
        tx.commit().await
    }

    /// Queues versions for another flush because no segment in the bucket contains them.
    #[operation("maintenance", Backup)]
    pub async fn requeue_for_flush(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        tx.execute(REQUEUE, &[&Repeated::new(number, versions), &versions])
            .await?;
        tx.execute(REFRESH_UNFLUSHED_SINCE, &[&number]).await?;
        tx.commit().await
    }
}

impl FromRow for KeptSpace {
    fn from_row(row: Row) -> StoreResult<KeptSpace> {
        let split = |names: &str| names.split_whitespace().map(str::to_owned).collect();
        // A negative counter means that the row is damaged. Decode its absolute value instead of
        // failing, because a failure here would stop the scrub before it could find the damage.
        let counter = |name| row.get::<i64>(name).map(i64::unsigned_abs);
        Ok(KeptSpace {
            constitution: row.get::<Option<_>>("constitution")?.unwrap_or_default(),
            read_key: row.get("read_key").unwrap_or(Some(String::new())),
            revision: row.get("revision")?,
            backup_revision: row.get("backup_revision")?,
            by_operator: row.get("by_operator")?,
            is_referenced: row.get("is_referenced")?,
            needs_restore: row.get("needs_restore")?,
            is_damaged: row.get("is_damaged")?,
            bytes: counter("total_bytes")?,
            record_bytes: counter("bytes")?,
            file_refs: counter("file_refs")?,
            unrestorable_segments: row.get::<Option<&str>>("unrestorable_segments")?.map(split),
            schedule: ScrubSchedule {
                scrubbed_at: row.get("scrubbed_at")?,
                started_at: row.get("scrub_started_at")?,
                cursor: row.get("scrub_cursor")?,
                intact_scrubs: row
                    .get::<Option<i32>>("skipped_scrubs")?
                    .and_then(|count| count.try_into().ok()),
            },
        })
    }
}

impl FromRow for CollectionRow {
    fn from_row(row: Row) -> StoreResult<CollectionRow> {
        Ok(CollectionRow {
            number: row.get(0)?,
            name: row.collection_name(1)?,
            sums: row.sums(2)?,
        })
    }
}
