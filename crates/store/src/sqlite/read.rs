//! Reading one space: at first touch, what a batch names, versions.

use std::collections::HashMap;

use engine::rows::{
    IngestMode, IngestPolicy, OpenedSpace, RecordRow, RowQuery, RowSet, StoredVersion, VersionMeta,
};
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::did::DidCache;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::message::is_system;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row, SqlitePool};

use super::arrays::{ids_json, texts_json};
use super::error::store_error;
use super::open::ROWS_READ_AHEAD;
use crate::codec::{self, count, id, optional_id};
use crate::failure::corrupt;
use crate::{StoreError, holding};

/// What a row of [`open`] is.
const CONSTITUTION: i64 = 0;
const COLLECTION: i64 = 1;
/// A file is to be fetched, or may be once a version was judged again.
const WANTS_FILES: i64 = 3;
const VERSION: i64 = 2;
const WAITING: i64 = 4;

/// One statement, so that all of it is of one moment.
pub(super) const OPEN: &str =
    "WITH here (space, constitution, to_restore, is_carry_space, takes, bytes) AS (
        SELECT space, constitution, to_restore, is_carry_space, takes, bytes
        FROM spaces WHERE id = ?1 AND carried = 1
    )
    SELECT 0, NULL, NULL, NULL, here.constitution, NULL, NULL, here.to_restore,
        here.is_carry_space, here.takes, here.bytes
    FROM here
    UNION ALL
    SELECT 1, NULL, c.name, NULL, c.sum, c.shallow, NULL, c.items, NULL, NULL, NULL
    FROM here CROSS JOIN collections c ON c.space = here.space
    UNION ALL
    SELECT 2, v.id, c.name, v.key, v.envelope, n.bytes, v.body, NULL, NULL, NULL, NULL
    FROM here
    CROSS JOIN json_each(?2) AS access
    CROSS JOIN collections c ON c.space = here.space AND c.name = access.value
    CROSS JOIN versions v INDEXED BY versions_by_item
        ON v.space = c.space AND v.collection = c.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    UNION ALL
    SELECT 4, w.id, NULL, NULL, w.metadata, NULL, NULL, NULL, NULL, NULL, NULL
    FROM here CROSS JOIN waiting w ON w.space = here.space
    UNION ALL
    SELECT 3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM here WHERE EXISTS (
        SELECT 1 FROM files f INDEXED BY files_to_fetch WHERE f.space = here.space AND f.stage = 0
    ) OR EXISTS (SELECT 1 FROM withheld w WHERE w.space = here.space)";

pub(super) async fn open(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Option<OpenedSpace>, StoreError> {
    let rows = sqlx::query(OPEN)
        .bind(space.digest().as_slice())
        .bind(texts_json(ACCESS_COLLECTIONS))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;

    let mut constitution = None;
    let mut is_lost = false;
    let mut terms = IngestPolicy::default();
    let mut wants_files = false;
    let mut sums = Vec::new();
    let mut access = Vec::new();
    let mut waiting = Vec::new();
    let mut dids = DidCache::default();
    for row in &rows {
        match row.try_get(0).map_err(store_error)? {
            CONSTITUTION => {
                constitution = Some(row.try_get(4).map_err(store_error)?);
                is_lost = row
                    .try_get::<Option<i64>, _>(7)
                    .map_err(store_error)?
                    .is_some();
                terms = holding::terms(
                    row.try_get(8).map_err(store_error)?,
                    row.try_get(9).map_err(store_error)?,
                    count(row.try_get(10).map_err(store_error)?)?,
                );
            }
            COLLECTION => {
                let items = row.try_get(7).map_err(store_error)?;
                let value: &[u8] = row.try_get(4).map_err(store_error)?;
                let both = codec::sums(items, value, row.try_get(5).map_err(store_error)?)?;
                sums.push((row.try_get(2).map_err(store_error)?, both));
            }
            WANTS_FILES => wants_files = true,
            WAITING => waiting.push(crate::waiting::decode(
                row.try_get(1).map_err(store_error)?,
                row.try_get(4).map_err(store_error)?,
                &mut dids,
            )?),
            VERSION => access.push(stored_version(row, 1)?),
            _ => return Err(corrupt("a query returned an unknown row kind")),
        }
    }
    if let IngestMode::SystemOnly {
        used_bytes: bytes, ..
    } = &mut terms.mode
        && sums.iter().any(|(name, _): &(String, _)| !is_system(name))
    {
        *bytes = bytes_taken(readers, space).await?;
    }
    Ok(constitution.map(|constitution| OpenedSpace {
        constitution,
        needs_restore: is_lost,
        has_pending_files: wants_files,
        sums,
        access,
        waiting,
        policy: terms,
    }))
}

/// Only where there is anything else are the versions of `sys.*` looked at.
pub(super) const BYTES_TAKEN: &str = "SELECT CASE WHEN s.takes = 1 AND EXISTS (
        SELECT 1 FROM collections c WHERE c.space = s.space AND c.name NOT GLOB 'sys.*'
    ) THEN (
        SELECT coalesce(sum(
            length(v.envelope) + coalesce(length(n.bytes), 0) + coalesce(length(v.body), 0)
        ), 0)
        FROM collections c
        CROSS JOIN versions v INDEXED BY versions_by_item
            ON v.space = c.space AND v.collection = c.collection
        LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
        WHERE c.space = s.space AND c.name GLOB 'sys.*'
    ) ELSE s.bytes END
    FROM spaces s WHERE s.id = ?1 AND s.carried = 1";

pub(super) async fn bytes_taken(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<u64, StoreError> {
    let bytes: Option<i64> = sqlx::query_scalar(BYTES_TAKEN)
        .bind(space.digest().as_slice())
        .fetch_optional(readers)
        .await
        .map_err(store_error)?;
    count(bytes.unwrap_or_default())
}

/// Versions have a collection; rows without one are heads: the current version's id,
/// the record's key, and the first version's id where a genesis would be.
pub(super) const READ: &str = "WITH here (space) AS (SELECT space FROM spaces WHERE id = ?1),
    heads (space, key, current, first) AS (
        SELECT r.space, r.key, r.current, r.first
        FROM here CROSS JOIN json_each(?3) AS asked
        CROSS JOIN records r ON r.space = here.space AND r.key = asked.value
    ),
    named (no) AS (
        SELECT v.no
        FROM here CROSS JOIN json_each(?2) AS asked
        CROSS JOIN versions v ON v.space = here.space AND v.id = unhex(asked.value)
        UNION
        SELECT current FROM heads
    )
    SELECT v.id, c.name, v.key, v.seq, v.genesis, a.did, v.retain, v.deleted,
           v.deleted OR v.body IS NOT NULL
    FROM named CROSS JOIN versions v ON v.no = named.no
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    CROSS JOIN accounts a ON a.space = v.space AND a.account = v.account
    UNION ALL
    SELECT current.id, NULL, heads.key, NULL, first.id, NULL, NULL, NULL, NULL
    FROM heads CROSS JOIN versions current ON current.no = heads.current
    LEFT JOIN versions first ON first.no = heads.first";

pub(super) async fn read(
    readers: &SqlitePool,
    space: &ContentId,
    wanted: &RowQuery,
) -> Result<RowSet, StoreError> {
    if wanted.is_empty() {
        return Ok(RowSet::default());
    }
    let rows = sqlx::query(READ)
        .bind(space.digest().as_slice())
        .bind(ids_json(&wanted.versions))
        .bind(texts_json(&wanted.records))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;

    let mut found = RowSet::default();
    let mut dids = DidCache::default();
    for row in &rows {
        let id = id(row.try_get(0).map_err(store_error)?)?;
        let key: String = row.try_get(2).map_err(store_error)?;
        let named = optional_id(row.try_get(4).map_err(store_error)?)?;
        let Some(collection) = row.try_get(1).map_err(store_error)? else {
            let head = RecordRow {
                key: key.clone(),
                current: id,
                first: named,
            };
            found.records.insert(key, head);
            continue;
        };
        let held = VersionMeta {
            id,
            collection,
            key,
            seq: count(row.try_get(3).map_err(store_error)?)?,
            genesis: named,
            root: dids
                .parse(row.try_get(5).map_err(store_error)?)
                .map_err(|_| corrupt("a DID is malformed"))?,
            retain: row.try_get(6).map_err(store_error)?,
            deleted: row.try_get(7).map_err(store_error)?,
            whole: row.try_get(8).map_err(store_error)?,
        };
        found.versions.insert(id, held);
    }
    if !wanted.bodies.is_empty() {
        found.bodies = blobs(readers, BODIES, space, &wanted.bodies).await?;
    }
    if !wanted.waiting.is_empty() {
        found.waiting = blobs(readers, WAITING_VERSIONS, space, &wanted.waiting).await?;
    }
    Ok(found)
}

/// What is asked for is kept whole, so that a body once there stays: it need not be
/// of the same moment as the rows.
pub(super) const BODIES: &str = "SELECT v.id, v.body
    FROM spaces s CROSS JOIN json_each(?2) AS asked
    CROSS JOIN versions v ON v.space = s.space AND v.id = unhex(asked.value)
    WHERE s.id = ?1 AND v.body IS NOT NULL";

pub(super) const WAITING_VERSIONS: &str = "SELECT w.id, w.version
    FROM spaces s CROSS JOIN json_each(?2) AS asked
    CROSS JOIN waiting w ON w.space = s.space AND w.id = unhex(asked.value)
    WHERE s.id = ?1 AND w.version IS NOT NULL";

/// Runs a query that selects an id and bytes for some ids of a space.
async fn blobs(
    readers: &SqlitePool,
    query: &'static str,
    space: &ContentId,
    wanted: &[ContentId],
) -> Result<HashMap<ContentId, Vec<u8>>, StoreError> {
    let rows = sqlx::query(query)
        .bind(space.digest().as_slice())
        .bind(ids_json(wanted))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let rows = rows.iter().map(|row| {
        let id = id(row.try_get(0).map_err(store_error)?)?;
        Ok((id, row.try_get(1).map_err(store_error)?))
    });
    rows.collect()
}

/// json_each gives its rows in order of rowid, so nothing is sorted and no more is
/// read than fits.
pub(super) const VERSIONS: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body
    FROM json_each(?2) AS asked
    CROSS JOIN spaces s ON s.id = ?1
    CROSS JOIN versions v ON v.space = s.space AND v.id = unhex(asked.value)
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    ORDER BY asked.rowid";

pub(super) async fn versions(
    readers: &SqlitePool,
    space: &ContentId,
    ids: &[ContentId],
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreError> {
    let mut taken = Taken::of_at_most(max_bytes);
    let mut reader = readers.acquire().await.map_err(store_error)?;
    // As many as are read ahead, with the end of the statement, which counts as one: a reader that
    // has to wait for each row to be taken is woken for each, and that costs more than the row.
    for ids in ids.chunks(ROWS_READ_AHEAD - 1) {
        let rows = sqlx::query(VERSIONS)
            .bind(space.digest().as_slice())
            .bind(ids_json(ids))
            .fetch(&mut *reader);
        if !taken.take(rows).await? {
            break;
        }
    }
    Ok(taken.versions)
}

/// Versions that are read until one more would take their pieces over a number of bytes, but
/// always the first.
pub(super) struct Taken {
    pub(super) versions: Vec<StoredVersion>,
    bytes: usize,
    max_bytes: usize,
}

impl Taken {
    pub(super) fn of_at_most(max_bytes: usize) -> Taken {
        Taken {
            versions: Vec::new(),
            bytes: 0,
            max_bytes,
        }
    }

    /// Takes rows up to the end, or until one doesn't fit: false then.
    pub(super) async fn take(
        &mut self,
        mut rows: impl TryStreamExt<Ok = SqliteRow, Error = sqlx::Error> + Unpin,
    ) -> Result<bool, StoreError> {
        while let Some(row) = rows.try_next().await.map_err(store_error)? {
            let version = stored_version(&row, 0)?;
            self.bytes += version.stored_bytes();
            if self.bytes > self.max_bytes && !self.versions.is_empty() {
                return Ok(false);
            }
            self.versions.push(version);
        }
        Ok(true)
    }
}

/// Reads id, collection, key, envelope, note and body from column `from` on.
pub(super) fn stored_version(row: &SqliteRow, from: usize) -> Result<StoredVersion, StoreError> {
    Ok(StoredVersion {
        id: id(row.try_get(from).map_err(store_error)?)?,
        collection: row.try_get(from + 1).map_err(store_error)?,
        key: row.try_get(from + 2).map_err(store_error)?,
        envelope: row.try_get(from + 3).map_err(store_error)?,
        proof: row.try_get(from + 4).map_err(store_error)?,
        body: row.try_get(from + 5).map_err(store_error)?,
    })
}
