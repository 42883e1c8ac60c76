//! Reading one space: at first touch, what a batch names, versions.

use std::collections::HashMap;

use engine::rows::{
    IngestMode, IngestPolicy, OpenedSpace, RecordRow, RowQuery, RowSet, StoredVersion, VersionMeta,
};
use minca_record::content_id::ContentId;
use minca_record::did::DidCache;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::message::is_system;
use sqlx::Row;
use sqlx::postgres::PgRow;

use super::collection_name::unescape;
use super::error::store_error;
use super::pool::Pool;
use crate::codec::{self, count, id, optional_id, to_limit};
use crate::failure::corrupt;
use crate::{StoreError, holding};

/// What a row of [`open`] is.
const CONSTITUTION: i32 = 0;
const COLLECTION: i32 = 1;
/// A file is to be fetched, or may be once a version was judged again.
const WANTS_FILES: i32 = 3;
const VERSION: i32 = 2;
const WAITING: i32 = 4;

/// One statement, so that all of it is of one moment.
const OPEN: &str = "WITH here AS (
        SELECT space, to_restore, is_carry_space, takes, bytes
        FROM spaces WHERE id = $1 AND carried
    )
    SELECT 0, NULL::bytea, NULL::text, NULL::text, t.bytes, NULL::bytea, NULL::bytea,
           here.to_restore, here.is_carry_space, here.takes, here.bytes
    FROM here JOIN constitutions t USING (space)
    UNION ALL
    SELECT 1, NULL, c.name, NULL, c.sum, c.shallow, NULL, c.items, NULL, NULL, NULL
    FROM here JOIN collections c USING (space)
    UNION ALL
    SELECT 2, v.id, c.name, v.key, v.envelope, n.bytes, v.body, NULL, NULL, NULL, NULL
    FROM here CROSS JOIN unnest($2::text[]) AS asked (name)
    JOIN collections c ON c.space = here.space AND sha256(c.name::bytea) = sha256(asked.name::bytea)
    JOIN versions v ON v.space = c.space AND v.collection = c.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    UNION ALL
    SELECT 4, w.id, NULL, NULL, w.metadata, NULL, NULL, NULL, NULL, NULL, NULL
    FROM here JOIN waiting w ON w.space = here.space
    UNION ALL
    SELECT 3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM here CROSS JOIN LATERAL (
        SELECT FROM files f WHERE f.space = here.space AND f.stage = 0 ORDER BY f.since LIMIT 1
    ) wanted
    UNION ALL
    SELECT 3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM here CROSS JOIN LATERAL (
        SELECT FROM withheld w WHERE w.space = here.space ORDER BY w.version LIMIT 1
    ) withheld";

pub(super) async fn open(
    pool: &Pool,
    space: &ContentId,
) -> Result<Option<OpenedSpace>, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query(OPEN)
        .bind(space.digest().as_slice())
        .bind(ACCESS_COLLECTIONS.as_slice())
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();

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
                sums.push((unescape(row.try_get(2).map_err(store_error)?), both));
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
        *bytes = bytes_taken(pool, space).await?;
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
const BYTES_TAKEN: &str = "SELECT CASE WHEN s.takes = 1 AND EXISTS (
        SELECT FROM collections c WHERE c.space = s.space AND NOT starts_with(c.name, 'sys.')
    ) THEN (
        SELECT coalesce(sum(octet_length(v.envelope) + coalesce(octet_length(n.bytes), 0)
            + coalesce(octet_length(v.body), 0)), 0)::bigint
        FROM collections c
        JOIN versions v ON v.space = c.space AND v.collection = c.collection
        LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
        WHERE c.space = s.space AND starts_with(c.name, 'sys.')
    ) ELSE s.bytes END
    FROM spaces s WHERE s.id = $1 AND s.carried";

pub(super) async fn bytes_taken(pool: &Pool, space: &ContentId) -> Result<u64, StoreError> {
    let mut connection = pool.get().await?;
    let bytes: Option<i64> = sqlx::query_scalar(BYTES_TAKEN)
        .bind(space.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    count(bytes.unwrap_or_default())
}

// What is asked for is joined to its space first, as a list of its own (MATERIALIZED): what
// is joined to that list finds its rows by their whole key. Left to itself, Postgres picks an
// index that holds the id somewhere, and reads all of it, in a plan made for empty tables.

/// Versions have a collection; rows without one are heads: the current version's id,
/// the record's key, and the first version's id where a genesis would be.
const READ: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, asked.id FROM spaces s CROSS JOIN unnest($2::bytea[]) AS asked (id)
        WHERE s.id = $1
    ),
    keys AS MATERIALIZED (
        SELECT s.space, asked.key FROM spaces s CROSS JOIN unnest($3::text[]) AS asked (key)
        WHERE s.id = $1
    ),
    heads AS (
        SELECT r.space, r.key, r.current, r.first FROM keys JOIN records r USING (space, key)
    ),
    named AS (
        SELECT v.space, v.no FROM ids JOIN versions v USING (space, id)
        UNION
        SELECT space, current FROM heads
    )
    SELECT v.id, c.name, v.key, v.seq, v.genesis, a.did, v.retain, v.deleted,
           v.deleted OR v.body IS NOT NULL
    FROM named JOIN versions v ON v.space = named.space AND v.no = named.no
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    JOIN accounts a ON a.space = v.space AND a.account = v.account
    UNION ALL
    SELECT current.id, NULL, heads.key, NULL, first.id, NULL, NULL, NULL, NULL
    FROM heads JOIN versions current ON current.space = heads.space AND current.no = heads.current
    LEFT JOIN versions first ON first.space = heads.space AND first.no = heads.first";

pub(super) async fn read(
    pool: &Pool,
    space: &ContentId,
    wanted: &RowQuery,
) -> Result<RowSet, StoreError> {
    let mut found = RowSet::default();
    if !wanted.versions.is_empty() || !wanted.records.is_empty() {
        let mut connection = pool.get().await?;
        let rows = sqlx::query(READ)
            .bind(space.digest().as_slice())
            .bind(digests(&wanted.versions))
            .bind(wanted.records.as_slice())
            .fetch_all(&mut *connection)
            .await
            .map_err(store_error)?;
        connection.done();
        take_found(&rows, &mut found)?;
    }
    if !wanted.bodies.is_empty() {
        found.bodies = blobs(pool, BODIES, space, &wanted.bodies).await?;
    }
    if !wanted.waiting.is_empty() {
        found.waiting = blobs(pool, WAITING_VERSIONS, space, &wanted.waiting).await?;
    }
    Ok(found)
}

fn take_found(rows: &[PgRow], found: &mut RowSet) -> Result<(), StoreError> {
    let mut dids = DidCache::default();
    for row in rows {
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
            collection: unescape(collection),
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
    Ok(())
}

/// What is asked for is kept whole, so that a body once there stays: it need not be
/// of the same moment as the rows.
const BODIES: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, asked.id FROM spaces s CROSS JOIN unnest($2::bytea[]) AS asked (id)
        WHERE s.id = $1
    )
    SELECT v.id, v.body FROM ids JOIN versions v USING (space, id) WHERE v.body IS NOT NULL";

const WAITING_VERSIONS: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, asked.id FROM spaces s CROSS JOIN unnest($2::bytea[]) AS asked (id)
        WHERE s.id = $1
    )
    SELECT w.id, w.version FROM ids JOIN waiting w USING (space, id) WHERE w.version IS NOT NULL";

/// Runs a query that selects an id and bytes for some ids of a space.
async fn blobs(
    pool: &Pool,
    query: &'static str,
    space: &ContentId,
    wanted: &[ContentId],
) -> Result<HashMap<ContentId, Vec<u8>>, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query(query)
        .bind(space.digest().as_slice())
        .bind(digests(wanted))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    let rows = rows.iter().map(|row| {
        let id = id(row.try_get(0).map_err(store_error)?)?;
        Ok((id, row.try_get(1).map_err(store_error)?))
    });
    rows.collect()
}

/// The versions of a list that fit, in its order, and always the first: measured before
/// any of their pieces is read, since Postgres sends what it was asked for to the end.
const VERSIONS: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, asked.id, asked.place
        FROM spaces s CROSS JOIN unnest($2::bytea[]) WITH ORDINALITY AS asked (id, place)
        WHERE s.id = $1
    )
    SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body
    FROM (
        SELECT v.space, v.no, ids.place, row_number() OVER list AS nth,
               sum(octet_length(v.envelope) + coalesce(octet_length(n.bytes), 0)
                   + coalesce(octet_length(v.body), 0)) OVER list AS bytes
        FROM ids JOIN versions v USING (space, id)
        LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
        WINDOW list AS (ORDER BY ids.place ROWS UNBOUNDED PRECEDING)
    ) fits
    JOIN versions v ON v.space = fits.space AND v.no = fits.no
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE fits.bytes <= $3 OR fits.nth = 1
    ORDER BY fits.place";

pub(super) async fn versions(
    pool: &Pool,
    space: &ContentId,
    ids: &[ContentId],
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query(VERSIONS)
        .bind(space.digest().as_slice())
        .bind(digests(ids))
        .bind(to_limit(max_bytes))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    rows.iter().map(|row| stored_version(row, 0)).collect()
}

/// Ids as Postgres takes them.
pub(super) fn digests(ids: &[ContentId]) -> Vec<&[u8]> {
    ids.iter().map(|id| id.digest().as_slice()).collect()
}

/// Reads id, collection, key, envelope, note and body from column `from` on.
pub(super) fn stored_version(row: &PgRow, from: usize) -> Result<StoredVersion, StoreError> {
    Ok(StoredVersion {
        id: id(row.try_get(from).map_err(store_error)?)?,
        collection: unescape(row.try_get(from + 1).map_err(store_error)?),
        key: row.try_get(from + 2).map_err(store_error)?,
        envelope: row.try_get(from + 3).map_err(store_error)?,
        proof: row.try_get(from + 4).map_err(store_error)?,
        body: row.try_get(from + 5).map_err(store_error)?,
    })
}
