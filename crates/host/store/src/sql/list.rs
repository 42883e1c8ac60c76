//! Statements that apply to a list of rows, with one call to the database for any number of them.
//!
//! In a statement's text, `$rows` stands for the list, as a table named `requested`. Postgres
//! receives one array per column. SQLite receives two parameters: a JSON array of rows, and a
//! buffer with all text and byte strings. The JSON refers to each string by its range in the
//! buffer, so that nothing is escaped or hex-encoded. A list with a single row is bound as
//! [scalars](Binding::Scalars) instead.

use super::dialect::Sql;
use super::param::{Scalar, SqlType, Value};

/// The placeholder in a statement's text that is replaced by the list of rows, as a table named
/// `requested`.
pub(crate) const ROWS: &str = "$rows";

/// How the lists of one call are passed to the database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Binding {
    /// Each column is bound as a single value, which requires a list of one row. Postgres then
    /// opens only the one partition of each table that the row belongs to.
    Scalars,
    Arrays,
}

impl Binding {
    /// Chooses one binding for all of `statements`: scalars if every list has exactly one row, and
    /// arrays otherwise. Postgres runs the statements as one combined statement. Choosing a binding
    /// for each list would create many more variants of that statement, and each connection would
    /// keep them all prepared.
    pub(crate) fn of<'s, 'a: 's>(
        statements: impl IntoIterator<Item = &'s ListStatement<'a>>,
    ) -> Binding {
        if statements.into_iter().all(|statement| statement.len == 1) {
            Binding::Scalars
        } else {
            Binding::Arrays
        }
    }
}

/// Builds a [`ListStatement`] from projections of `rows`.
pub(crate) struct List<'a, R> {
    rows: &'a [R],
    columns: Vec<Column<'a>>,
}

/// An SQL statement, with the list of rows that its `$rows` placeholder stands for.
pub(crate) struct ListStatement<'a> {
    pub(crate) sql: Sql,
    /// The target table, if the statement only inserts the rows unchanged. Postgres can then use
    /// `COPY`.
    pub(crate) inserts_into: Option<&'static str>,
    pub(crate) len: usize,
    pub(crate) columns: Vec<Column<'a>>,
}

/// One column of a list.
pub(crate) struct Column<'a> {
    pub(crate) name: &'static str,
    pub(crate) sql_type: SqlType,
    values: Box<dyn Values + 'a>,
}

trait Values: Send + Sync {
    fn value(&self, index: usize) -> Value<'_>;
}

impl<T: Scalar + Send> Values for Vec<T> {
    fn value(&self, index: usize) -> Value<'_> {
        self.get(index).map_or(Value::Null, T::value)
    }
}

impl Column<'_> {
    pub(crate) fn value(&self, index: usize) -> Value<'_> {
        self.values.value(index)
    }
}

impl<'a, R> List<'a, R> {
    pub(crate) fn of(rows: &'a [R]) -> List<'a, R> {
        let columns = Vec::new();
        List { rows, columns }
    }

    /// Adds the column `name`, whose value in each row is the result of `project`.
    pub(crate) fn with<T: Scalar + Send + 'a>(
        self,
        name: &'static str,
        project: impl Fn(&'a R) -> T,
    ) -> Self {
        let values = self.rows.iter().map(project).collect();
        self.with_values(name, values)
    }

    /// Adds the column `position`, which numbers the rows from 0.
    pub(crate) fn with_position(self) -> Self {
        let positions = (0..self.rows.len()).collect();
        self.with_values("position", positions)
    }

    fn with_values<T: Scalar + Send + 'a>(mut self, name: &'static str, values: Vec<T>) -> Self {
        self.columns.push(Column {
            name,
            sql_type: T::TYPE,
            values: Box::new(values),
        });
        self
    }

    /// Pairs the list with a statement. The statement must have no parameter other than `$rows`.
    pub(crate) fn statement(self, sql: impl Into<Sql>) -> ListStatement<'a> {
        ListStatement {
            sql: sql.into(),
            inserts_into: None,
            len: self.rows.len(),
            columns: self.columns,
        }
    }

    /// Returns a statement that inserts the list's rows into `table`. Each column of the list must
    /// have the name and the exact type of a column of `table`.
    pub(crate) fn insert_into(self, table: &'static str) -> ListStatement<'a> {
        let names = names(&self.columns);
        let sql = format!("INSERT INTO {table} ({names}) SELECT * FROM {ROWS}");
        ListStatement {
            inserts_into: Some(table),
            ..self.statement(Sql::Standard(sql))
        }
    }

    /// Deletes the table's rows that match in all of the list's columns.
    pub(crate) fn delete_from(self, table: &'static str) -> ListStatement<'a> {
        let names = names(&self.columns);
        let sql = format!("DELETE FROM {table} WHERE ({names}) IN (SELECT * FROM {ROWS})");
        self.statement(Sql::Standard(sql))
    }
}

/// The columns' names, separated by commas.
pub(crate) fn names(columns: &[Column<'_>]) -> String {
    let names: Vec<_> = columns.iter().map(|column| column.name).collect();
    names.join(", ")
}

/// Returns a list with the columns `space` and `version`, from pairs of a space's number and a
/// version's number.
pub(crate) fn version_list(rows: &[(i64, i64)]) -> List<'_, (i64, i64)> {
    List::of(rows)
        .with("space", |(space, _)| *space)
        .with("version", |(_, no)| *no)
}
