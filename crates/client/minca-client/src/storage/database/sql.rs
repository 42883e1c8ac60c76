//! Runs cached statements, and converts ids and versions to and from columns.

use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::version::Version;
use rusqlite::types::FromSqlError;
use rusqlite::{Connection, OptionalExtension, Params, Result, Row};

/// A borrowed connection.
#[derive(Clone, Copy)]
pub(crate) struct Sql<'a>(pub(super) &'a Connection);

impl Sql<'_> {
    /// Returns the number of changed rows.
    pub(crate) fn execute(self, sql: &str, params: impl Params) -> Result<usize> {
        self.0.prepare_cached(sql)?.execute(params)
    }

    /// Returns the new row's number.
    pub(crate) fn insert(self, sql: &str, params: impl Params) -> Result<i64> {
        self.0.prepare_cached(sql)?.insert(params)
    }

    pub(crate) fn exists(self, sql: &str, params: impl Params) -> Result<bool> {
        self.0.prepare_cached(sql)?.exists(params)
    }

    pub(crate) fn first<T>(
        self,
        sql: &str,
        params: impl Params,
        convert: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.0
            .prepare_cached(sql)?
            .query_row(params, convert)
            .optional()
    }

    pub(crate) fn all<T>(
        self,
        sql: &str,
        params: impl Params,
        convert: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.0
            .prepare_cached(sql)?
            .query_map(params, convert)?
            .collect()
    }
}

/// Returns the error for a column that cannot be parsed, which means that the database is damaged.
pub(crate) fn malformed() -> rusqlite::Error {
    FromSqlError::InvalidType.into()
}

pub(crate) fn id_column(row: &Row<'_>, index: usize) -> Result<ContentId> {
    ContentId::parse(row.get_ref(index)?.as_str()?).map_err(|_| malformed())
}

pub(crate) fn checksum(json: &[u8]) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, json)
}

/// Returns the bytes in a column if they match the checksum in the next one.
pub(crate) fn checked_column<'a>(row: &'a Row<'_>, index: usize) -> Result<&'a [u8]> {
    let bytes = row.get_ref(index)?.as_blob()?;
    let is_intact = row.get(index + 1).ok() == Some(checksum(bytes));
    is_intact.then_some(bytes).ok_or_else(malformed)
}

pub(crate) fn version_column(row: &Row<'_>, index: usize) -> Result<Version> {
    let json = from_slice(row.get_ref(index)?.as_blob()?, MAX_MESSAGE_DEPTH);
    Version::from_json(json.map_err(|_| malformed())?).map_err(|_| malformed())
}
