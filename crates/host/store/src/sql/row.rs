//! Result rows of either database, and their conversion to Rust types.

use std::collections::HashMap;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::shallow::Sums;
use sqlx::postgres::{PgRow, Postgres};
use sqlx::sqlite::{Sqlite, SqliteRow};
use sqlx::{Decode, Row as _, Type, ValueRef};

use super::collection_name::unescape;
use crate::codec;
use crate::error::{StoreResult, corrupt, driver_error};
use crate::model::{Holder, Shard};

/// A result row. Columns are numbered from 0.
pub(crate) enum Row {
    Postgres(PgRow),
    Sqlite(SqliteRow),
}

impl Row {
    pub(crate) fn get<'r, T: FromColumn<'r>>(&'r self, index: usize) -> StoreResult<T> {
        T::from_column(self, index)
    }

    /// Decodes a value of `collections.name`. Invalid UTF-8 is not an error here, and yields a wrong name.
    /// The checksum of each version covers its collection's name, so the damage is detected when a version
    /// of that collection is read.
    pub(crate) fn collection_name(&self, index: usize) -> StoreResult<String> {
        let bytes = match self {
            Row::Postgres(row) => row.try_get_unchecked(index),
            Row::Sqlite(row) => row.try_get_unchecked(index),
        };
        let bytes: &[u8] = bytes.map_err(|error| driver_error(&error))?;
        Ok(unescape(&String::from_utf8_lossy(bytes)))
    }

    /// Decodes the columns `items`, `sum` and `shallow`, starting at `index`.
    pub(crate) fn sums(&self, index: usize) -> StoreResult<Sums> {
        codec::sums(self.get(index)?, self.get(index + 1)?, self.get(index + 2)?)
    }

    /// Decodes the first column as a 0-based index into the list of `len` requests that the statement was
    /// given. Fails if the index is out of range.
    pub(crate) fn position(&self, len: usize) -> StoreResult<usize> {
        let position = usize::try_from(self.integer(0)?).ok();
        let position = position.filter(|position| *position < len);
        position.ok_or_else(|| corrupt("a query returned a row that was not requested"))
    }

    /// Returns the element of `list` that this row answers. The row's first column holds that element's
    /// index.
    pub(crate) fn requested<'a, T>(&self, list: &'a [T]) -> StoreResult<&'a T> {
        Ok(&list[self.position(list.len())?])
    }

    pub(crate) fn is_null(&self, index: usize) -> StoreResult<bool> {
        let is_null = match self {
            Row::Postgres(row) => row.try_get_raw(index).map(|value| value.is_null()),
            Row::Sqlite(row) => row.try_get_raw(index).map(|value| value.is_null()),
        };
        is_null.map_err(|error| driver_error(&error))
    }

    fn decode<'r, T>(&'r self, index: usize) -> StoreResult<T>
    where
        T: Decode<'r, Postgres> + Type<Postgres> + Decode<'r, Sqlite> + Type<Sqlite>,
    {
        let value = match self {
            Row::Postgres(row) => row.try_get(index),
            Row::Sqlite(row) => row.try_get(index),
        };
        value.map_err(|error| driver_error(&error))
    }

    /// Decodes an integer of any width.
    fn integer(&self, index: usize) -> StoreResult<i64> {
        if let Row::Postgres(row) = self
            && let Ok(value) = row.try_get_raw(index)
        {
            if <i32 as Type<Postgres>>::compatible(&value.type_info()) {
                return self.decode::<i32>(index).map(i64::from);
            }
            if <i16 as Type<Postgres>>::compatible(&value.type_info()) {
                return self.decode::<i16>(index).map(i64::from);
            }
        }
        self.decode(index)
    }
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
    bool => |row, index| row.decode(index);
    &'r str => |row, index| row.decode(index);
    String => |row, index| row.decode(index);
    &'r [u8] => |row, index| row.decode(index);
    Vec<u8> => |row, index| row.decode(index);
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

/// Implements [`FromRow`] for a struct with one column per field. List the fields in the order of the
/// statement's columns.
macro_rules! impl_from_row {
    ($type:ident { $($field:ident),+ $(,)? }) => {
        impl $crate::sql::row::FromRow for $type {
            fn from_row(row: $crate::sql::row::Row) -> $crate::error::StoreResult<$type> {
                let mut columns = $crate::sql::row::ColumnReader::new(&row);
                Ok($type { $($field: columns.read()?),+ })
            }
        }
    };
}
pub(crate) use impl_from_row;

/// Decodes the columns of a row from left to right, for [`impl_from_row`].
pub(crate) struct ColumnReader<'r> {
    row: &'r Row,
    next_index: usize,
}

impl<'r> ColumnReader<'r> {
    pub(crate) fn new(row: &'r Row) -> ColumnReader<'r> {
        ColumnReader { row, next_index: 0 }
    }

    pub(crate) fn read<T: FromColumn<'r>>(&mut self) -> StoreResult<T> {
        let value = self.row.get(self.next_index);
        self.next_index += 1;
        value
    }
}

pub(crate) fn all<T: FromRow>(rows: Vec<Row>) -> StoreResult<Vec<T>> {
    rows.into_iter().map(T::from_row).collect()
}

pub(crate) fn required<T>(row: Option<T>) -> StoreResult<T> {
    row.ok_or_else(|| driver_error(&sqlx::Error::RowNotFound))
}

/// Splits `rows` into `count` groups, one for each request, and sorts each group by `key`. Each row comes
/// paired with the 0-based index of the request that it answers.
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

/// Returns the entry of `found` for each of `spaces`, in order. A value is cloned only if its space is
/// listed more than once.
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
