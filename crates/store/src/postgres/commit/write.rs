//! Writes the rows that were planned for a wave.

use engine::rows::VersionRow;
use sqlx::PgConnection;

use super::copy::CopyBuffer;
use super::plan::{FillWrite, HeadWrite, SpaceWrite, VersionWrite, Writes};
use super::runs;
use crate::codec::{sum_columns, to_integer};
use crate::sql::collection_name::escape;
use crate::sql::param::column;

/// Runs one statement for each kind of change that is present.
pub(super) async fn write(
    connection: &mut PgConnection,
    writes: Writes<'_>,
) -> Result<(), sqlx::Error> {
    if !writes.collections.is_empty() {
        collections_accounts_and_notes(connection, &writes).await?;
        runs::add(connection, writes.items).await?;
    }
    if !writes.versions.is_empty() {
        versions(connection, &writes.versions).await?;
    }
    if !writes.fills.is_empty() {
        fills(connection, &writes.fills).await?;
    }
    if !writes.drops.is_empty() {
        drops(connection, &writes.drops).await?;
    }
    writes.files.write(connection).await?;
    if !writes.spaces.is_empty() {
        heads_and_spaces(connection, &writes.heads, &writes.spaces).await?;
    }
    Ok(())
}

/// Writes the collections' sums, the new accounts and notes, and the flush queue.
async fn collections_accounts_and_notes(
    connection: &mut PgConnection,
    writes: &Writes<'_>,
) -> Result<(), sqlx::Error> {
    let (collections, accounts, notes) = (&writes.collections, &writes.accounts, &writes.notes);
    let (counts, sums, shallow): (Vec<_>, Vec<_>, Vec<_>) = collections
        .iter()
        .map(|row| sum_columns(&row.sums))
        .collect();
    sqlx::query(
        "WITH accounts AS (
             INSERT INTO accounts (space, account, did)
             SELECT * FROM unnest($6::bigint[], $7::integer[], $8::text[])
         ), notes AS (
             INSERT INTO notes (space, note, sha256, bytes)
             SELECT * FROM unnest($9::bigint[], $10::integer[], $11::bytea[], $12::bytea[])
         ), waiting AS (
             INSERT INTO flush_queue (space, version, since, in_bucket)
             SELECT space, no, clock_timestamp(), in_bucket
             FROM unnest($13::bigint[], $14::bigint[], $15::boolean[]) AS v (space, no, in_bucket)
         )
         INSERT INTO collections (space, collection, name, items, sum, shallow)
         SELECT * FROM unnest($1::bigint[], $2::integer[], $3::text[], $4::bigint[], $5::bytea[],
                              $16::bytea[])
         ON CONFLICT (space, collection)
         DO UPDATE SET items = excluded.items, sum = excluded.sum, shallow = excluded.shallow",
    )
    .bind(column(collections, |row| row.number.0))
    .bind(column(collections, |row| row.number.1))
    .bind(column(collections, |row| escape(&row.name)))
    .bind(counts)
    .bind(sums)
    .bind(column(accounts, |(space, ..)| *space))
    .bind(column(accounts, |(_, number, _)| *number))
    .bind(column(accounts, |(.., did)| did.to_string()))
    .bind(column(notes, |(space, ..)| *space))
    .bind(column(notes, |(_, number, ..)| *number))
    .bind(column(notes, |(_, _, hash, _)| hash.as_slice()))
    .bind(column(notes, |(.., bytes)| *bytes))
    .bind(column(&writes.versions, |row| row.space))
    .bind(column(&writes.versions, |row| row.no))
    .bind(column(&writes.versions, |row| row.in_bucket))
    .bind(shallow)
    .execute(connection)
    .await?;
    Ok(())
}

const VERSIONS: &str =
    "COPY versions (space, no, collection, account, note, id, timestamp, key, seq,
    genesis, retain, deleted, always_shallow, envelope, body) FROM STDIN BINARY";
const VERSION_COLUMNS: i16 = 15;
/// The approximate size of a version's row without its envelope and body.
const ROW_BYTES: usize = 256;

/// Inserts new versions.
async fn versions(
    connection: &mut PgConnection,
    versions: &[VersionWrite<'_>],
) -> Result<(), sqlx::Error> {
    let payload_bytes =
        |row: &VersionRow| row.envelope.len() + row.body.as_ref().map_or(0, Vec::len);
    let bytes = versions
        .iter()
        .map(|version| ROW_BYTES + payload_bytes(version.row))
        .sum();
    let mut rows = CopyBuffer::with_capacity(bytes);
    for version in versions {
        let row = version.row;
        rows.row(VERSION_COLUMNS)
            .bigint(version.space)
            .bigint(version.no)
            .integer(version.collection)
            .integer(version.account)
            .optional(
                version
                    .note
                    .map(i32::to_be_bytes)
                    .as_ref()
                    .map(<[u8; 4]>::as_slice),
            )
            .value(row.id.digest())
            .bigint(to_integer(row.timestamp))
            .value(row.key.as_bytes())
            .bigint(to_integer(row.seq))
            .optional(row.genesis.as_ref().map(|id| id.digest().as_slice()))
            .boolean(row.retain)
            .boolean(row.deleted)
            .boolean(row.is_always_shallow())
            .value(&row.envelope)
            .optional(row.body.as_deref());
    }
    rows.copy(connection, VERSIONS).await
}

/// Adds bodies to stubs, and queues those versions for a flush.
async fn fills(connection: &mut PgConnection, fills: &[FillWrite<'_>]) -> Result<(), sqlx::Error> {
    sqlx::query(
        "WITH filled AS (
             SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bytea[]) AS f (space, no, body)
         ), bodies AS (
             UPDATE versions v SET body = filled.body FROM filled
             WHERE v.space = filled.space AND v.no = filled.no
         ), dropped AS (
             DELETE FROM dropped_bodies d USING filled
             WHERE d.space = filled.space AND d.version = filled.no
         )
         INSERT INTO flush_queue (space, version, since)
         SELECT space, no, clock_timestamp() FROM filled
         ON CONFLICT (space, version) DO UPDATE SET is_requeued = true, in_bucket = false",
    )
    .bind(column(fills, |row| row.space))
    .bind(column(fills, |row| row.no))
    .bind(column(fills, |row| row.body))
    .execute(connection)
    .await?;
    Ok(())
}

/// Drops bodies, and records them for compaction.
async fn drops(connection: &mut PgConnection, drops: &[(i64, i64)]) -> Result<(), sqlx::Error> {
    sqlx::query(
        "WITH dropped AS (
             SELECT * FROM unnest($1::bigint[], $2::bigint[]) AS d (space, no)
         ), bodies AS (
             UPDATE versions v SET body = NULL FROM dropped
             WHERE v.space = dropped.space AND v.no = dropped.no
         ), withheld AS (
             DELETE FROM withheld_versions w USING dropped
             WHERE w.space = dropped.space AND w.version = dropped.no
         )
         INSERT INTO dropped_bodies (space, version, since)
         SELECT space, no, clock_timestamp() FROM dropped
         ON CONFLICT (space, version) DO UPDATE SET since = excluded.since",
    )
    .bind(column(drops, |(space, _)| *space))
    .bind(column(drops, |(_, no)| *no))
    .execute(connection)
    .await?;
    Ok(())
}

/// Writes the new record heads and updates the spaces' counters, queue timestamps and read keys.
async fn heads_and_spaces(
    connection: &mut PgConnection,
    heads: &[HeadWrite<'_>],
    spaces: &[SpaceWrite],
) -> Result<(), sqlx::Error> {
    sqlx::query(
        "WITH heads AS (
             INSERT INTO records (space, key, current, first)
             SELECT * FROM unnest($1::bigint[], $2::text[], $3::bigint[], $4::bigint[])
             ON CONFLICT (space, key)
             DO UPDATE SET current = excluded.current, first = excluded.first
         )
         UPDATE spaces s SET
             bytes = s.bytes + new.bytes,
             versions = s.versions + new.versions,
             last_version = new.last_version,
             last_collection = new.last_collection,
             last_account = new.last_account,
             last_note = new.last_note,
             unflushed_since = CASE
                 WHEN new.needs_flush OR (new.in_bucket AND s.restore_priority IS NULL)
                 THEN coalesce(s.unflushed_since, clock_timestamp())
                 ELSE s.unflushed_since END,
             needs_compaction_since = CASE WHEN new.drops
                 THEN coalesce(s.needs_compaction_since, clock_timestamp())
                 ELSE s.needs_compaction_since END,
             file_refs = new.file_refs,
             file_bytes = s.file_bytes + coalesce(new.file_bytes, 0),
             files_to_delete_since = CASE WHEN new.file_bytes IS NULL
                 THEN s.files_to_delete_since
                 ELSE (
                     SELECT f.since FROM files f WHERE f.space = s.space AND f.stage >= 3
                     ORDER BY f.since LIMIT 1
                 ) END,
             files_to_fetch_since = CASE WHEN new.file_bytes IS NULL
                 THEN s.files_to_fetch_since
                 ELSE (
                     SELECT f.since FROM files f WHERE f.space = s.space AND f.stage = 0
                     ORDER BY f.since LIMIT 1
                 ) END,
             revision = s.revision
                 + CASE WHEN new.read_key <> coalesce(s.read_key, '') THEN 1 ELSE 0 END,
             read_key = coalesce(new.read_key, s.read_key)
         FROM unnest($5::bigint[], $6::bigint[], $7::bigint[], $8::bigint[], $9::integer[],
                     $10::integer[], $11::integer[], $12::boolean[], $13::boolean[],
                     $14::text[], $15::bigint[], $16::bigint[], $17::boolean[])
             AS new (space, bytes, versions, last_version, last_collection, last_account,
                     last_note, needs_flush, drops, read_key, file_refs, file_bytes, in_bucket)
         WHERE s.space = new.space",
    )
    .bind(column(heads, |row| row.space))
    .bind(column(heads, |row| row.key))
    .bind(column(heads, |row| row.current))
    .bind(column(heads, |row| row.first))
    .bind(column(spaces, |row| row.space.space))
    .bind(column(spaces, |row| {
        to_integer(row.changes.bytes_added) - to_integer(row.changes.bytes_removed)
    }))
    .bind(column(spaces, |row| to_integer(row.changes.versions)))
    .bind(column(spaces, |row| row.space.last_version))
    .bind(column(spaces, |row| row.space.last_collection))
    .bind(column(spaces, |row| row.space.last_account))
    .bind(column(spaces, |row| row.space.last_note))
    .bind(column(spaces, |row| row.needs_flush))
    .bind(column(spaces, |row| row.drops))
    .bind(column(spaces, |row| {
        row.read_key.as_ref().map(ToString::to_string)
    }))
    .bind(column(spaces, |row| row.space.file_refs))
    .bind(column(spaces, |row| row.file_bytes))
    .bind(column(spaces, |row| row.in_bucket))
    .execute(connection)
    .await?;
    Ok(())
}
