//! Runs on SQLite the statements that the `sql` module defines for both databases.

use minca_record::hex;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ToSql};
use sqlx::SqlStr;

use super::pool::{Handle, Pool};
use super::row::Table;
use crate::error::{StoreError, StoreResult};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::{Param, Params, Value, column};
use crate::sql::row::Row;

/// Statements with their parameters. Each statement runs once for each row of parameters.
pub(super) struct Query<'a> {
    /// The statements, separated by semicolons.
    sql: SqlStr,
    rows: usize,
    /// The rows of parameters, one after another.
    values: Vec<Value<'a>>,
}

#[derive(Default)]
pub(super) struct Output {
    pub(super) rows: Vec<Row>,
    /// The number of rows that were inserted, updated or deleted.
    pub(super) affected: u64,
}

impl<'a> Query<'a> {
    /// Runs once. SQLite has no arrays, so an array parameter becomes JSON.
    pub(super) fn new(sql: impl Into<Sql>, params: Params<'a>) -> Query<'a> {
        let values = params.iter().map(|param| match param.to_param() {
            Param::Scalar(_, value) => value,
            Param::Array(_, values) => Value::Text(to_json(&values).into()),
            Param::Repeated(repeated) => Value::Integer(repeated.space),
        });
        Query {
            sql: sql.into().for_sqlite(),
            rows: 1,
            values: values.collect(),
        }
    }

    /// Runs once for each element of the array parameters.
    pub(super) fn batch(sql: Sql, params: Params<'a>) -> Query<'a> {
        let params = column(params, |param| param.to_param());
        let rows = params.iter().find_map(|param| match param {
            Param::Array(_, values) => Some(values.len()),
            Param::Scalar(..) | Param::Repeated(_) => None,
        });
        let rows = rows.unwrap_or(0);
        let values = (0..rows).flat_map(|row| {
            params.iter().map(move |param| match param {
                Param::Scalar(_, value) => value.clone(),
                Param::Array(_, values) => values.get(row).cloned().unwrap_or(Value::Null),
                Param::Repeated(repeated) => Value::Integer(repeated.space),
            })
        });
        Query {
            sql: sql.for_sqlite(),
            rows,
            values: values.collect(),
        }
    }

    /// Runs once for each row of the list.
    pub(super) fn list(statement: &'a ListStatement<'_>) -> Query<'a> {
        let mut values = Vec::with_capacity(statement.len * statement.columns.len());
        for row in 0..statement.len {
            values.extend(statement.columns.iter().map(|column| column.value(row)));
        }
        Query {
            sql: SqlStr::from_static(super::list::text(statement)),
            rows: statement.len,
            values,
        }
    }

    pub(super) fn into_owned(self) -> Query<'static> {
        Query {
            sql: self.sql,
            rows: self.rows,
            values: self.values.into_iter().map(Value::into_owned).collect(),
        }
    }

    /// Adds the result rows of `sql` to `table`. Returns the number of affected rows.
    fn run_statement(
        &self,
        sql: &str,
        connection: &Connection,
        table: &mut Table,
    ) -> rusqlite::Result<u64> {
        let mut statement = connection.prepare_cached(sql)?;
        let width = self.values.len() / self.rows.max(1);
        let used = statement.parameter_count().min(width);
        let mut affected = 0;
        for row in 0..self.rows {
            for (value, number) in self.values[row * width..][..used].iter().zip(1_usize..) {
                statement.raw_bind_parameter(number, value)?;
            }
            let mut results = statement.raw_query();
            while let Some(result) = results.next()? {
                table.push(result)?;
            }
            drop(results);
            if !statement.readonly() {
                affected += connection.changes();
            }
        }
        Ok(affected)
    }

    fn run_into(&self, connection: &Connection, output: &mut Output) -> rusqlite::Result<()> {
        for sql in self.sql.as_str().split_terminator(';') {
            let mut table = Table::default();
            output.affected += self.run_statement(sql, connection, &mut table)?;
            table.move_rows_to(&mut output.rows);
        }
        Ok(())
    }

    pub(super) fn run(&self, connection: &Connection) -> StoreResult<Output> {
        Ok(run_all(std::slice::from_ref(self), connection)?)
    }
}

fn run_all(queries: &[Query<'_>], connection: &Connection) -> rusqlite::Result<Output> {
    let mut output = Output::default();
    for query in queries {
        query.run_into(connection, &mut output)?;
    }
    record_call(output.affected.max(output.rows.len() as u64));
    Ok(output)
}

/// The cost test counts these events.
pub(super) fn record_call(rows: u64) {
    tracing::trace!(target: "store::sqlite", rows, "called SQLite");
}

/// Runs several reads on one snapshot of the database, which also saves a lock for each.
pub(super) fn in_snapshot<T>(
    connection: &Connection,
    read: impl FnOnce() -> StoreResult<T>,
) -> StoreResult<T> {
    if !connection.is_autocommit() {
        return read();
    }
    connection.prepare_cached("BEGIN")?.execute(())?;
    let result = read();
    if !connection.is_autocommit() {
        connection.prepare_cached("COMMIT")?.execute(())?;
    }
    result
}

impl Pool {
    /// Runs `query` on a free connection.
    pub(super) async fn run(&self, query: Query<'_>) -> StoreResult<Output> {
        self.acquire().await?.run_once(query).await
    }
}

impl Handle {
    /// Runs `queries` in order, with at most one hand-over.
    pub(super) async fn run_all<E>(&self, queries: Vec<Query<'_>>) -> Result<Output, E>
    where
        E: From<StoreError> + From<rusqlite::Error> + Send + 'static,
    {
        if self.is_here() {
            return self.call_here(|connection| Ok(run_all(&queries, connection)?));
        }
        let queries: Vec<_> = queries.into_iter().map(Query::into_owned).collect();
        self.call(move |connection| Ok(run_all(&queries, connection)?))
            .await
    }

    pub(super) async fn run(&self, query: Query<'_>) -> StoreResult<Output> {
        self.run_all(vec![query]).await
    }

    /// Runs `query`, and then frees the connection.
    pub(super) async fn run_once(self, query: Query<'_>) -> StoreResult<Output> {
        let query = query.into_owned();
        self.call_once(move |connection| match query.rows {
            0 | 1 => query.run(connection),
            _ => in_snapshot(connection, || query.run(connection)),
        })
        .await
    }
}

impl ToSql for Value<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Value::Null => ValueRef::Null,
            Value::Bool(value) => ValueRef::Integer(i64::from(*value)),
            Value::Integer(value) => ValueRef::Integer(*value),
            Value::Text(text) => ValueRef::Text(text.as_bytes()),
            Value::Bytes(bytes) => ValueRef::Blob(bytes),
        }))
    }
}

/// A JSON array, with byte strings in hex.
fn to_json(values: &[Value<'_>]) -> String {
    let values = values.iter().map(|value| match value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(value) => (*value).into(),
        Value::Integer(value) => (*value).into(),
        Value::Text(text) => text.as_ref().into(),
        Value::Bytes(bytes) => hex::encode(bytes).into(),
    });
    serde_json::Value::Array(values.collect()).to_string()
}
