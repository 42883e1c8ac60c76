//! Inserts versions, fills stubs and drops bodies.

use std::collections::{BTreeSet, HashMap};

use engine::rows::{Batch, VersionRow};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::item::Item;
use sqlx::SqliteConnection;

use super::numbering::{NoteHash, number};
use super::rows::write_rows;
use super::{WriteError, conflict, conflict_on_constraint};
use crate::codec::{count, item, to_integer};
use crate::sql::commit::batch::{ALREADY_STORED, CounterChanges, NO_BODY_TO_DROP, NO_STUB_TO_FILL};
use crate::sqlite::json::ids_json;

/// The numbers that version rows refer to.
pub(super) struct Numbers<'a> {
    pub(super) space: i64,
    pub(super) collections: &'a HashMap<String, i64>,
    pub(super) accounts: &'a HashMap<Did, i64>,
    pub(super) notes: &'a HashMap<NoteHash, i64>,
}

/// A version with its resolved numbers.
struct Row<'a> {
    no: i64,
    version: &'a VersionRow,
    collection: i64,
    account: i64,
    note: Option<i64>,
}

/// Inserts new versions in order and queues them for a flush.
pub(super) async fn insert(
    connection: &mut SqliteConnection,
    numbers: &Numbers<'_>,
    versions: &[VersionRow],
) -> Result<(), WriteError> {
    let last: i64 = sqlx::query_scalar("SELECT coalesce(max(no), 0) FROM versions")
        .fetch_one(&mut *connection)
        .await?;
    let mut rows = Vec::with_capacity(versions.len());
    for (no, version) in (last + 1..).zip(versions) {
        let note = version.proof.as_deref().map(sha256);
        rows.push(Row {
            no,
            version,
            collection: number(numbers.collections, version.collection.as_str())?,
            account: number(numbers.accounts, &version.root)?,
            note: note.map(|hash| number(numbers.notes, &hash)).transpose()?,
        });
    }
    write_rows(
        connection,
        "INSERT INTO versions (no, space, id, collection, timestamp, key, seq, genesis,
                               account, retain, deleted, always_shallow, note, envelope, body) ",
        &rows,
        |columns, row| {
            let version = row.version;
            let genesis = version.genesis.map(|id| id.digest().to_vec());
            columns
                .push_bind(row.no)
                .push_bind(numbers.space)
                .push_bind(version.id.digest().to_vec())
                .push_bind(row.collection)
                .push_bind(to_integer(version.timestamp))
                .push_bind(version.key.clone())
                .push_bind(to_integer(version.seq))
                .push_bind(genesis)
                .push_bind(row.account)
                .push_bind(version.retain)
                .push_bind(version.deleted)
                .push_bind(version.is_always_shallow())
                .push_bind(row.note)
                .push_bind(version.envelope.clone())
                .push_bind(version.body.clone());
        },
        "",
    )
    .await
    .map_err(conflict_on_constraint(ALREADY_STORED))?;
    sqlx::query(
        "INSERT INTO flush_queue (space, version, since)
         SELECT ?1, no, CAST(unixepoch('subsec') * 1000 AS INTEGER)
         FROM versions WHERE no > ?2",
    )
    .bind(numbers.space)
    .bind(last)
    .execute(connection)
    .await?;
    Ok(())
}

/// Marks the queued versions that were read from the bucket.
pub(super) async fn mark_in_bucket(
    connection: &mut SqliteConnection,
    space: i64,
    in_bucket: &BTreeSet<ContentId>,
) -> Result<(), WriteError> {
    sqlx::query(
        "UPDATE flush_queue SET in_bucket = 1 WHERE space = ?1 AND version IN (
             SELECT v.no FROM json_each(?2) AS restored
             CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(restored.value)
         )",
    )
    .bind(space)
    .bind(ids_json(in_bucket))
    .execute(connection)
    .await?;
    Ok(())
}

/// The text before the `VALUES` of the statement that fills stubs.
pub(in crate::sqlite) const FILL_START: &str = "WITH filled (space, id, body) AS (";

/// The text after the `VALUES`. A version that is not a stub is skipped, which shows in the row
/// count.
pub(in crate::sqlite) const FILL_END: &str = ") UPDATE versions SET body = filled.body FROM filled
    WHERE versions.space = filled.space AND versions.id = filled.id
      AND versions.body IS NULL AND versions.deleted = 0";

/// Adds bodies to stubs, and queues those versions for a flush.
pub(super) async fn fill(
    connection: &mut SqliteConnection,
    space: i64,
    bodies: &[(ContentId, Vec<u8>)],
    changes: &mut CounterChanges,
) -> Result<(), WriteError> {
    let filled = write_rows(
        connection,
        FILL_START,
        bodies,
        |columns, (id, body)| {
            columns
                .push_bind(space)
                .push_bind(id.digest().to_vec())
                .push_bind(body.clone());
        },
        FILL_END,
    )
    .await?;
    if filled != bodies.len() as u64 {
        return Err(conflict(NO_STUB_TO_FILL));
    }
    changes.bytes_added += bodies
        .iter()
        .map(|(_, body)| body.len() as u64)
        .sum::<u64>();

    let ids = ids_json(bodies.iter().map(|(id, _)| id));
    sqlx::query(
        "INSERT INTO flush_queue (space, version, since)
         SELECT ?1, v.no, CAST(unixepoch('subsec') * 1000 AS INTEGER)
         FROM json_each(?2) AS filled
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(filled.value)
         WHERE true
         ON CONFLICT (space, version) DO UPDATE SET is_requeued = 1, in_bucket = 0",
    )
    .bind(space)
    .bind(ids.as_str())
    .execute(&mut *connection)
    .await?;
    sqlx::query(
        "DELETE FROM dropped_bodies WHERE space = ?1 AND version IN (
             SELECT v.no FROM json_each(?2) AS filled
             CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(filled.value)
         )",
    )
    .bind(space)
    .bind(ids)
    .execute(&mut *connection)
    .await?;
    Ok(())
}

/// The number of the versions that have a body, and the total length of those bodies.
pub(in crate::sqlite) const COUNT_BODIES: &str = "SELECT count(*), coalesce(sum(length(v.body)), 0)
    FROM json_each(?2) AS dropped
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(dropped.value)
    WHERE v.body IS NOT NULL";

pub(in crate::sqlite) const DROP: &str = "UPDATE versions SET body = NULL
    WHERE space = ?1 AND id IN (SELECT unhex(value) FROM json_each(?2))";

/// Drops the bodies of whole versions, and records them for compaction.
pub(super) async fn drop_bodies(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &[ContentId],
    changes: &mut CounterChanges,
) -> Result<(), WriteError> {
    let ids = ids_json(versions);
    let (with_body, bytes): (i64, i64) = sqlx::query_as(COUNT_BODIES)
        .bind(space)
        .bind(ids.as_str())
        .fetch_one(&mut *connection)
        .await?;
    if count(with_body)? != versions.len() as u64 {
        return Err(conflict(NO_BODY_TO_DROP));
    }
    changes.bytes_removed += count(bytes)?;
    sqlx::query(DROP)
        .bind(space)
        .bind(ids.as_str())
        .execute(&mut *connection)
        .await?;
    sqlx::query(
        "INSERT INTO dropped_bodies (space, version, since)
         SELECT ?1, v.no, CAST(unixepoch('subsec') * 1000 AS INTEGER)
         FROM json_each(?2) AS dropped
         CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(dropped.value)
         WHERE true
         ON CONFLICT (space, version) DO UPDATE SET since = excluded.since",
    )
    .bind(space)
    .bind(ids)
    .execute(&mut *connection)
    .await?;
    Ok(())
}

pub(in crate::sqlite) const LOCATE: &str = "SELECT c.name, v.timestamp, v.id
    FROM json_each(?2) AS requested
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    WHERE NOT v.always_shallow";

/// The collection and item of each stored version that a batch moves into or out of a shallow set.
pub(super) async fn locate_body_changes(
    connection: &mut SqliteConnection,
    space: i64,
    batch: &Batch,
) -> Result<HashMap<ContentId, (String, Item)>, WriteError> {
    if batch.body_changes().next().is_none() {
        return Ok(HashMap::new());
    }
    let ids = ids_json(batch.body_changes().map(|(id, _)| id));
    let query = sqlx::query_as(LOCATE).bind(space).bind(ids);
    let rows: Vec<(String, i64, Vec<u8>)> = query.fetch_all(connection).await?;
    let located = rows.into_iter().map(|(collection, timestamp, id)| {
        let item = item(timestamp, &id)?;
        Ok((ContentId::from_digest(item.id), (collection, item)))
    });
    located.collect()
}
