//! Statements that apply to a list of rows, with one call to the database for any number of them.
//!
//! In a statement's text, `$rows` stands for the list, as a table named `requested`. Postgres
//! receives one array per column, or [scalars](Binding::Scalars) for a single row. SQLite runs the
//! statement once for each row, so no statement may combine the rows or order them. Name the list's
//! columns as `requested.NAME`, or all of them as `*` after `INSERT INTO`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::RwLock;

use super::dialect::Sql;
use super::param::{Scalar, SqlType, Value};

/// The placeholder in a statement's text that is replaced by the list of rows, as a table named
/// `requested`.
pub(crate) const ROWS: &str = "$rows";

/// How the lists of one call are passed to Postgres.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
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
    action: Action,
    pub(crate) len: usize,
    pub(crate) columns: Vec<Column<'a>>,
}

/// What a statement does with its list.
enum Action {
    Insert(&'static str),
    Delete(&'static str),
    /// Runs a constant text.
    Run(Sql),
}

/// A list statement without its rows. There is one for each place that builds a list, so its texts
/// are composed only once.
pub(crate) struct Shape {
    pub(crate) sql: Sql,
    pub(crate) columns: Vec<(&'static str, SqlType)>,
    pub(crate) sqlite: OnceLock<String>,
}

/// An action's kind, and the address and length of its table's name or text.
type ShapeKey = (u8, usize, usize);

static SHAPES: RwLock<BTreeMap<ShapeKey, Vec<&Shape>>> = RwLock::new(BTreeMap::new());

impl ListStatement<'_> {
    /// The target table, if the statement only inserts the rows unchanged. Postgres can then use
    /// `COPY`.
    pub(crate) fn inserts_into(&self) -> Option<&'static str> {
        match self.action {
            Action::Insert(table) => Some(table),
            Action::Delete(_) | Action::Run(_) => None,
        }
    }

    pub(crate) fn shape(&self) -> &'static Shape {
        let (kind, text) = match &self.action {
            Action::Insert(table) => (0, *table),
            Action::Delete(table) => (1, *table),
            Action::Run(Sql::Portable(text)) => (2, &**text),
            Action::Run(Sql::PerDatabase { sqlite, .. }) => (3, *sqlite),
        };
        let key = (kind, text.as_ptr().addr(), text.len());
        let columns = || {
            self.columns
                .iter()
                .map(|column| (column.name, column.sql_type))
        };
        let matches = |shape: &&Shape| shape.columns.iter().copied().eq(columns());
        let find = |shapes: &Vec<&'static Shape>| shapes.iter().copied().find(matches);
        if let Some(shape) = SHAPES.read().get(&key).and_then(find) {
            return shape;
        }

        let names = names(&self.columns);
        let sql = match &self.action {
            Action::Insert(table) => Sql::generated(format!(
                "INSERT INTO {table} ({names}) SELECT * FROM {ROWS}"
            )),
            Action::Delete(table) => Sql::generated(format!(
                "DELETE FROM {table} WHERE ({names}) IN (SELECT * FROM {ROWS})"
            )),
            Action::Run(sql) => sql.clone(),
        };
        let shape = Box::leak(Box::new(Shape {
            sql,
            columns: columns().collect(),
            sqlite: OnceLock::new(),
        }));
        SHAPES.write().entry(key).or_default().push(shape);
        shape
    }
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
        // An empty list never reaches the database. Only the tests of query plans need its columns.
        if !values.is_empty() || cfg!(test) {
            self.columns.push(Column {
                name,
                sql_type: T::TYPE,
                values: Box::new(values),
            });
        }
        self
    }

    /// Pairs the list with a constant statement, which has no parameter other than `$rows`.
    pub(crate) fn statement(self, sql: impl Into<Sql>) -> ListStatement<'a> {
        let sql = sql.into();
        debug_assert!(!matches!(sql, Sql::Portable(Cow::Owned(_))));
        self.finish(Action::Run(sql))
    }

    /// Returns a statement that inserts the list's rows into `table`. Each column of the list must
    /// have the name and the exact type of a column of `table`.
    pub(crate) fn insert_into(self, table: &'static str) -> ListStatement<'a> {
        self.finish(Action::Insert(table))
    }

    /// Deletes the table's rows that match in all of the list's columns.
    pub(crate) fn delete_from(self, table: &'static str) -> ListStatement<'a> {
        self.finish(Action::Delete(table))
    }

    fn finish(self, action: Action) -> ListStatement<'a> {
        ListStatement {
            action,
            len: self.rows.len(),
            columns: self.columns,
        }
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
