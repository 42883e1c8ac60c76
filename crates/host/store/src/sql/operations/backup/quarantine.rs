//! Quarantined copies, which are the former rows of a space that is being rebuilt. The restore of
//! the space reads these rows as well as the bucket, so a rebuild loses no version that is intact
//! in either place.

use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use rows::StoredVersion;
use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{ChangeKind, Lease, QuarantineCursor, SegmentKey, SegmentRow};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::operations::cluster::outbox;
use crate::sql::operations::hosting::hosting_state;
use crate::sql::operations::spaces::tombstones;
use crate::sql::param::Params;
use crate::sql::row::Row;
use crate::sql::transaction::Transaction;
use crate::version_codec::decode_version;

/// The length of the id prefix that determines a space's shard.
const SHARD_PREFIX_BYTES: usize = 8;

/// The number of quarantined versions that one query compares with the rebuilt space.
const PAGE_VERSIONS: usize = 20_000;

/// The most versions that one call of `Store::next_quarantined` returns. The call also stops adding
/// versions once their total size has reached `BATCH_BYTES`.
const BATCH_VERSIONS: usize = 1_000;
const BATCH_BYTES: u64 = 4 << 20;

/// Turns the space with the number `$1` into a quarantined copy with the id `$2`. Other tables
/// refer to the space by number, so changing its id moves all of its rows at once.
const MOVE_TO_QUARANTINE: &str = "UPDATE spaces
    SET id = $2, quarantine_of = id, is_hosted = false, backup_revision = revision,
        unflushed_since = NULL
    WHERE space = $1";

/// Moves the list of stripped versions from the quarantined copy with the number `$1` to the
/// rebuilt space with the id `$2`. The restore needs the list to skip those versions, because
/// segments that have yet to be compacted still contain them.
const KEEP_REMOVED: &str = "UPDATE removed_versions SET space = (SELECT space FROM spaces WHERE id = $2)
    WHERE space = $1
        AND (SELECT true FROM versions v WHERE v.space = $1 AND same_id(v.id, removed_versions.id)) IS NULL";

const REMOVED_BEFORE_REBUILD: &str = "SELECT r.id
    FROM spaces s INNER JOIN removed_versions r ON r.space = s.space
    WHERE s.id = $1 AND EXISTS (SELECT 1 FROM spaces WHERE quarantine_of = $1)";

/// Creates an empty space with the id `$2`, and schedules it for restore. Its settings and
/// constitution are copied from the row of `spaces` with the number `$1`.
const RECREATE: Sql = Sql::PerDatabase {
    postgres: "WITH created AS (
            INSERT INTO spaces (id, shard, is_hosted, by_operator, is_unclaimed, is_carry_space,
                ingest_mode, retain_until, read_key, pass_key, last_payer, revision, restore_priority,
                scrubbed_at, scrub_started_at, scrub_cursor)
            SELECT $2, shard, true, by_operator, is_unclaimed, is_carry_space,
                ingest_mode, retain_until, read_key, pass_key, last_payer, revision, extract(epoch FROM now())::bigint,
                scrubbed_at, scrub_started_at, scrub_cursor
            FROM spaces WHERE space = $1
            RETURNING space
        )
        INSERT INTO constitutions (space, constitution)
        SELECT created.space, c.constitution FROM created CROSS JOIN constitutions c WHERE c.space = $1",
    sqlite: "INSERT INTO spaces (id, shard, is_hosted, by_operator, is_unclaimed, is_carry_space,
            ingest_mode, retain_until, read_key, pass_key, last_payer, revision, restore_priority,
            scrubbed_at, scrub_started_at, scrub_cursor, constitution)
        SELECT $2, shard, true, by_operator, is_unclaimed, is_carry_space,
            ingest_mode, retain_until, read_key, pass_key, last_payer, revision, unixepoch(),
            scrubbed_at, scrub_started_at, scrub_cursor, constitution
        FROM spaces WHERE space = $1",
};

/// Raises the revision of the space with the number `$1` to the revision of its tombstone, which
/// has the key `$2`. Changes no row if the revision is already that high. The statement also marks
/// the space as unclaimed, which means that no subscription has referenced it since its restore.
const RAISE_TO_TOMBSTONE: &str = "UPDATE spaces
    SET revision = (SELECT t.revision FROM tombstones t WHERE t.digest = $2), is_unclaimed = true
    WHERE space = $1 AND revision < (SELECT t.revision FROM tombstones t WHERE t.digest = $2)";

const CLEAR_REFERENCES: &str = "UPDATE spaces
    SET by_operator = false, is_unclaimed = false, is_carry_space = false, delete_at = NULL,
        last_payer = NULL
    WHERE space = $1";

/// Moves the store writers from the quarantined copy `$1` to the new space `$2`. The new space
/// needs these rows to recognize the host's own objects in the bucket if the writer markers are
/// lost.
const KEEP_WRITERS: &str =
    "UPDATE store_writers SET space = (SELECT space FROM spaces WHERE id = $2)
    WHERE space = $1";

pub(crate) const DELETE_COPIES: &str = "UPDATE spaces
    SET deleting_since = clock_timestamp(), is_deletion_confirmed = true
    WHERE quarantine_of = $1 AND deleting_since IS NULL";

pub(crate) const NEXT_COPY: &str = "SELECT space FROM spaces
    WHERE quarantine_of = $1 AND deleting_since IS NULL AND space > $2 ORDER BY space LIMIT 1";

/// Selects true if a quarantined copy of the space `$1` had more versions than the rebuilt space
/// has stored or stripped. The copy's number of versions is recorded twice: in `spaces.versions`,
/// and in the item counts of its collections. The statement uses the lower number, because damage
/// may have raised the other.
const HAS_FEWER_VERSIONS: &str = "SELECT true FROM spaces s INNER JOIN spaces q ON q.quarantine_of = s.id
    WHERE s.id = $1 AND q.deleting_since IS NULL
        AND least(q.versions, (SELECT coalesce(sum(items), 0) FROM collections WHERE space = q.space))
            > s.versions + (SELECT count(*) FROM removed_versions WHERE space = s.space)
    LIMIT 1";

/// Compares a page of the quarantined copy `$2` with the rebuilt space `$1`. For up to `$4`
/// versions with numbers above `$3`, selects the number, the size, and whether the rebuilt space
/// has the version. If the rebuilt space has only a stub, the version counts as present only if it
/// needs no body, or if the copy has no body either.
const COMPARE: &str = "SELECT q.no, q.stub_bytes + q.body_bytes, coalesce((
        SELECT q.body IS NULL OR v.body IS NOT NULL OR v.deleted OR NOT v.retain AND coalesce(
            (SELECT r.current <> v.no FROM records r WHERE r.space = v.space AND r.key = v.key), true)
        FROM versions v WHERE v.space = s.space AND same_id(v.id, q.id)
    ), false)
    FROM spaces s CROSS JOIN (
        SELECT no FROM versions /*sqlite INDEXED BY versions_by_item*/
        WHERE space = $2 AND no > $3 ORDER BY no LIMIT $4
    ) AS page INNER JOIN versions q ON q.space = $2 AND q.no = page.no
    WHERE s.id = $1 ORDER BY q.no";

macro_rules! select_versions {
    ($numbers:literal) => {
        concat!(
            "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes FROM versions v
            LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
            LEFT JOIN notes n ON n.space = v.space AND n.note = v.note WHERE ",
            $numbers,
            " ORDER BY v.no"
        )
    };
}

const VERSIONS: Sql = Sql::PerDatabase {
    postgres: select_versions!("v.space = $1 AND v.no = ANY ($2)"),
    sqlite: select_versions!("+v.space = $1 AND v.no IN (SELECT value FROM json_each($2))"),
};

const SEGMENT: &str = "SELECT g.writer, g.counter, g.name, g.bytes, g.versions
    FROM spaces q INNER JOIN segments g ON g.space = q.space AND g.writer = $2 AND g.counter = $3
    WHERE (q.id = $1 OR q.quarantine_of = $1) AND g.name = $4 LIMIT 1";

/// Rebuilding a space.
impl Store {
    /// Marks a space as damaged, which keeps it from being opened until it is quarantined. See
    /// [`rows::LoadSize::is_damaged`].
    #[operation("maintenance", Space)]
    pub async fn set_damaged(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let sql = "UPDATE spaces SET is_damaged = true WHERE space = $1";
        tx.execute(sql, &[&number]).await?;
        tx.commit().await
    }

    /// Schedules a full restore of a kept space. The space's current rows become a quarantined
    /// copy: they move to a made-up space id that is not hosted. They stay there until a scrub
    /// finds that the restored space has all of their versions.
    #[operation("maintenance", Space)]
    pub async fn quarantine(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        move_to_quarantine(&mut tx, space, number).await?;
        tx.commit().await
    }

    /// Replaces the rows of a space that was erased and then hosted again, if the database still
    /// has the rows from before the erasure. Such rows have a lower revision than the space's
    /// tombstone. This method quarantines those rows and schedules the space for restore. Deleting
    /// a quarantined copy deletes nothing in the bucket, so the space's newer objects there are
    /// safe. Returns true if the rows were from before the erasure, and false if nothing changed.
    #[operation("recovery", Space)]
    pub async fn restore_after_erasure(
        &self,
        lease: &Lease,
        space: &ContentId,
    ) -> StoreResult<bool> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let digest = tombstones::digest(space);
        let is_erased = tx.execute(RAISE_TO_TOMBSTONE, &[&number, &digest]).await? == 1;
        if is_erased {
            move_to_quarantine(&mut tx, space, number).await?;
            outbox::enqueue(&mut tx, &[*space], ChangeKind::Reset).await?;
        }
        tx.commit().await?;
        Ok(is_erased)
    }

    /// Returns the number of a space's quarantined copies that are not being deleted.
    #[operation("maintenance", Read)]
    pub async fn quarantined_copies(&self, space: &ContentId) -> StoreResult<u64> {
        let sql = "SELECT count(*) FROM spaces WHERE quarantine_of = $1 AND deleting_since IS NULL";
        self.read_one(sql, &[space]).await
    }

    /// Returns the stripped versions that the restore after [`Store::quarantine`] must skip. The
    /// result is empty if the space has no quarantined copy, as in a restore after a database
    /// rollback. Such a restore must not skip stripped versions, because a device may have sent
    /// them again after they were stripped.
    #[operation("recovery", Read)]
    pub async fn removed_before_rebuild(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        self.read_all(REMOVED_BEFORE_REBUILD, &[space]).await
    }

    /// Returns the next versions, in commit order, that a quarantined copy has and the rebuilt
    /// space lacks, and advances `cursor`. Damaged versions are left out, so an empty list does not
    /// mean that all versions have been read. Returns `None` once all quarantined copies have been
    /// read.
    #[operation("recovery", Read)]
    pub async fn next_quarantined(
        &self,
        space: &ContentId,
        cursor: &mut QuarantineCursor,
    ) -> StoreResult<Option<Vec<StoredVersion>>> {
        if cursor.pending.is_empty() && !self.compare_page(space, cursor).await? {
            return Ok(None);
        }
        let mut numbers = Vec::new();
        let mut bytes = 0;
        while numbers.len() < BATCH_VERSIONS
            && bytes < BATCH_BYTES
            && let Some((number, size)) = cursor.pending.pop_front()
        {
            numbers.push(number);
            bytes += size;
        }
        let rows: Vec<Row> = self.read_all(VERSIONS, &[&cursor.copy, &numbers]).await?;
        let versions = rows.iter().map(|row| decode_version(space, row, 0));
        Ok(Some(
            versions.filter(|version| !version.is_damaged()).collect(),
        ))
    }

    /// Compares the next page of quarantined versions with the space, and queues the missing ones
    /// in `cursor`. Returns false once all copies are compared.
    async fn compare_page(
        &self,
        space: &ContentId,
        cursor: &mut QuarantineCursor,
    ) -> StoreResult<bool> {
        if cursor.after.is_none() {
            let Some(copy) = self
                .read_optional(NEXT_COPY, &[space, &cursor.copy])
                .await?
            else {
                return Ok(false);
            };
            cursor.copy = copy;
        }
        let params: Params = &[
            space,
            &cursor.copy,
            &cursor.after.unwrap_or(0),
            &PAGE_VERSIONS,
        ];
        let page: Vec<Row> = self.read_all(COMPARE, params).await?;
        let last = page.last().filter(|_| page.len() == PAGE_VERSIONS);
        cursor.after = last.map(|row| row.get(0)).transpose()?;
        for row in &page {
            if !row.get::<bool>(2)? {
                cursor
                    .pending
                    .push_back((row.get(0)?, row.get(1).unwrap_or(0)));
            }
        }
        Ok(true)
    }

    /// Whether a rebuilt space has fewer versions than it had before the rebuild, according to the
    /// counters of its quarantined copies. Stripped versions do not count as missing.
    #[operation("maintenance", Read)]
    pub async fn has_fewer_versions_than_before(&self, space: &ContentId) -> StoreResult<bool> {
        Ok(self.read_optional(HAS_FEWER_VERSIONS, &[space]).await? == Some(true))
    }

    /// Returns a segment's row in the space or in one of its quarantined copies.
    #[operation("maintenance", Read)]
    pub async fn segment_row(
        &self,
        space: &ContentId,
        key: &SegmentKey,
    ) -> StoreResult<Option<SegmentRow>> {
        self.read_optional(SEGMENT, &[space, &key.writer, &key.counter, &key.name])
            .await
    }
}

pub(super) async fn move_to_quarantine(
    tx: &mut Transaction<'_>,
    space: &ContentId,
    number: i64,
) -> StoreResult<()> {
    let copy = quarantine_id(space, number);
    tx.execute(MOVE_TO_QUARANTINE, &[&number, &copy]).await?;
    tx.execute(RECREATE, &[&number, space]).await?;
    tx.execute(KEEP_REMOVED, &[&number, space]).await?;
    tx.execute(KEEP_WRITERS, &[&number, space]).await?;
    tx.execute(CLEAR_REFERENCES, &[&number]).await?;
    // Recompute whether the new row is hosted. It was created as hosted, but the space may have
    // lost its last reference just before this transaction.
    hosting_state::recompute_locked(tx, &[*space]).await
}

/// Returns the made-up space id for a quarantined copy of `space`, whose row has the number
/// `number`. The id belongs to the same shard as `space`, and is not the hash of any constitution.
fn quarantine_id(space: &ContentId, number: i64) -> ContentId {
    let input = [&space.digest()[..], &number.to_be_bytes(), b"quarantine"].concat();
    let mut digest = sha256(&input);
    digest[..SHARD_PREFIX_BYTES].copy_from_slice(&space.digest()[..SHARD_PREFIX_BYTES]);
    ContentId::from_digest(digest)
}
