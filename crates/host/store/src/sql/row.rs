//! Result rows of either database, and their conversion to Rust types.

use std::collections::HashMap;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::shallow::Sums;
use rusqlite::types::ValueRef;
use sqlx::postgres::{PgRow, Postgres};
use sqlx::{Column, Decode, Row as _, Type, ValueRef as _};

use super::collection_name::unescape;
use crate::codec;
use crate::error::{StoreResult, bad_column, corrupt, driver_error, unavailable};
use crate::model::{Holder, Shard};
use crate::sqlite::SqliteRow;

/// A result row. A column is identified by its name, or by its position counted from 0.
///
/// Use names for a row of six or more columns. Give each computed column an alias, because the two
/// databases name such columns differently. The commit path and the bulk reads of versions use
/// positions, because a name costs a search of the row's columns.
pub(crate) enum Row {
    Postgres(PgRow),
    Sqlite(SqliteRow),
}

impl Row {
    pub(crate) fn get<'r, T: FromColumn<'r>>(&'r self, column: impl ColumnKey) -> StoreResult<T> {
        T::from_column(self, column.index_in(self)?)
    }

    /// Decodes a value of `collections.name`. Invalid UTF-8 is not an error here, and yields a
    /// wrong name. The checksum of each version covers its collection's name, so the damage is
    /// detected when a version of that collection is read.
    pub(crate) fn collection_name(&self, column: impl ColumnKey) -> StoreResult<String> {
        let index = column.index_in(self)?;
        let bytes: &[u8] = match self {
            Row::Postgres(row) => row
                .try_get_unchecked(index)
                .map_err(|error| driver_error(&error))?,
            Row::Sqlite(_) => self.get(index)?,
        };
        Ok(unescape(&String::from_utf8_lossy(bytes)))
    }

    /// Decodes the columns `items`, `sum` and `shallow`, starting at `index`.
    pub(crate) fn sums(&self, index: usize) -> StoreResult<Sums> {
        codec::sums(self.get(index)?, self.get(index + 1)?, self.get(index + 2)?)
    }

    /// Decodes the first column as a 0-based index into the list of `len` requests that the
    /// statement was given. Fails if the index is out of range.
    pub(crate) fn position(&self, len: usize) -> StoreResult<usize> {
        let position = usize::try_from(self.integer(0)?).ok();
        let position = position.filter(|position| *position < len);
        position.ok_or_else(|| corrupt("a query returned a row that was not requested"))
    }

    /// Returns the element of `list` that this row answers. The row's first column holds that
    /// element's index.
    pub(crate) fn requested<'a, T>(&self, list: &'a [T]) -> StoreResult<&'a T> {
        Ok(&list[self.position(list.len())?])
    }

    pub(crate) fn column_count(&self) -> usize {
        match self {
            Row::Postgres(row) => row.len(),
            Row::Sqlite(row) => row.len(),
        }
    }

    pub(crate) fn is_null(&self, column: impl ColumnKey) -> StoreResult<bool> {
        let index = column.index_in(self)?;
        let is_null = match self {
            Row::Postgres(row) => row.try_get_raw(index).ok().map(|value| value.is_null()),
            Row::Sqlite(row) => row.value(index).map(|value| value == ValueRef::Null),
        };
        is_null.ok_or_else(bad_column)
    }

    /// `convert` decodes a value of SQLite's. A NULL there decodes as zero or empty.
    fn decode<'r, T>(
        &'r self,
        index: usize,
        convert: fn(ValueRef<'r>) -> Option<T>,
    ) -> StoreResult<T>
    where
        T: Decode<'r, Postgres> + Type<Postgres> + Default,
    {
        match self {
            Row::Postgres(row) => row.try_get(index).map_err(|error| driver_error(&error)),
            Row::Sqlite(row) => match row.value(index) {
                Some(ValueRef::Null) => Ok(T::default()),
                value => value.and_then(convert).ok_or_else(bad_column),
            },
        }
    }

    /// Decodes an integer of any width.
    fn integer(&self, index: usize) -> StoreResult<i64> {
        if let Row::Postgres(row) = self
            && let Ok(value) = row.try_get_raw(index)
        {
            if <i32 as Type<Postgres>>::compatible(&value.type_info()) {
                return self.decode::<i32>(index, |_| None).map(i64::from);
            }
            if <i16 as Type<Postgres>>::compatible(&value.type_info()) {
                return self.decode::<i16>(index, |_| None).map(i64::from);
            }
        }
        self.decode(index, |value| value.as_i64().ok())
    }
}

/// A column's position or name.
pub(crate) trait ColumnKey {
    /// Returns the column's position in `row`. Fails for a name unless exactly one column has it.
    fn index_in(self, row: &Row) -> StoreResult<usize>;
}

impl ColumnKey for usize {
    fn index_in(self, _row: &Row) -> StoreResult<usize> {
        Ok(self)
    }
}

impl ColumnKey for &'static str {
    fn index_in(self, row: &Row) -> StoreResult<usize> {
        match row {
            Row::Postgres(row) => find_column(row.columns().iter().map(Column::name), self),
            Row::Sqlite(row) => find_column(row.names(), self),
        }
    }
}

/// Returns the position of the only column called `name`. sqlx's own lookup would silently choose
/// the last of several such columns, which a join can produce.
fn find_column<'a>(names: impl Iterator<Item = &'a str>, name: &str) -> StoreResult<usize> {
    let mut matches = names.enumerate().filter(|(_, column)| *column == name);
    let count = match (matches.next(), matches.next()) {
        (Some((index, _)), None) => return Ok(index),
        (Some(_), Some(_)) => "more than one column",
        (None, _) => "no column",
    };
    // The statement is at fault. `StoreError::Corrupt` would make callers repair intact data.
    Err(unavailable(&format!(
        "a query returned {count} named `{name}`; report this as a bug"
    )))
}

/// A type that one column decodes to.
pub(crate) trait FromColumn<'r>: Sized {
    fn from_column(row: &'r Row, index: usize) -> StoreResult<Self>;
}

impl<'r, T: FromColumn<'r>> FromColumn<'r> for Option<T> {
    fn from_column(row: &'r Row, index: usize) -> StoreResult<Self> {
        if row.is_null(index)? {
            Ok(None)
        } else {
            row.get(index).map(Some)
        }
    }
}

macro_rules! impl_from_column {
    ($($type:ty => |$row:ident, $index:ident| $decode:expr;)*) => {$(
        impl<'r> FromColumn<'r> for $type {
            fn from_column($row: &'r Row, $index: usize) -> StoreResult<Self> {
                $decode
            }
        }
    )*};
}

impl_from_column! {
    bool => |row, index| row.decode(index, |value| Some(value.as_i64().ok()? != 0));
    &'r str => |row, index| row.decode(index, |value| value.as_str().ok());
    String => |row, index| row.get(index).map(str::to_owned);
    &'r [u8] => |row, index| row.decode(index, |value| value.as_bytes().ok());
    Vec<u8> => |row, index| row.decode(index, |value| Some(value.as_bytes().ok()?.to_vec()));
    i64 => |row, index| row.integer(index);
    u64 => |row, index| codec::count(row.get(index)?);
    u32 => |row, index| narrow(row.integer(index)?);
    i32 => |row, index| narrow(row.integer(index)?);
    i16 => |row, index| narrow(row.integer(index)?);
    Shard => |row, index| row.get(index).map(Shard);
    [u8; 16] => |row, index| codec::fixed_bytes(row.get(index)?);
    Holder => |row, index| row.get(index).map(Holder);
    ContentId => |row, index| codec::id(row.get(index)?);
    FileId => |row, index| codec::fixed_bytes(row.get(index)?).map(FileId::from_bytes);
    Did => |row, index| codec::did(row.get(index)?);
    SubscriptionId => |row, index| SubscriptionId::parse(row.get(index)?)
        .map_err(|_| corrupt("a subscription id is malformed"));
}

fn narrow<T: TryFrom<i64>>(value: i64) -> StoreResult<T> {
    T::try_from(value).map_err(|_| corrupt("an integer is out of range"))
}

/// A type that a whole row decodes to: a single column, a tuple of columns, or a model type.
pub(crate) trait FromRow: Sized {
    fn from_row(row: Row) -> StoreResult<Self>;
}

impl FromRow for Row {
    fn from_row(row: Row) -> StoreResult<Row> {
        Ok(row)
    }
}

impl<T: for<'r> FromColumn<'r>> FromRow for T {
    fn from_row(row: Row) -> StoreResult<T> {
        row.get(0)
    }
}

impl<A, B> FromRow for (A, B)
where
    A: for<'r> FromColumn<'r>,
    B: for<'r> FromColumn<'r>,
{
    fn from_row(row: Row) -> StoreResult<(A, B)> {
        Ok((row.get(0)?, row.get(1)?))
    }
}

/// Implements [`FromRow`] for a struct with one column per field. Each column must have its
/// field's name.
macro_rules! impl_from_row {
    ($type:ident { $($field:ident),+ $(,)? }) => {
        impl $crate::sql::row::FromRow for $type {
            fn from_row(row: $crate::sql::row::Row) -> $crate::error::StoreResult<$type> {
                Ok($type { $($field: row.get(stringify!($field))?),+ })
            }
        }
    };
}
pub(crate) use impl_from_row;

pub(crate) fn all<T: FromRow>(rows: Vec<Row>) -> StoreResult<Vec<T>> {
    rows.into_iter().map(T::from_row).collect()
}

pub(crate) fn required<T>(row: Option<T>) -> StoreResult<T> {
    row.ok_or_else(|| driver_error(&sqlx::Error::RowNotFound))
}

/// Splits `rows` into `count` groups, one for each request, and sorts each group by `key`. Each row
/// comes paired with the 0-based index of the request that it answers.
pub(crate) fn group_by_position<T, K: Ord>(
    rows: impl Iterator<Item = StoreResult<(i64, T)>>,
    count: usize,
    key: impl Fn(&T) -> K,
) -> StoreResult<Vec<Vec<T>>> {
    let mut found: Vec<Vec<T>> = (0..count).map(|_| Vec::new()).collect();
    for row in rows {
        let (index, row) = row?;
        let index = usize::try_from(index).ok();
        let found = index.and_then(|index| found.get_mut(index));
        found
            .ok_or_else(|| corrupt("a query returned a row that was not requested"))?
            .push(row);
    }
    for found in &mut found {
        found.sort_by_key(&key);
    }
    Ok(found)
}

/// Returns the entry of `found` for each of `spaces`, in order. A value is cloned only if its space
/// is listed more than once.
pub(crate) fn in_request_order<T: Clone>(
    spaces: &[ContentId],
    mut found: HashMap<ContentId, T>,
) -> Vec<Option<T>> {
    let last_positions: HashMap<&ContentId, usize> = spaces.iter().zip(0..).collect();
    let take = |(position, space): (usize, &ContentId)| {
        if last_positions.get(space) == Some(&position) {
            found.remove(space)
        } else {
            found.get(space).cloned()
        }
    };
    spaces.iter().enumerate().map(take).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use crate::error::StoreError;
    use crate::sqlite::select;

    #[test]
    fn a_column_is_found_by_name_or_position() {
        let row = select("SELECT 7 AS bytes, NULL AS since").remove(0);
        assert_eq!(row.get::<u64>("bytes").unwrap(), 7);
        assert_eq!(row.get::<u64>(0).unwrap(), 7);
        assert!(row.is_null("since").unwrap());
    }

    #[test]
    fn a_missing_or_duplicate_name_is_reported_as_a_bug() {
        let row = select("SELECT 1 AS id, 2 AS id").remove(0);
        for (name, expected) in [
            ("id", "more than one column named `id`"),
            ("bytes", "no column named `bytes`"),
        ] {
            let error = row.get::<Option<u64>>(name).unwrap_err();
            assert_matches!(error, StoreError::Unavailable(_), "{error}");
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
