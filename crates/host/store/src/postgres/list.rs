//! Runs each `ListStatement` on Postgres. Such a statement applies to a whole list of rows in one
//! call.

use std::sync::{Arc, LazyLock};

use limits::Cache;
use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, PgConnection};

use super::copy;
use super::error::{batch_rejection, store_error};
use super::query::{PgQuery, as_bytes, bind_array, bind_scalar};
use crate::error::StoreResult;
use crate::sql::backend::WriteError;
use crate::sql::list::{Binding, ListStatement, ROWS, names};
use crate::sql::param::SqlType;
use crate::sql::row::Row;

/// An insert of at least this many rows uses `COPY`. `COPY` halves the cost per row, but needs two
/// extra round trips, and each round trip costs about as much as inserting this many rows.
const MIN_COPY_ROWS: usize = 100;
/// An insert uses `COPY` if its byte strings total at least this many bytes. Without `COPY` the
/// rows are sent as array parameters, which Postgres spills to disk once they exceed `work_mem`.
/// This threshold is a quarter of the default `work_mem`, so that arrays below the threshold stay
/// in memory.
const MIN_COPY_BYTES: usize = 1 << 20;

/// A composed text's binding, and the address of each of its statements' shapes.
type TextKey = (Binding, Vec<usize>);

/// The composed texts. Commits need few of the possible combinations of their statements.
static TEXTS: LazyLock<Mutex<Cache<TextKey, Arc<str>>>> =
    LazyLock::new(|| Mutex::new(Cache::new(2 << 20)));

pub(super) async fn fetch(
    connection: &mut PgConnection,
    statement: &ListStatement<'_>,
) -> StoreResult<Vec<Row>> {
    let query = build(&[statement], |mut texts| texts.remove(0));
    let rows = query.fetch_all(connection).await.map_err(store_error)?;
    Ok(rows.into_iter().map(Row::Postgres).collect())
}

/// Runs the statements that have rows. A large insert uses `COPY`. The other statements are
/// combined into one to save round trips, because sqlx cannot pipeline statements.
pub(super) async fn write(
    connection: &mut PgConnection,
    statements: &[ListStatement<'_>],
) -> Result<(), WriteError> {
    let mut combined = Vec::new();
    for statement in statements.iter().filter(|statement| statement.len > 0) {
        if let Some(table) = statement.inserts_into()
            && (statement.len >= MIN_COPY_ROWS || blob_bytes(statement) >= MIN_COPY_BYTES)
        {
            let copied = copy::insert(connection, table, statement).await;
            copied.map_err(write_error)?;
            continue;
        }
        combined.push(statement);
    }
    if !combined.is_empty() {
        let query = build(&combined, |texts| {
            let texts = texts.iter().enumerate();
            let texts: Vec<_> = texts
                .map(|(index, text)| format!("write_{index} AS ({text})"))
                .collect();
            format!("WITH {} SELECT", texts.join(", "))
        });
        query.execute(connection).await.map_err(write_error)?;
    }
    Ok(())
}

fn blob_bytes(statement: &ListStatement<'_>) -> usize {
    let blobs = statement.columns.iter();
    let blobs = blobs.filter(|column| matches!(column.sql_type, SqlType::Bytes));
    let values = blobs.flat_map(|column| (0..statement.len).map(|row| column.value(row)));
    values
        .map(|value| as_bytes(&value).map_or(0, <[u8]>::len))
        .sum()
}

/// Returns the statement's text with `$rows` expanded. `parameters` counts the parameters of the
/// preceding statements. This statement's parameters are numbered after them, and added to the
/// count.
fn text(statement: &ListStatement<'_>, binding: Binding, parameters: &mut usize) -> String {
    let columns = statement.columns.iter().map(|column| {
        *parameters += 1;
        let element = match column.sql_type {
            SqlType::Bool => "boolean",
            SqlType::Int32 => "integer",
            SqlType::Integer => "bigint",
            SqlType::Text => "text",
            SqlType::Bytes => "bytea",
        };
        match binding {
            Binding::Scalars => format!("${parameters}::{element}"),
            Binding::Arrays => format!("${parameters}::{element}[]"),
        }
    });
    let columns = columns.collect::<Vec<_>>().join(", ");
    let names = names(&statement.columns);
    let rows = match binding {
        Binding::Scalars => format!("(SELECT {columns}) AS requested ({names})"),
        Binding::Arrays => format!("unnest({columns}) AS requested ({names})"),
    };
    let sql = statement.shape().sql.clone().for_postgres();
    sql.as_str().replace(ROWS, &rows)
}

/// `combine` makes one text of the statements' texts. A statement is either always read or always
/// written, so the cache need not tell the two apart.
fn build(statements: &[&ListStatement<'_>], combine: fn(Vec<String>) -> String) -> PgQuery {
    let binding = Binding::of(statements.iter().copied());
    let address = |statement: &&ListStatement<'_>| std::ptr::from_ref(statement.shape()).addr();
    let key = (binding, statements.iter().map(address).collect());
    let cached = TEXTS.lock().get(&key);
    let sql = cached.unwrap_or_else(|| {
        let mut parameters = 0;
        let texts = statements
            .iter()
            .map(|statement| text(statement, binding, &mut parameters));
        let sql: Arc<str> = combine(texts.collect()).into();
        TEXTS.lock().insert(key, Arc::clone(&sql), sql.len());
        sql
    });

    let mut query = sqlx::query(AssertSqlSafe(sql));
    for statement in statements {
        for column in &statement.columns {
            let values: Vec<_> = (0..statement.len).map(|row| column.value(row)).collect();
            query = match (binding, &values[..]) {
                (Binding::Scalars, [value]) => bind_scalar(query, column.sql_type, value),
                _ => bind_array(query, column.sql_type, &values),
            };
        }
    }
    query
}

fn write_error(error: sqlx::Error) -> WriteError {
    match batch_rejection(&error) {
        Some(reason) => WriteError::Rejected(reason),
        None => WriteError::Store(store_error(error)),
    }
}
