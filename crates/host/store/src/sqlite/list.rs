//! Runs list statements, which take a list of input rows, on SQLite. `write` sends all of its
//! statements to the connection's thread in a single call.

use std::fmt::Write;

use sqlx::{AssertSqlSafe, SqliteConnection, SqliteExecutor};

use super::error::{batch_rejection, store_error};
use super::query::{SqliteQuery, bind};
use crate::error::StoreResult;
use crate::sql::backend::WriteError;
use crate::sql::list::{Binding, ListStatement, ROWS};
use crate::sql::param::{SqlType, Value};
use crate::sql::row::Row;

pub(super) async fn fetch(
    executor: impl SqliteExecutor<'_>,
    statement: &ListStatement<'_>,
) -> StoreResult<Vec<Row>> {
    let rows = build(&[statement], None).fetch_all(executor).await;
    let rows = rows.map_err(store_error)?;
    Ok(rows.into_iter().map(Row::Sqlite).collect())
}

/// Runs the statements whose lists are not empty, and then `last` if they all succeed.
pub(super) async fn write(
    connection: &mut SqliteConnection,
    statements: &[ListStatement<'_>],
    last: Option<&str>,
) -> Result<(), WriteError> {
    let statements: Vec<_> = statements
        .iter()
        .filter(|statement| statement.len > 0)
        .collect();
    if statements.is_empty() && last.is_none() {
        return Ok(());
    }
    let result = build(&statements, last).execute(connection).await;
    result
        .map(drop)
        .map_err(|error| match batch_rejection(&error) {
            Some(reason) => WriteError::Rejected(reason),
            None => WriteError::Store(store_error(error)),
        })
}

/// Returns the statement's text with `$rows` expanded. `parameters` counts the parameters of the
/// preceding statements. This statement's parameters are numbered after them, and added to the
/// count.
///
/// With `Binding::Arrays`, the statement has two parameters: a JSON array with one array per input
/// row, and a blob with all text and byte values concatenated. Each such value takes two elements
/// of its row's array: its 1-based offset in the blob, and its length.
pub(super) fn text(
    statement: &ListStatement<'_>,
    binding: Binding,
    parameters: &mut usize,
) -> String {
    let json = *parameters + 1;
    let strings = *parameters + 2;
    let mut elements = (0..).map(|index| format!("value ->> {index}"));
    let mut next = || elements.next().unwrap_or_default();
    let columns = statement
        .columns
        .iter()
        .zip(json..)
        .map(|(column, parameter)| {
            let value = match (binding, column.sql_type) {
                (Binding::Scalars, _) => format!("${parameter}"),
                (_, SqlType::Bool | SqlType::Int32 | SqlType::Integer) => next(),
                (_, SqlType::Bytes) => format!("substr(${strings}, {}, {})", next(), next()),
                (_, SqlType::Text) => {
                    format!("CAST(substr(${strings}, {}, {}) AS TEXT)", next(), next())
                }
            };
            format!("{value} AS {}", column.name)
        });
    let columns = columns.collect::<Vec<_>>().join(", ");
    let (count, source) = match binding {
        Binding::Scalars => (statement.columns.len(), String::new()),
        Binding::Arrays => (2, format!(" FROM jsonb_each(${json}) AS element")),
    };
    *parameters += count;
    let rows = format!("(SELECT {columns}{source}) AS requested");
    let sql = statement.sql.clone().for_sqlite();
    sql.as_str().replace(ROWS, &rows)
}

fn build(statements: &[&ListStatement<'_>], last: Option<&str>) -> SqliteQuery {
    let binding = Binding::of(statements.iter().copied());
    let mut parameters = 0;
    let texts = statements
        .iter()
        .map(|statement| text(statement, binding, &mut parameters))
        .chain(last.map(str::to_owned));
    let query = sqlx::query(AssertSqlSafe(texts.collect::<Vec<_>>().join(";")));
    statements
        .iter()
        .fold(query, |query, statement| match binding {
            Binding::Scalars => {
                let columns = statement.columns.iter();
                columns.fold(query, |query, column| bind(query, &column.value(0)))
            }
            Binding::Arrays => bind_arrays(query, statement),
        })
}

fn bind_arrays(query: SqliteQuery, statement: &ListStatement<'_>) -> SqliteQuery {
    // The statement extracts each text or byte value from `strings` with `substr`, which returns
    // NULL if the whole blob is empty. `strings` starts with a padding byte, so that empty values
    // do not become NULL.
    let mut json = String::from("[");
    let mut strings = vec![0];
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
    query.bind(json).bind(strings)
}
