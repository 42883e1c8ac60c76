//! Writing the rows of a group of batches.

use engine::rows::VersionRow;
use sqlx::PgConnection;

use super::super::runs;
use super::copy::Rows;
use super::look::column;
use super::plan::{FillWrite, HeadWrite, SpaceWrite, VersionWrite, Writes};
use crate::codec::{sum_columns, to_integer};
use crate::postgres::collection_name::escape;

/// Writes everything, in a statement for each kind of thing there is any of.
pub(super) async fn write(
    connection: &mut PgConnection,
    writes: Writes<'_>,
) -> Result<(), sqlx::Error> {
    if !writes.collections.is_empty() {
        names(connection, &writes).await?;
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

/// Collections with their sums; accounts and notes that had no number; that the versions
/// wait for a segment.
async fn names(connection: &mut PgConnection, writes: &Writes<'_>) -> Result<(), sqlx::Error> {
    let (collections, accounts, notes) = (&writes.collections, &writes.accounts, &writes.notes);
    let (counts, sums, shallow): (Vec<_>, Vec<_>, Vec<_>) = collections
        .iter()
        .map(|one| sum_columns(&one.sums))
        .collect();
    sqlx::query(
        "WITH accounts AS (
             INSERT INTO accounts (space, account, did)
             SELECT * FROM unnest($6::bigint[], $7::integer[], $8::text[])
         ), notes AS (
             INSERT INTO notes (space, note, sha256, bytes)
             SELECT * FROM unnest($9::bigint[], $10::integer[], $11::bytea[], $12::bytea[])
         ), waiting AS (
             INSERT INTO to_segment (space, version, since, in_bucket)
             SELECT space, no, clock_timestamp(), in_bucket
             FROM unnest($13::bigint[], $14::bigint[], $15::boolean[]) AS v (space, no, in_bucket)
         )
         INSERT INTO collections (space, collection, name, items, sum, shallow)
         SELECT * FROM unnest($1::bigint[], $2::integer[], $3::text[], $4::bigint[], $5::bytea[],
                              $16::bytea[])
         ON CONFLICT (space, collection)
         DO UPDATE SET items = excluded.items, sum = excluded.sum, shallow = excluded.shallow",
    )
    .bind(column(collections, |one| one.number.0))
    .bind(column(collections, |one| one.number.1))
    .bind(column(collections, |one| escape(&one.name)))
    .bind(counts)
    .bind(sums)
    .bind(column(accounts, |(space, ..)| *space))
    .bind(column(accounts, |(_, number, _)| *number))
    .bind(column(accounts, |(.., did)| did.to_string()))
    .bind(column(notes, |(space, ..)| *space))
    .bind(column(notes, |(_, number, ..)| *number))
    .bind(column(notes, |(_, _, hash, _)| hash.as_slice()))
    .bind(column(notes, |(.., bytes)| *bytes))
    .bind(column(&writes.versions, |one| one.space))
    .bind(column(&writes.versions, |one| one.no))
    .bind(column(&writes.versions, |one| one.in_bucket))
    .bind(shallow)
    .execute(connection)
    .await?;
    Ok(())
}

const VERSIONS: &str =
    "COPY versions (space, no, collection, account, note, id, timestamp, key, seq,
    genesis, retain, deleted, always_shallow, envelope, body) FROM STDIN BINARY";
const VERSION_COLUMNS: i16 = 15;
/// Bytes of a version's row beside its pieces, about.
const ROW_BYTES: usize = 256;

/// Versions not held before.
async fn versions(
    connection: &mut PgConnection,
    versions: &[VersionWrite<'_>],
) -> Result<(), sqlx::Error> {
    let pieces = |row: &VersionRow| row.envelope.len() + row.body.as_ref().map_or(0, Vec::len);
    let bytes = versions.iter().map(|one| ROW_BYTES + pieces(one.row)).sum();
    let mut rows = Rows::with_capacity(bytes);
    for one in versions {
        let row = one.row;
        rows.row(VERSION_COLUMNS)
            .bigint(one.space)
            .bigint(one.no)
            .integer(one.collection)
            .integer(one.account)
            .optional(
                one.note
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

/// Bodies of versions held as stubs, which wait for a segment (again).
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
         INSERT INTO to_segment (space, version, since)
         SELECT space, no, clock_timestamp() FROM filled
         ON CONFLICT (space, version) DO UPDATE SET again = true, in_bucket = false",
    )
    .bind(column(fills, |one| one.space))
    .bind(column(fills, |one| one.no))
    .bind(column(fills, |one| one.body))
    .execute(connection)
    .await?;
    Ok(())
}

/// Takes bodies away, and notes them for whoever rewrites segments.
async fn drops(connection: &mut PgConnection, drops: &[(i64, i64)]) -> Result<(), sqlx::Error> {
    sqlx::query(
        "WITH dropped AS (
             SELECT * FROM unnest($1::bigint[], $2::bigint[]) AS d (space, no)
         ), bodies AS (
             UPDATE versions v SET body = NULL FROM dropped
             WHERE v.space = dropped.space AND v.no = dropped.no
         ), withheld AS (
             DELETE FROM withheld w USING dropped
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

/// New heads, and the spaces' rows: counters, numbers given, since when it waits for a
/// segment, since when a file is to be deleted or fetched, the read key.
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
             to_segment_since = CASE
                 WHEN new.to_segment OR (new.in_bucket AND s.to_restore IS NULL)
                 THEN coalesce(s.to_segment_since, clock_timestamp())
                 ELSE s.to_segment_since END,
             to_compact_since = CASE WHEN new.drops
                 THEN coalesce(s.to_compact_since, clock_timestamp())
                 ELSE s.to_compact_since END,
             file_names = new.file_names,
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
                     last_note, to_segment, drops, read_key, file_names, file_bytes, in_bucket)
         WHERE s.space = new.space",
    )
    .bind(column(heads, |one| one.space))
    .bind(column(heads, |one| one.key))
    .bind(column(heads, |one| one.current))
    .bind(column(heads, |one| one.first))
    .bind(column(spaces, |one| one.space.space))
    .bind(column(spaces, |one| {
        to_integer(one.counted.bytes_in) - to_integer(one.counted.bytes_out)
    }))
    .bind(column(spaces, |one| to_integer(one.counted.versions)))
    .bind(column(spaces, |one| one.space.last_version))
    .bind(column(spaces, |one| one.space.last_collection))
    .bind(column(spaces, |one| one.space.last_account))
    .bind(column(spaces, |one| one.space.last_note))
    .bind(column(spaces, |one| one.to_segment))
    .bind(column(spaces, |one| one.drops))
    .bind(column(spaces, |one| {
        one.read_key.as_ref().map(ToString::to_string)
    }))
    .bind(column(spaces, |one| one.space.file_names))
    .bind(column(spaces, |one| one.file_bytes))
    .bind(column(spaces, |one| one.in_bucket))
    .execute(connection)
    .await?;
    Ok(())
}
