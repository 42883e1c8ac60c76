//! Runs list statements on SQLite. Each is one call to the connection's thread.

use std::fmt::Write;

use sqlx::{AssertSqlSafe, SqliteConnection, SqliteExecutor};

use super::error::{batch_rejection, store_error};
use super::query::SqliteQuery;
use crate::error::StoreResult;
use crate::sql::backend::WriteError;
use crate::sql::list::{ListStatement, ROWS};
use crate::sql::param::{SqlType, Value};
use crate::sql::row::Row;

pub(super) async fn fetch(
    executor: impl SqliteExecutor<'_>,
    statement: &ListStatement<'_>,
) -> StoreResult<Vec<Row>> {
    let rows = build(statement).fetch_all(executor).await;
    let rows = rows.map_err(store_error)?;
    Ok(rows.into_iter().map(Row::Sqlite).collect())
}

pub(super) async fn write(
    connection: &mut SqliteConnection,
    statements: &[ListStatement<'_>],
) -> Result<(), WriteError> {
    for statement in statements.iter().filter(|statement| statement.len > 0) {
        if let Err(error) = build(statement).execute(&mut *connection).await {
            return Err(match batch_rejection(&error) {
                Some(reason) => WriteError::Rejected(reason),
                None => WriteError::Store(store_error(error)),
            });
        }
    }
    Ok(())
}

/// The statement's text. `?1` is the JSON array, in which a string takes two elements: its 1-based
/// offset in `?2` and its length.
pub(super) fn text(statement: &ListStatement<'_>) -> String {
    let mut elements = (0..).map(|index| format!("value ->> {index}"));
    let mut next = || elements.next().unwrap_or_default();
    let columns = statement.columns.iter().map(|column| {
        let value = match column.sql_type {
            SqlType::Bool | SqlType::Int32 | SqlType::Integer => next(),
            SqlType::Bytes => format!("substr(?2, {}, {})", next(), next()),
            SqlType::Text => format!("CAST(substr(?2, {}, {}) AS TEXT)", next(), next()),
        };
        format!("{value} AS {}", column.name)
    });
    let columns = columns.collect::<Vec<_>>().join(", ");
    let rows = format!("(SELECT {columns} FROM jsonb_each(?1) AS element) AS requested");
    let sql = statement.sql.clone().for_sqlite();
    sql.as_str().replace(ROWS, &rows)
}

fn build(statement: &ListStatement<'_>) -> SqliteQuery {
    // `substr` of an empty blob is NULL, so `strings` starts with padding.
    let (mut json, mut strings) = (String::from("["), vec![0]);
    for row in 0..statement.len {
        json.push_str(if row == 0 { "[" } else { ",[" });
        for column in &statement.columns {
            let mut append = |string: &[u8]| {
                let offset = strings.len() + 1;
                strings.extend_from_slice(string);
                write!(json, "{offset},{},", string.len())
            };
            // Writing to a `String` cannot fail.
            let _ = match (column.value(row), column.sql_type) {
                (Value::Text(text), _) => append(text.as_bytes()),
                (Value::Bytes(bytes), _) => append(bytes),
                (Value::Null, SqlType::Text | SqlType::Bytes) => json.write_str("null,null,"),
                (Value::Null, _) => json.write_str("null,"),
                (Value::Bool(value), _) => write!(json, "{},", u8::from(value)),
                (Value::Integer(value), _) => write!(json, "{value},"),
            };
        }
        json.pop();
        json.push(']');
    }
    json.push(']');
    let query = sqlx::query(AssertSqlSafe(text(statement)));
    query.bind(json).bind(strings)
}
