//! Result rows that outlive their statement. The rows of one result share their allocations.

use std::ops::Range;
use std::sync::Arc;

use rusqlite::types::ValueRef;

use crate::sql::row::Row;

#[derive(Clone)]
enum Cell {
    Null,
    Integer(i64),
    Real(f64),
    /// A range of [`Table::bytes`].
    Text(Range<usize>),
    Blob(Range<usize>),
}

/// The rows that one statement has returned.
#[derive(Default)]
pub(super) struct Table {
    /// The columns' names, each followed by a NUL.
    names: String,
    width: usize,
    cells: Vec<Cell>,
    bytes: Vec<u8>,
}

impl Table {
    /// Copies the statement's current row.
    pub(super) fn push(&mut self, row: &rusqlite::Row<'_>) -> rusqlite::Result<()> {
        if self.width == 0 {
            let statement = row.as_ref();
            self.width = statement.column_count();
            self.names.reserve(16 * self.width);
            for index in 0..self.width {
                self.names.extend([statement.column_name(index)?, "\0"]);
            }
        }

        self.cells.reserve(self.width);
        for index in 0..self.width {
            let mut append = |bytes: &[u8]| {
                // Most results then fit into one allocation.
                self.bytes.reserve(bytes.len().max(512));
                self.bytes.extend_from_slice(bytes);
                self.bytes.len() - bytes.len()..self.bytes.len()
            };
            self.cells.push(match row.get_ref(index)? {
                ValueRef::Null => Cell::Null,
                ValueRef::Integer(value) => Cell::Integer(value),
                ValueRef::Real(value) => Cell::Real(value),
                ValueRef::Text(bytes) => Cell::Text(append(bytes)),
                ValueRef::Blob(bytes) => Cell::Blob(append(bytes)),
            });
        }
        Ok(())
    }

    pub(super) fn move_rows_to(self, rows: &mut Vec<Row>) {
        if self.width > 0 {
            let starts = (0..self.cells.len()).step_by(self.width);
            let table = Arc::new(self);
            rows.extend(starts.map(|start| {
                let table = Arc::clone(&table);
                Row::Sqlite(SqliteRow { table, start })
            }));
        }
    }
}

/// One row of a [`Table`].
pub(crate) struct SqliteRow {
    table: Arc<Table>,
    /// The index of its first cell.
    start: usize,
}

impl SqliteRow {
    pub(crate) fn len(&self) -> usize {
        self.table.width
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.table.names.split_terminator('\0')
    }

    /// `None` if the row has no such column.
    pub(crate) fn value(&self, index: usize) -> Option<ValueRef<'_>> {
        let bytes = |range: &Range<usize>| &self.table.bytes[range.clone()];
        Some(
            match self.table.cells[self.start..][..self.len()].get(index)? {
                Cell::Null => ValueRef::Null,
                Cell::Integer(value) => ValueRef::Integer(*value),
                Cell::Real(value) => ValueRef::Real(*value),
                Cell::Text(range) => ValueRef::Text(bytes(range)),
                Cell::Blob(range) => ValueRef::Blob(bytes(range)),
            },
        )
    }
}
