//! Strips a space that is now hosted only as a carry space: removes every collection outside
//! `sys.*` (05 §10.1 "Removing"). Each transaction removes the versions of one run, which has up to
//! 128 items.

use minca_record::content_id::ContentId;
use minca_sync::shallow::Sums;
use rows::Batch;

use crate::codec;
use crate::error::{StoreError, StoreResult};
use crate::model::Lease;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::quarantine;
use crate::sql::param::{Params, Repeated, column};
use crate::sql::row::{FromRow, Row, impl_from_row};
use crate::sql::states::ingest_mode_is;
use crate::sql::transaction::Transaction;
use crate::sql::{Store, commit};

pub(crate) const TO_STRIP: &str = "SELECT s.id FROM spaces s
    WHERE s.shard = $1 AND s.delete_at <= $2 AND s.is_hosted AND s.restore_priority IS NULL AND (
        SELECT true FROM collections c
        WHERE c.space = s.space
            AND /*postgres*/ NOT starts_with(c.name, 'sys.') /*sqlite c.name NOT GLOB 'sys.*'*/ LIMIT 1
    ) IS NOT NULL
    ORDER BY s.delete_at, s.space LIMIT $3";

/// Selects the [`FirstRun`] of the space with the number `$1`. Selects no row unless the space is
/// due for stripping at the time `$2`.
pub(crate) const FIRST_RUN: &str = concat!(
    "SELECT c.collection, c.items, c.sum, c.shallow,
        r.first, r.items AS run_items, r.sum AS run_sum, r.shallow AS run_shallow
    FROM spaces s
    INNER JOIN collections c ON c.space = s.space
        AND /*postgres*/ NOT starts_with(c.name, 'sys.') /*sqlite c.name NOT GLOB 'sys.*'*/
    INNER JOIN runs r ON r.space = c.space AND r.collection = c.collection AND r.first = (
        SELECT first FROM runs WHERE space = c.space AND collection = c.collection
        ORDER BY first LIMIT 1
    )
    WHERE s.space = $1 AND s.is_hosted AND ",
    ingest_mode_is!(s, SystemOnly),
    " AND s.restore_priority IS NULL
        AND s.delete_at <= $2
    ORDER BY c.collection LIMIT 1"
);

/// Selects the first `$3` versions of the collection `$2` in the space `$1`, from the timestamp
/// `$4` and the id `$5` on.
pub(crate) const FIRST_VERSIONS: &str = "SELECT v.no, v.timestamp, v.id, v.key,
        v.body IS NOT NULL AS has_body, v.stub_bytes AS bytes_without_body
    FROM versions v /*sqlite INDEXED BY versions_by_item*/
    WHERE v.space = $1 AND v.collection = $2 AND (v.timestamp, v.id) >= ($4, $5)
    ORDER BY v.timestamp, v.id LIMIT $3";

const NEXT_RUN: &str = "SELECT first FROM runs WHERE space = $1 AND collection = $2 AND first > $3
    ORDER BY first LIMIT 1";

/// Deletes versions and the rows that refer to them. A record is deleted with its current version.
pub(crate) const REMOVE_VERSIONS: Sql = Sql::PerDatabase {
    postgres: "WITH stripped AS MATERIALIZED (
            SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bytea[], $4::bytea[])
                AS stripped (space, no, id, key)
        ), recorded AS (
            INSERT INTO removed_versions (space, id, since)
            SELECT space, id, clock_timestamp() FROM stripped ON CONFLICT DO NOTHING
        ), dequeued AS (
            DELETE FROM flush_queue q USING stripped WHERE q.space = stripped.space AND q.version = stripped.no
        ), dropped AS (
            DELETE FROM dropped_bodies d USING stripped
            WHERE d.space = stripped.space AND d.version = stripped.no
        ), heads AS (
            DELETE FROM records r USING stripped
            WHERE r.space = stripped.space AND r.key = stripped.key AND r.current = stripped.no
        ), firsts AS (
            UPDATE records r SET first = NULL FROM stripped
            WHERE r.space = stripped.space AND r.key = stripped.key AND r.first = stripped.no
                AND r.current <> ALL ($2::bigint[])
        )
        DELETE FROM versions v USING stripped WHERE v.space = stripped.space AND v.no = stripped.no",
    sqlite: "INSERT INTO removed_versions (space, id, since)
        SELECT $1, unhex(value), CAST(unixepoch('subsec') * 1000 AS INTEGER) FROM json_each($3)
        WHERE true ON CONFLICT DO NOTHING;
        DELETE FROM flush_queue WHERE space = $1 AND version IN (SELECT value FROM json_each($2));
        DELETE FROM dropped_bodies WHERE space = $1 AND version IN (SELECT value FROM json_each($2));
        DELETE FROM records WHERE space = $1 AND (key, current) IN (
            SELECT v.key, v.no FROM json_each($2) AS stripped CROSS JOIN versions v ON v.no = stripped.value
        );
        UPDATE records SET first = NULL WHERE space = $1 AND (key, first) IN (
            SELECT v.key, v.no FROM json_each($2) AS stripped CROSS JOIN versions v ON v.no = stripped.value
        );
        DELETE FROM versions WHERE space = $1 AND id IN (SELECT unhex(value) FROM json_each($3))",
};

const UPDATE_SPACE: &str = "UPDATE spaces SET bytes = bytes - $2, versions = versions - $3,
        needs_compaction_since = coalesce(needs_compaction_since, clock_timestamp()),
        unflushed_since = (SELECT since FROM flush_queue WHERE space = $1 ORDER BY version LIMIT 1)
    WHERE space = $1";

const UPDATE_COLLECTION: &str = "UPDATE collections SET items = $3, sum = $4, shallow = $5
    WHERE space = $1 AND collection = $2";

const IS_FINISHED: &str = "SELECT (
        SELECT true FROM collections c WHERE c.space = $1
            AND /*postgres*/ NOT starts_with(c.name, 'sys.') /*sqlite c.name NOT GLOB 'sys.*'*/ LIMIT 1
    ) IS NULL";

/// Deletes the notes and accounts that no version uses. Scans the space's remaining versions.
const DELETE_UNUSED: [Sql; 2] = [
    Sql::PerDatabase {
        postgres: "DELETE FROM notes WHERE space = $1 AND note <> ALL (
            ARRAY(SELECT DISTINCT note FROM versions WHERE space = $1 AND note IS NOT NULL))",
        sqlite: "DELETE FROM notes WHERE space = $1 AND note NOT IN (
            SELECT note FROM versions WHERE space = $1 AND note IS NOT NULL)",
    },
    Sql::PerDatabase {
        postgres: "DELETE FROM accounts WHERE space = $1 AND account <> ALL (
            ARRAY(SELECT DISTINCT account FROM versions WHERE space = $1))",
        sqlite: "DELETE FROM accounts WHERE space = $1 AND account NOT IN (
            SELECT account FROM versions WHERE space = $1)",
    },
];

/// The first run of a collection that must be stripped.
struct FirstRun {
    collection: i64,
    collection_sums: Sums,
    first: Vec<u8>,
    items: i64,
    sums: Sums,
}

impl FromRow for FirstRun {
    fn from_row(row: Row) -> StoreResult<FirstRun> {
        let items = row.get("run_items")?;
        Ok(FirstRun {
            collection: row.get("collection")?,
            collection_sums: codec::sums(row.get("items")?, row.get("sum")?, row.get("shallow")?)?,
            first: row.get("first")?,
            items,
            sums: codec::sums(items, row.get("run_sum")?, row.get("run_shallow")?)?,
        })
    }
}

struct StrippedVersion {
    no: i64,
    timestamp: u64,
    id: ContentId,
    /// The record's key, in its packed form.
    key: Vec<u8>,
    has_body: bool,
    bytes_without_body: i64,
}

impl_from_row!(StrippedVersion {
    no,
    timestamp,
    id,
    key,
    has_body,
    bytes_without_body
});

/// Removes the versions of one run outside `sys.*`, in one transaction. Returns true if nothing is
/// left to strip.
pub(in crate::sql) async fn strip_one_run(
    store: &Store,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> StoreResult<bool> {
    let kind = TransactionKind::DeleteVersions;
    let (mut tx, number) = match store.begin_for_space_as(kind, lease, space).await {
        Err(StoreError::NotHosted) => return Ok(true),
        begun => begun?,
    };
    let run: Option<FirstRun> = tx.fetch_optional(FIRST_RUN, &[&number, &now]).await?;
    let Some(run) = run else {
        tx.roll_back().await?;
        return Ok(true);
    };

    let versions = read_run(&mut tx, number, &run).await?;
    // Drop the bodies through the regular commit code, because that code also releases the files
    // that the bodies reference.
    let with_body = versions.iter().filter(|version| version.has_body);
    let batch = Batch {
        drop_bodies: with_body.map(|version| version.id).collect(),
        ..Batch::default()
    };
    commit::write_batch(&mut tx, lease, *space, batch).await?;
    remove_versions(&mut tx, number, &versions).await?;

    // Read the run again, because dropping the bodies has changed the sums of its shallow set.
    let run = tx.fetch_one(FIRST_RUN, &[&number, &now]).await?;
    remove_run(&mut tx, number, run).await?;

    let is_finished = tx.fetch_one(IS_FINISHED, &[&number]).await?;
    if is_finished {
        for sql in DELETE_UNUSED {
            tx.execute(sql, &[&number]).await?;
        }
        tx.execute(quarantine::DELETE_COPIES, &[space]).await?;
    }

    tx.commit().await?;
    Ok(is_finished)
}

/// Returns the versions of a collection's first run.
async fn read_run(
    tx: &mut Transaction<'_>,
    space: i64,
    run: &FirstRun,
) -> StoreResult<Vec<StrippedVersion>> {
    // Start at the run's key. From the collection's start, Postgres would pass the index entries of
    // all versions that earlier transactions have removed.
    let first = codec::decode_item_key(&run.first)?;
    let params: Params = &[
        &space,
        &run.collection,
        &run.items,
        &first.timestamp,
        &first.id,
    ];
    let versions: Vec<StrippedVersion> = tx.fetch_all(FIRST_VERSIONS, params).await?;

    let params: Params = &[&space, &run.collection, &run.first];
    let next: Option<Vec<u8>> = tx.fetch_optional(NEXT_RUN, params).await?;
    let next = next.as_deref().map(codec::decode_item_key).transpose()?;
    let is_in_run = |version: &&StrippedVersion| {
        next.is_none_or(|next| {
            (version.timestamp, version.id.digest()) < (next.timestamp, &next.id)
        })
    };
    if i64::try_from(versions.iter().filter(is_in_run).count()) == Ok(run.items) {
        return Ok(versions);
    }

    // A first run also has the items that precede its key.
    let params: Params = &[&space, &run.collection, &run.items, &0_i64, &[0_u8; 32]];
    tx.fetch_all(FIRST_VERSIONS, params).await
}

async fn remove_versions(
    tx: &mut Transaction<'_>,
    space: i64,
    versions: &[StrippedVersion],
) -> StoreResult<()> {
    let params: Params = &[
        &Repeated::new(space, versions),
        &column(versions, |version| version.no),
        &column(versions, |version| version.id),
        &column(versions, |version| &version.key),
    ];
    tx.execute(REMOVE_VERSIONS, params).await?;
    let bytes: i64 = versions
        .iter()
        .map(|version| version.bytes_without_body)
        .sum();
    tx.execute(UPDATE_SPACE, &[&space, &bytes, &versions.len()])
        .await?;
    Ok(())
}

/// Deletes a run, and its collection if that becomes empty.
async fn remove_run(tx: &mut Transaction<'_>, space: i64, run: FirstRun) -> StoreResult<()> {
    let mut remaining = run.collection_sums;
    remaining.subtract(&run.sums);
    let (items, sum, shallow) = codec::sum_columns(&remaining);
    let sql = "DELETE FROM runs WHERE space = $1 AND collection = $2 AND first = $3";
    tx.execute(sql, &[&space, &run.collection, &run.first])
        .await?;
    tx.execute(
        UPDATE_COLLECTION,
        &[&space, &run.collection, &items, &sum, &shallow],
    )
    .await?;
    let sql = "DELETE FROM collections WHERE space = $1 AND collection = $2 AND items = 0";
    tx.execute(sql, &[&space, &run.collection]).await?;
    Ok(())
}
