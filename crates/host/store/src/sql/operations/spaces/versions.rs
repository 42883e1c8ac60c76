//! Opening a space and looking up its versions. Bulk reads are implemented by each
//! backend.

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use minca_record::did::DidCache;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use rows::{Extent, LoadSize, OpenedSpace, RecordRow, RowQuery, RowSet, StoredVersion};
use store_macros::operation;

use crate::codec;
use crate::error::{BatchError, StoreFuture, StoreResult, corrupt};
use crate::model::{Bounded, CarrySpaceState, Lease, SMALL_CONSTITUTION_BYTES, Shard, SpaceBatch};
use crate::packing::pack_key;
use crate::permit::DeletionPermit;
use crate::sql::Store;
use crate::sql::backend::LockPolicy;
use crate::sql::commit::{self, waiting};
use crate::sql::dialect::Sql;
use crate::sql::list::{List, ListStatement};
use crate::sql::operations::hosting::hosting_state;
use crate::sql::param::Params;
use crate::sql::row::{Row, in_request_order};
use crate::sql::states::{file_is, ingest_mode_is};
use crate::version_codec::{decode_body, decode_meta, decode_version, id_of_damaged};

// The values of the first column of the `OPEN` statement, which says what kind of data a row has.
const SPACE: i64 = 0;
const COLLECTION: i64 = 1;
const ACCESS_VERSION: i64 = 2;
/// The kind of a result row of `OPEN` that carries no data. Such a row shows that the space may
/// have files to fetch: either a file is not stored yet, or the host has put off fetching the files
/// of a version that does not stand.
const PENDING_FILE: i64 = 3;
const WAITING_VERSION: i64 = 4;
const OUTSIDER_BYTES: i64 = 5;

/// The positions of the columns of `OPEN`. The kinds of row share columns, so a position has one
/// name for each kind that uses it.
mod open_column {
    // Every row.
    pub(super) const KIND: usize = 0;
    pub(super) const SPACE_ID: usize = 11;

    // A `SPACE` row.
    pub(super) const READ_KEY: usize = 2;
    pub(super) const CONSTITUTION: usize = 4;
    pub(super) const RESTORE_PRIORITY: usize = 7;
    pub(super) const IS_CARRY_SPACE: usize = 8;
    pub(super) const INGEST_MODE: usize = 9;
    pub(super) const IS_HOSTED: usize = 10;

    // A `COLLECTION` row.
    pub(super) const COLLECTION_NAME: usize = 2;
    pub(super) const SUM: usize = 4;
    pub(super) const SHALLOW_SUM: usize = 5;
    pub(super) const ITEMS: usize = 7;

    // An `ACCESS_VERSION` row. This is the first of the columns that `decode_version` reads.
    pub(super) const VERSION: usize = 1;

    // A `WAITING_VERSION` row.
    pub(super) const WAITING_ID: usize = 1;
    pub(super) const WAITING_METADATA: usize = 4;

    // An `OUTSIDER_BYTES` row.
    pub(super) const OUTSIDER_BYTES: usize = 7;
}

/// Selects everything that the engine needs to open the spaces `$1`. `$2` lists the names of the
/// collections that hold access changes. The first column is the row's kind, and the last column is
/// the space's id. This is a single statement, so that all rows come from one database snapshot.
///
/// `OFFSET 0` makes Postgres run a subquery once for each space. A plan that was made while a table
/// was small could otherwise read the whole table for every list.
pub(crate) const OPEN: Sql = Sql::PerDatabase {
    postgres: concat!(
        "SELECT part.*, target.id FROM spaces target CROSS JOIN LATERAL (
            SELECT 0, NULL::bytea, target.read_key, NULL::bytea, constitution, NULL::bytea, NULL::bytea,
                target.restore_priority, target.is_carry_space, target.ingest_mode, target.is_hosted
            FROM constitutions WHERE space = target.space
            UNION ALL
            SELECT 5, NULL, NULL, NULL, NULL, NULL, NULL, target.outsider_bytes, NULL, NULL, NULL
            WHERE target.outsider_bytes > 0
            UNION ALL
            SELECT 1, NULL, c.name, NULL, c.sum, c.shallow, NULL, c.items, NULL, NULL, NULL
            FROM collections c WHERE c.space = target.space
            UNION ALL
            SELECT 2, v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes, NULL, NULL, NULL
            FROM unnest($2::text[]) AS requested (name)
            JOIN collections c
                ON c.space = target.space AND sha256(c.name::bytea) = sha256(requested.name::bytea)
            CROSS JOIN LATERAL (
                SELECT * FROM versions WHERE space = c.space AND collection = c.collection OFFSET 0
            ) v
            LEFT JOIN LATERAL (
                SELECT bytes FROM notes WHERE space = v.space AND note = v.note OFFSET 0
            ) n ON true
            UNION ALL
            SELECT 4, w.id, NULL, NULL, w.metadata, NULL, NULL, NULL, NULL, NULL, NULL
            FROM waiting w WHERE w.space = target.space
            UNION ALL
            SELECT 3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
            FROM (
                SELECT FROM files f WHERE f.space = target.space AND ",
        file_is!(f, ToFetch),
        " ORDER BY f.since LIMIT 1
            ) pending
            UNION ALL
            SELECT 3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
            FROM (
                SELECT FROM withheld_versions w WHERE w.space = target.space ORDER BY w.version LIMIT 1
            ) withheld
            OFFSET 0
        ) part WHERE target.id = ANY ($1) AND target.may_open"
    ),
    sqlite: concat!(
        "WITH target AS (
            SELECT id, space, read_key, constitution, restore_priority, is_carry_space, ingest_mode,
                is_hosted, outsider_bytes
            FROM spaces WHERE id IN (SELECT unhex(value) FROM json_each($1)) AND may_open
        )
        SELECT 0, NULL, read_key, NULL, constitution, NULL, NULL,
            restore_priority, is_carry_space, ingest_mode, is_hosted, target.id
        FROM target
        UNION ALL
        SELECT 5, NULL, NULL, NULL, NULL, NULL, NULL, outsider_bytes, NULL, NULL, NULL, target.id
        FROM target WHERE outsider_bytes > 0
        UNION ALL
        SELECT 1, NULL, c.name, NULL, c.sum, c.shallow, NULL, c.items, NULL, NULL, NULL, target.id
        FROM target CROSS JOIN collections c ON c.space = target.space
        UNION ALL
        SELECT 2, v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes, NULL, NULL, NULL, target.id
        FROM target CROSS JOIN json_each($2) AS requested
        CROSS JOIN collections c ON c.space = target.space AND c.name = requested.value
        CROSS JOIN versions v INDEXED BY versions_by_item
            ON v.space = c.space AND v.collection = c.collection
        LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
        UNION ALL
        SELECT 4, w.id, NULL, NULL, w.metadata, NULL, NULL, NULL, NULL, NULL, NULL, target.id
        FROM target CROSS JOIN waiting w ON w.space = target.space
        UNION ALL
        SELECT 3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, target.id
        FROM target WHERE EXISTS (
            SELECT 1 FROM files f INDEXED BY files_to_fetch WHERE f.space = target.space AND ",
        file_is!(f, ToFetch),
        ") OR EXISTS (SELECT 1 FROM withheld_versions w WHERE w.space = target.space)"
    ),
};

/// Selects `$columns` from the versions `v` that are access changes of the space with the id
/// `$space`, which is `$1` by default. `$2` lists the names of the collections that hold access
/// changes. Postgres compares the hashes of the names, because its index is on the hash. SQLite
/// compares the names themselves.
macro_rules! select_access {
    ($columns:literal) => {
        select_access!($columns, "$1")
    };
    ($columns:literal, $space:literal) => {
        concat!(
            "SELECT ",
            $columns,
            " FROM spaces s CROSS JOIN unnest($2::text[]) AS requested (name)
            INNER JOIN collections c ON c.space = s.space
                AND /*postgres*/ sha256(c.name::bytea) = sha256(requested.name::bytea) /*sqlite c.name = requested.name*/
            INNER JOIN versions v /*sqlite INDEXED BY versions_by_item*/
                ON v.space = c.space AND v.collection = c.collection
            WHERE s.id = ",
            $space
        )
    };
}

pub(crate) const ACCESS_IDS: &str = select_access!("v.id");

const ACCESS_BYTES: &str =
    select_access!("CAST(coalesce(sum(v.stub_bytes + v.body_bytes), 0) AS bigint)");

/// An SQL condition that is true if the space `target` has lost rows. The condition compares the
/// space's version counter with the counts in `collections` and `runs`. It also checks two samples,
/// the newest version and one file reference, for the rows that they refer to. These checks detect
/// a table that was left out when a database dump was loaded, without reading all versions.
macro_rules! lacks_sampled_rows {
    () => {
        "(target.versions <> (SELECT coalesce(sum(items), 0) FROM collections WHERE space = target.space)
        OR target.versions <> (SELECT coalesce(sum(items), 0) FROM runs summed WHERE space = target.space)
        OR target.versions > 0 AND NOT coalesce((
            SELECT (SELECT true FROM accounts WHERE space = newest.space AND account = newest.account)
                AND (SELECT true FROM records WHERE space = newest.space AND key = newest.key)
                AND (newest.note IS NULL
                    OR (SELECT true FROM notes WHERE space = newest.space AND note = newest.note))
            FROM versions newest WHERE newest.space = target.space ORDER BY newest.no DESC LIMIT 1
        ), false) OR target.file_refs > 0 AND NOT coalesce((
            SELECT (SELECT true FROM files WHERE space = sample.space AND id = sample.id AND size = sample.size)
            FROM file_refs sample WHERE sample.space = target.space ORDER BY sample.version LIMIT 1
        ), false))"
    };
}
pub(in crate::sql) use lacks_sampled_rows;

/// The columns of a [`LoadSize`] of the space `target`, apart from the size of the access history.
macro_rules! other_size_columns {
    () => {
        concat!(
            "(SELECT count(*) FROM collections WHERE space = target.space) AS collection_count,
            (SELECT coalesce(sum(octet_length(name)), 0) FROM collections WHERE space = target.space)
                AS collection_bytes,
            (SELECT count(*) FROM waiting WHERE space = target.space) AS waiting_count,
            (SELECT coalesce(sum(octet_length(metadata)), 0) FROM waiting WHERE space = target.space)
                AS waiting_bytes,
            (SELECT lacks_metadata FROM deferred_spaces WHERE id = target.id) IS TRUE AS is_deferred,
            target.is_damaged OR ",
            lacks_sampled_rows!(),
            " AS is_damaged"
        )
    };
}

/// Selects the fields of a [`LoadSize`] for the space `$1`, without reading any version's body.
pub(crate) const LOAD_SIZE: &str = concat!(
    "SELECT access.count AS access_count, access.bytes AS access_bytes, ",
    other_size_columns!(),
    " FROM spaces target CROSS JOIN (",
    select_access!("count(*) AS count, coalesce(sum(v.stub_bytes + v.body_bytes), 0) AS bytes"),
    ") AS access WHERE target.id = $1 AND target.may_open"
);

/// [`Store::small_load_sizes`] measures a space only if it has fewer than this many access changes,
/// runs and waiting versions. Every collection has a run, so the limit also applies to collections.
const MAX_MEASURED_ROWS: usize = 256;

/// Like [`LOAD_SIZE`] for the spaces `$1`, with the space's id as the last column. The other
/// columns are NULL if the space has at least `$3` access changes, runs or waiting versions, or a
/// constitution of more than `$4` bytes. The counts stop at `$3`, so a large space costs no more
/// than a small one. SQLite also limits the versions, because it reads all of their index entries
/// to find the newest one.
pub(crate) const SMALL_LOAD_SIZES: &str = concat!(
    "WITH target AS MATERIALIZED (
        SELECT head.id, head.space, head.versions, head.file_refs, head.is_damaged,
            (SELECT count(*) FROM (",
    select_access!("1", "head.id"),
    " LIMIT $3) AS counted) AS access_count,
            (SELECT count(*) FROM (SELECT 1 FROM runs WHERE space = head.space LIMIT $3) AS counted) < $3
            AND (SELECT count(*) FROM (SELECT 1 FROM waiting WHERE space = head.space LIMIT $3) AS counted) < $3
            /*sqlite AND head.versions < 16 * $3 */
            AND /*postgres*/ coalesce((
                SELECT octet_length(constitution) FROM constitutions WHERE space = head.space
            ), 0) /*sqlite octet_length(head.constitution)*/ <= $4 AS is_rest_small
        FROM spaces head WHERE head.id = ANY ($1) AND head.may_open
    )
    SELECT target.access_count, (",
    select_access!("coalesce(sum(v.stub_bytes + v.body_bytes), 0)", "target.id"),
    ") AS access_bytes, ",
    other_size_columns!(),
    ", target.id FROM target WHERE access_count < $3 AND is_rest_small
    UNION ALL
    SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, target.id
    FROM target WHERE NOT (access_count < $3 AND is_rest_small)"
);

/// Selects the result of [`Store::bytes_used`]. The `sys.*` versions are summed only for a space
/// that is hosted just as a carry space and still has other collections. Otherwise the space's
/// counter is used.
pub(crate) const BYTES_USED: &str = concat!(
    "SELECT CASE WHEN ",
    ingest_mode_is!(s, SystemOnly),
    " AND EXISTS (
        SELECT 1 FROM collections c WHERE c.space = s.space
            AND /*postgres*/ NOT starts_with(c.name, 'sys.') /*sqlite c.name NOT GLOB 'sys.*'*/
    ) THEN (
        SELECT CAST(coalesce(sum(v.stub_bytes + v.body_bytes), 0) AS bigint)
        FROM collections c
        INNER JOIN versions v /*sqlite INDEXED BY versions_by_item*/
            ON v.space = c.space AND v.collection = c.collection
        WHERE c.space = s.space
            AND /*postgres*/ starts_with(c.name, 'sys.') /*sqlite c.name GLOB 'sys.*'*/
    ) ELSE s.bytes END + s.waiting_bytes
    FROM spaces s WHERE s.id = $1 AND s.is_hosted"
);

/// Selects the id and the [`CarrySpaceState`] of each of the spaces `$1`. The size is NULL unless
/// the space has fewer than `$2` collections, all of them in `sys.*`. [`BYTES_USED`] then uses the
/// same counters.
pub(crate) const CARRY_SPACE_STATES: &str = "SELECT s.id,
        CASE WHEN s.is_hosted AND (
            SELECT count(*) < $2 AND count(*) = count(CASE WHEN substr(name, 1, 4) = 'sys.' THEN 1 END)
            FROM (SELECT name FROM collections WHERE space = s.space LIMIT $2) AS counted
        ) THEN s.bytes + s.waiting_bytes END,
        coalesce((SELECT true FROM changed_passes WHERE carry_space = s.id ORDER BY key LIMIT 1), false)
    FROM spaces s WHERE s.id = ANY ($1)";

// The statements below materialize the requested keys together with their space, so that Postgres
// looks up each row by its whole key. Without that, a query plan that Postgres made while the
// tables were empty could scan any index that contains the id column.

/// Begins a statement with the table `found`, which has the requested versions and records that exist.
macro_rules! with_found {
    ($rest:literal) => {
        concat!(
            "WITH keys AS MATERIALIZED (
                SELECT requested.position, s.space, requested.id, requested.key
                FROM $rows INNER JOIN spaces s ON s.id = requested.space
            ), found AS MATERIALIZED (
                SELECT keys.position, keys.space, v.no AS version, r.key, r.current, r.first FROM keys
                LEFT JOIN versions v ON v.space = keys.space AND same_id(v.id, keys.id)
                LEFT JOIN records r ON r.space = keys.space AND r.key = keys.key
                WHERE v.no IS NOT NULL OR r.current IS NOT NULL
            ) ",
            $rest
        )
    };
}

/// Selects a row if [`READ`] could. Postgres opens every partition of a statement's tables, used or
/// not, and this one has a third as many.
pub(crate) const PROBE: &str = with_found!("SELECT position FROM found");

/// Selects each requested version, and the current version of each requested record. The last three
/// columns describe the requested record: whether the selected version is its current version,
/// whether the selected version has its key, and the id of its first version.
pub(crate) const READ: &str = with_found!(
    "SELECT found.position, m.id, c.name, m.key, m.seq, m.genesis, a.did,
        m.retain, m.deleted, m.deleted OR m.body IS NOT NULL, m.checksum, m.always_shallow,
        coalesce(m.no = found.current, false), coalesce(m.key = found.key, false), first.id
    FROM found
    INNER JOIN versions m ON m.space = found.space
        AND m.no /*postgres*/ = ANY (ARRAY[version, current]) /*sqlite IN (version, current)*/
    LEFT JOIN collections c ON c.space = m.space AND c.collection = m.collection
    LEFT JOIN accounts a ON a.space = m.space AND a.account = m.account
    LEFT JOIN versions first ON first.space = found.space AND first.no = found.first"
);

/// The positions of the columns of `READ`.
mod read_column {
    /// The version's id, which is the first of the columns that `decode_meta` reads.
    pub(super) const VERSION: usize = 1;
    pub(super) const IS_CURRENT: usize = 12;
    pub(super) const HAS_RECORD_KEY: usize = 13;
    pub(super) const FIRST_VERSION: usize = 14;
}

/// One input row of the [`READ`] statement. The row holds at most one version id and at most one
/// record key that a query asks for. The id and the key are unrelated. They share a row so that the
/// query for a new record, which has one of each, needs only one row.
pub(crate) struct RowKeys<'a> {
    query: usize,
    space: &'a ContentId,
    id: Option<&'a ContentId>,
    key: Option<&'a String>,
}

pub(crate) fn read_statement<'a>(keys: &'a [RowKeys<'a>], sql: &'static str) -> ListStatement<'a> {
    List::of(keys)
        .with("position", |keys| keys.query)
        .with("space", |keys| keys.space)
        .with("id", |keys| keys.id)
        .with("key", |keys| keys.key.map(|key| pack_key(key)))
        .statement(sql)
}

/// Selects the bodies of the versions `$2` in the space `$1`. The engine requests only bodies that
/// are never dropped, so this statement need not see the same database snapshot as [`READ`].
pub(crate) const BODIES: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, requested.id
        FROM spaces s CROSS JOIN unnest($2::bytea[]) AS requested (id) WHERE s.id = $1
    )
    SELECT v.id, v.body FROM ids INNER JOIN versions v ON v.space = ids.space AND same_id(v.id, ids.id)
    WHERE v.body IS NOT NULL";

/// Selects a single value that has 64 bytes for each of the versions `$2` in the space `$1`: its
/// id, and the id of its chain's first version. Fetching a row for each version would cost several
/// times more.
pub(crate) const CHAINS: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, requested.id
        FROM spaces s CROSS JOIN unnest($2::bytea[]) AS requested (id) WHERE s.id = $1
    )
    SELECT /*postgres*/ string_agg(
            v.id || CASE WHEN length(v.genesis) = 32 THEN v.genesis ELSE v.id END, ''::bytea
        ) /*sqlite CAST(group_concat(
            v.id || CASE WHEN length(v.genesis) = 32 THEN v.genesis ELSE v.id END, ''
        ) AS BLOB)*/
    FROM ids INNER JOIN versions v ON v.space = ids.space AND same_id(v.id, ids.id)";

pub(crate) const WAITING_VERSIONS: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, requested.id
        FROM spaces s CROSS JOIN unnest($2::bytea[]) AS requested (id) WHERE s.id = $1
    )
    SELECT w.id, w.version FROM ids INNER JOIN waiting w USING (space, id)
    WHERE w.version IS NOT NULL";

impl Store {
    /// Returns the rows of [`READ`].
    async fn read_rows(&self, keys: &[RowKeys<'_>]) -> StoreResult<Vec<Row>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        // An edit also asks for its earlier versions, so these are new records or repeated ones.
        if keys.iter().all(|keys| keys.key.is_some()) {
            let probe = read_statement(keys, PROBE);
            if self.backend.fetch_list(&probe).await?.is_empty() {
                return Ok(Vec::new());
            }
        }
        self.backend.fetch_list(&read_statement(keys, READ)).await
    }

    /// Runs `sql` with the parameters `space` and `ids`. The statement must select an id and a byte
    /// string in each row. Returns the byte strings by id.
    async fn read_by_id(
        &self,
        sql: &'static str,
        space: &ContentId,
        ids: &[ContentId],
    ) -> StoreResult<HashMap<ContentId, Vec<u8>>> {
        if ids.is_empty() {
            return Ok(HashMap::new());
        }
        let rows: Vec<(ContentId, Vec<u8>)> = self.read_all(sql, &[space, &ids]).await?;
        Ok(rows.into_iter().collect())
    }

    /// Returns the first version of the chain of each of the versions `ids`.
    async fn read_chains(
        &self,
        space: &ContentId,
        ids: &[ContentId],
    ) -> StoreResult<HashMap<ContentId, ContentId>> {
        if ids.is_empty() {
            return Ok(HashMap::new());
        }
        let row: Row = self.read_one(CHAINS, &[space, &ids]).await?;
        let bytes = row.get::<Option<&[u8]>>(0)?.unwrap_or_default();
        let pairs = bytes.as_chunks::<32>().0.as_chunks::<2>().0;
        let pairs = pairs
            .iter()
            .map(|[id, first]| (ContentId::from_digest(*id), ContentId::from_digest(*first)));
        Ok(pairs.collect())
    }
}

/// Selects the spaces of the versions in the shard `$1` that have waited since before `$2`. The
/// statement uses subqueries, because with a join Postgres may start from the shard's spaces and
/// read all their waiting versions.
pub(crate) const WAITING_SINCE: &str = "SELECT (SELECT id FROM spaces WHERE space = w.space)
    FROM waiting w WHERE since < $2 AND (SELECT shard FROM spaces WHERE space = w.space) = $1
    ORDER BY since LIMIT $3";

/// Reads and commits of a space's versions.
impl Store {
    /// Returns the size of the data that [`Store::open_space`] would load, or `None` if the space
    /// cannot be opened.
    #[operation("lookup", Read)]
    pub async fn load_size(&self, space: &ContentId) -> StoreResult<Option<LoadSize>> {
        let params: Params = &[space, &ACCESS_COLLECTIONS.as_slice()];
        let row = self.read_optional::<Row>(LOAD_SIZE, params).await?;
        row.as_ref().map(decode_load_size).transpose()
    }

    /// Like [`Store::load_size`] for each of `spaces`, in order and with one statement. The work
    /// per space is bounded: a space with hundreds of access changes, runs or waiting versions, or
    /// with a constitution of more than [`SMALL_CONSTITUTION_BYTES`], is reported as too large and
    /// is not measured.
    #[operation("lookup", Read)]
    pub async fn small_load_sizes(
        &self,
        spaces: &[ContentId],
    ) -> StoreResult<Vec<Option<Bounded<LoadSize>>>> {
        let params: Params = &[
            &spaces,
            &ACCESS_COLLECTIONS.as_slice(),
            &MAX_MEASURED_ROWS,
            &SMALL_CONSTITUTION_BYTES,
        ];
        let mut sizes: HashMap<ContentId, Bounded<LoadSize>> = HashMap::new();
        for row in self.read_all::<Row>(SMALL_LOAD_SIZES, params).await? {
            let size = if row.is_null("access_count")? {
                Bounded::TooLarge
            } else {
                Bounded::Within(decode_load_size(&row)?)
            };
            sizes.insert(row.get("id")?, size);
        }
        Ok(in_request_order(spaces, sizes))
    }

    /// Returns what opening a carry space needs in addition to [`Store::open_space`], for each of
    /// `spaces`, in order and with one statement. The result is `None` for an unknown space.
    #[operation("read", Read)]
    pub async fn carry_space_states(
        &self,
        spaces: &[ContentId],
    ) -> StoreResult<Vec<Option<CarrySpaceState>>> {
        let params: Params = &[&spaces, &MAX_MEASURED_ROWS];
        let mut states: HashMap<ContentId, CarrySpaceState> = HashMap::new();
        for row in self.read_all::<Row>(CARRY_SPACE_STATES, params).await? {
            let state = CarrySpaceState {
                bytes_used: row.get(1)?,
                has_changed_passes: row.get(2)?,
            };
            states.insert(row.get(0)?, state);
        }
        Ok(in_request_order(spaces, states))
    }

    /// Returns the total size of the versions in a space's access history, in bytes.
    #[operation("read", Read)]
    pub async fn access_bytes(&self, space: &ContentId) -> StoreResult<u64> {
        self.read_one(ACCESS_BYTES, &[space, &ACCESS_COLLECTIONS.as_slice()])
            .await
    }

    /// Returns the ids of the versions in a space's access history. The ids come from one database
    /// snapshot, and are in no particular order.
    #[operation("read", Read)]
    pub async fn access_ids(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        self.read_all(ACCESS_IDS, &[space, &ACCESS_COLLECTIONS.as_slice()])
            .await
    }

    /// Returns the spaces of a shard that have a version which has waited since before `before`
    /// (seconds since 1970). Only the `limit` oldest such versions are considered.
    #[operation("maintenance", Read)]
    pub async fn spaces_waiting_since(
        &self,
        shard: Shard,
        before: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        let mut spaces: Vec<ContentId> = self
            .read_all(WAITING_SINCE, &[&shard, &before, &limit])
            .await?;
        spaces.sort_unstable();
        spaces.dedup();
        Ok(spaces)
    }

    /// Deletes a space's versions that have waited since before `before` (seconds since 1970).
    #[operation("maintenance")]
    pub async fn expire_waiting(
        &self,
        _permit: DeletionPermit,
        lease: &Lease,
        space: &ContentId,
        before: u64,
    ) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let sql = "DELETE FROM waiting WHERE space = $1 AND since < $2";
        if tx.execute(sql, &[&number, &before]).await? > 0 {
            // Lower `waiting_bytes` to an estimate of the size of the remaining waiting
            // versions. The space's next commit records the exact size.
            let sql = "UPDATE spaces SET waiting_bytes = least(waiting_bytes, (
                    SELECT coalesce(sum(octet_length(version)), 0) FROM waiting WHERE space = $1
                )) WHERE space = $1";
            tx.execute(sql, &[&number]).await?;
        }
        tx.commit().await
    }

    /// Returns the state that the engine needs to open a space, or `None` if the space is neither
    /// hosted nor awaiting a restore. The state includes the whole access history, so check
    /// [`Store::load_size`] first.
    pub fn open_space<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, Option<OpenedSpace>> {
        self.read_space(space, &ACCESS_COLLECTIONS)
    }

    /// Like [`Store::open_space`] for each of `spaces`, in order and with one statement. The caller
    /// bounds the size of the result, by checking [`Store::small_load_sizes`] first.
    pub fn open_spaces<'a>(
        &'a self,
        spaces: &'a [ContentId],
    ) -> StoreFuture<'a, Vec<Option<OpenedSpace>>> {
        self.read_spaces(spaces, &ACCESS_COLLECTIONS)
    }

    /// Like [`Store::open_space`], but does not load the versions of the access history.
    pub fn open_space_without_history<'a>(
        &'a self,
        space: &'a ContentId,
    ) -> StoreFuture<'a, Option<OpenedSpace>> {
        self.read_space(space, &[])
    }

    fn read_space<'a>(
        &'a self,
        space: &'a ContentId,
        access: &'static [&'static str],
    ) -> StoreFuture<'a, Option<OpenedSpace>> {
        Box::pin(async move {
            let spaces = std::slice::from_ref(space);
            Ok(self.read_spaces(spaces, access).await?.pop().flatten())
        })
    }

    #[operation("open_space", Read, name = "open_space")]
    async fn read_spaces(
        &self,
        spaces: &[ContentId],
        access: &'static [&'static str],
    ) -> StoreResult<Vec<Option<OpenedSpace>>> {
        let mut rows_by_space: HashMap<ContentId, Vec<Row>> = HashMap::new();
        for row in self.read_all::<Row>(OPEN, &[&spaces, &access]).await? {
            let space: ContentId = row.get(open_column::SPACE_ID)?;
            rows_by_space.entry(space).or_default().push(row);
        }
        let mut opened = HashMap::new();
        for (space, rows) in rows_by_space {
            if let Some(state) = decode_opened_space(&space, rows)? {
                opened.insert(space, state);
            }
        }
        Ok(in_request_order(spaces, opened))
    }

    /// Like [`Store::read`], but for several spaces. Returns one result for each query, in order. A
    /// single statement reads all requested versions and the current versions of all requested
    /// records.
    #[operation("read", Read, name = "read")]
    pub async fn read_many(&self, queries: &[(ContentId, &RowQuery)]) -> StoreResult<Vec<RowSet>> {
        let mut keys = Vec::new();
        for (index, (space, query)) in queries.iter().enumerate() {
            let count = query.versions.len().max(query.records.len());
            keys.extend((0..count).map(|nth| RowKeys {
                query: index,
                space,
                id: query.versions.get(nth),
                key: query.records.get(nth),
            }));
        }

        let mut found = vec![RowSet::default(); queries.len()];
        for row in self.read_rows(&keys).await? {
            let found = &mut found[row.position(queries.len())?];
            if add_row(found, &row).is_none() {
                found
                    .damaged
                    .push(id_of_damaged(&row, read_column::VERSION));
            }
        }

        for ((space, query), found) in queries.iter().zip(&mut found) {
            let mut checked = query.checked.clone();
            checked.retain(|id| found.versions.contains_key(id));
            if !checked.is_empty() {
                let versions = self
                    .backend
                    .bulk_reads()
                    .versions(space, &checked, usize::MAX)
                    .await?;
                let damaged = versions.iter().filter(|version| version.is_damaged());
                found.damaged.extend(damaged.map(|version| version.id));
            }

            for (id, column) in self.read_by_id(BODIES, space, &query.bodies).await? {
                match decode_body(&id, &column) {
                    Some(body) => {
                        found.bodies.insert(id, body);
                    }
                    None => found.damaged.push(id),
                }
            }

            found.chains = self.read_chains(space, &query.chains).await?;
            found.waiting = self
                .read_by_id(WAITING_VERSIONS, space, &query.waiting)
                .await?;
        }

        Ok(found)
    }

    /// Returns the runs of each of `collections`, in order and from one database snapshot. `depth`
    /// chooses between the full set of items and the shallow set. Runs have the same boundaries in
    /// both sets, so a run of the shallow set may be empty.
    #[operation("read", Read)]
    pub async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>> {
        self.backend
            .bulk_reads()
            .runs(space, collections, depth)
            .await
    }

    /// Returns one list for each of `spans`, with the collection's items in that range. The items
    /// are sorted by timestamp and then by id.
    pub fn items<'a>(
        &'a self,
        space: &'a ContentId,
        collection: &'a str,
        depth: Depth,
        spans: &'a [Span],
    ) -> StoreFuture<'a, Vec<Vec<Item>>> {
        Box::pin(async move {
            let spans = [(collection.to_owned(), spans.to_vec())];
            self.items_of_collections(space, &spans, depth).await
        })
    }

    /// Like [`Store::items`] for the spans of several distinct collections, with one statement. The
    /// lists are in the order of the spans.
    #[operation("read", Read, name = "items")]
    pub async fn items_of_collections(
        &self,
        space: &ContentId,
        spans: &[(String, Vec<Span>)],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Item>>> {
        self.backend.bulk_reads().items(space, spans, depth).await
    }

    /// Returns the stored versions among `ids`, in the order requested. The result ends before its
    /// total size would exceed `max_bytes`, but always includes the first stored version. Some
    /// returned versions may be [damaged](StoredVersion::is_damaged).
    #[operation("read", Read)]
    pub async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>> {
        self.backend
            .bulk_reads()
            .versions(space, ids, max_bytes)
            .await
    }

    /// Returns the size of a space's stored and waiting versions, which counts toward its size
    /// limit. If the space is hosted just as a carry space, stored versions outside `sys.*` do not
    /// count. Returns 0 if the space is not hosted.
    #[operation("read", Read)]
    pub async fn bytes_used(&self, space: &ContentId) -> StoreResult<u64> {
        Ok(self.read_optional(BYTES_USED, &[space]).await?.unwrap_or(0))
    }

    /// Commits `batches` in one transaction, and returns a result for each batch, in order. Each
    /// batch's space must be in the shard of one of `leases`. A rejected batch does not affect the
    /// other batches. The outer error applies to all batches. It is
    /// [`Fenced`](crate::StoreError::Fenced) if any lease is no longer current.
    #[operation("commit", Commit)]
    pub async fn commit(
        &self,
        leases: &[Lease],
        batches: &[SpaceBatch],
    ) -> StoreResult<Vec<Result<(), BatchError>>> {
        commit::commit(self, leases, batches, LockPolicy::Wait).await
    }

    /// Like [`Store::commit`], but does not wait for a space that another transaction has locked.
    /// That space's batch is rejected with [`BatchError::Busy`], so that it does not delay the
    /// other batches.
    #[operation("commit", Commit, name = "commit")]
    pub async fn try_commit(
        &self,
        leases: &[Lease],
        batches: &[SpaceBatch],
    ) -> StoreResult<Vec<Result<(), BatchError>>> {
        commit::commit(self, leases, batches, LockPolicy::Skip).await
    }

    /// Looks up the stored data that an inbound batch refers to: versions, the current version of
    /// each record, and bodies.
    pub fn read<'a>(
        &'a self,
        space: &'a ContentId,
        query: &'a RowQuery,
    ) -> StoreFuture<'a, RowSet> {
        Box::pin(async move {
            let mut found = self.read_many(&[(*space, query)]).await?;
            Ok(found.pop().unwrap_or_default())
        })
    }
}

fn decode_load_size(row: &Row) -> StoreResult<LoadSize> {
    Ok(LoadSize {
        access: Extent {
            count: row.get("access_count")?,
            bytes: row.get("access_bytes")?,
        },
        collections: Extent {
            count: row.get("collection_count")?,
            bytes: row.get("collection_bytes")?,
        },
        waiting: Extent {
            count: row.get("waiting_count")?,
            bytes: row.get("waiting_bytes")?,
        },
        is_damaged: row.get("is_damaged")?,
        is_deferred: row.get("is_deferred")?,
    })
}

fn decode_opened_space(space: &ContentId, rows: Vec<Row>) -> StoreResult<Option<OpenedSpace>> {
    let mut sums = Vec::new();
    let mut access = Vec::new();
    let mut waiting = Vec::new();
    let mut space_row = None;
    let mut has_pending_files = false;
    let mut outsider_bytes = 0;
    let mut dids = DidCache::default();

    for row in rows {
        match row.get(open_column::KIND)? {
            SPACE => space_row = Some(row),
            COLLECTION => {
                let collection_sums = codec::sums(
                    row.get(open_column::ITEMS)?,
                    row.get(open_column::SUM)?,
                    row.get(open_column::SHALLOW_SUM)?,
                )?;
                let name = row.collection_name(open_column::COLLECTION_NAME)?;
                sums.push((name, collection_sums));
            }
            ACCESS_VERSION => access.push(decode_version(space, &row, open_column::VERSION)),
            OUTSIDER_BYTES => outsider_bytes = row.get(open_column::OUTSIDER_BYTES)?,
            PENDING_FILE => has_pending_files = true,
            // A damaged waiting version is left out. It was never acknowledged, so its device sends
            // it again.
            WAITING_VERSION => {
                let id = row.get(open_column::WAITING_ID);
                let metadata = row.get(open_column::WAITING_METADATA);
                if let (Ok(id), Ok(metadata)) = (id, metadata) {
                    waiting.extend(waiting::decode(id, metadata, &mut dids));
                }
            }
            _ => return Err(corrupt("a query returned an unknown row kind")),
        }
    }

    let Some(row) = space_row else {
        return Ok(None);
    };
    Ok(Some(OpenedSpace {
        constitution: row.get(open_column::CONSTITUTION)?,
        read_key: row.get(open_column::READ_KEY)?,
        needs_restore: !row.is_null(open_column::RESTORE_PRIORITY)?,
        policy: hosting_state::ingest_policy(
            row.get(open_column::IS_CARRY_SPACE)?,
            row.get(open_column::INGEST_MODE)?,
        ),
        is_hosted: row.get(open_column::IS_HOSTED)?,
        has_pending_files,
        sums,
        access,
        waiting,
        outsider_bytes,
    }))
}

/// Decodes one result row of [`READ`] and adds it to `found`. Returns `None` if the stored version
/// or the stored record is damaged.
fn add_row(found: &mut RowSet, row: &Row) -> Option<()> {
    let version = decode_meta(row, read_column::VERSION)?;
    if row.get(read_column::IS_CURRENT).ok()? {
        row.get::<bool>(read_column::HAS_RECORD_KEY)
            .ok()?
            .then_some(())?;
        let head = RecordRow {
            key: version.key.clone(),
            current: version.id,
            first: row.get(read_column::FIRST_VERSION).ok()?,
        };
        found.records.insert(version.key.clone(), head);
    }
    found.versions.insert(version.id, version);
    Some(())
}
