//! Writes a version's row together with the rows that depend on it.

use minca_record::version::Version;
use minca_sync::sum::Sum;
use rusqlite::{Result, params};

use super::{confirmations, file_references, lines, mirror_index, twins};
use crate::storage::database::sql::{Sql, checksum, malformed};

/// A version's JSON, and its body's place there. Reading a record parses only the body.
struct Encoded {
    json: Vec<u8>,
    body_start: usize,
    body_length: usize,
}

impl Encoded {
    fn new(version: &Version) -> Encoded {
        let json = version.encode();
        let body = version.body_json().unwrap_or_default();
        Encoded {
            body_start: memchr::memmem::find(&json, body).unwrap_or(0),
            body_length: body.len(),
            json,
        }
    }
}

pub(super) fn last_revision(sql: Sql<'_>, space: i64) -> Result<u64> {
    let query = "SELECT revision FROM versions WHERE space = ?1 ORDER BY revision DESC";
    Ok(sql.first(query, [space], |row| row.get(0))?.unwrap_or(0))
}

/// Returns each collection's name, row number and sum.
pub(super) fn collections(sql: Sql<'_>, space: i64) -> Result<Vec<(Box<str>, i64, Sum)>> {
    let query = "SELECT name, collection, sum, count FROM collections WHERE space = ?1";
    sql.all(query, [space], |row| {
        Ok((
            row.get(0)?,
            row.get(1)?,
            Sum::from_parts(row.get(2)?, row.get(3)?),
        ))
    })
}

/// Returns the collection's row number.
pub(super) fn save_collection(sql: Sql<'_>, space: i64, name: &str, sum: &Sum) -> Result<i64> {
    let query = "SELECT collection FROM collections WHERE space = ?1 AND name = ?2";
    let Some(row) = sql.first(query, params![space, name], |row| row.get(0))? else {
        return sql.insert(
            "INSERT INTO collections (space, name, sum, count) VALUES (?1, ?2, ?3, ?4)",
            params![space, name, sum.value(), sum.count()],
        );
    };
    sql.execute(
        "UPDATE collections SET sum = ?2, count = ?3 WHERE collection = ?1",
        params![row, sum.value(), sum.count()],
    )?;
    Ok(row)
}

/// Adds a version that is not stored in any form.
pub(super) fn insert(
    sql: Sql<'_>,
    space: i64,
    collection: i64,
    version: &Version,
    revision: u64,
    is_own: bool,
) -> Result<()> {
    let line = lines::ensure_line(sql, space, version, is_own)?;
    let encoded = Encoded::new(version);
    let row = sql.insert(
        "INSERT INTO versions (space, id, collection, key, rank, timestamp, line, position, is_stub,
                               revision, body_start, body_length, json, checksum)
         VALUES (?1, ?2, ?3, ?4, -?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14)",
        params![
            space,
            version.id().to_string(),
            collection,
            version.key(),
            version.seq(),
            version.item().0,
            line,
            version.log().n,
            version.is_stub(),
            revision,
            encoded.body_start,
            encoded.body_length,
            encoded.json, checksum(&encoded.json)
        ],
    )?;
    lines::compare_with_neighbours(sql, space, line, row, version)?;
    twins::pair(sql, space, version)?;
    if is_own {
        confirmations::add(sql, space, version.id().digest(), collection)?;
    }
    file_references::update(sql, space, row, version)
}

/// Adds or drops a stored version's body. `revision` is `None` to keep the row's revision.
pub(super) fn replace(
    sql: Sql<'_>,
    space: i64,
    version: &Version,
    revision: Option<u64>,
) -> Result<()> {
    let query = "SELECT version FROM versions WHERE space = ?1 AND id = ?2";
    let row = sql.first(query, params![space, version.id().to_string()], |row| {
        row.get(0)
    })?;
    let row: i64 = row.ok_or_else(malformed)?;
    let encoded = Encoded::new(version);
    sql.execute(
        "UPDATE versions
         SET is_stub = ?2, revision = coalesce(?3, revision), body_start = ?4, body_length = ?5, json = ?6, checksum = ?7
         WHERE version = ?1",
        params![row, version.is_stub(), revision, encoded.body_start, encoded.body_length, encoded.json, checksum(&encoded.json)],
    )?;
    if version.is_stub() {
        mirror_index::mark_superseded(sql, row)?;
    }
    file_references::update(sql, space, row, version)
}
