//! Runs on SQLite the statements that the `sql` module defines for both databases.

use sqlx::query::Query;
use sqlx::sqlite::SqliteArguments;
use sqlx::{SqlStr, Sqlite, SqliteConnection, SqliteExecutor};

use super::error::store_error;
use super::json::values_json;
use crate::error::StoreResult;
use crate::sql::dialect::Sql;
use crate::sql::param::{Param, Params, Value, column};
use crate::sql::row::Row;

pub(super) type SqliteQuery = Query<'static, Sqlite, SqliteArguments>;

pub(super) async fn fetch(
    executor: impl SqliteExecutor<'_>,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<Vec<Row>> {
    let rows = build(sql, params).fetch_all(executor).await;
    Ok(rows
        .map_err(store_error)?
        .into_iter()
        .map(Row::Sqlite)
        .collect())
}

pub(super) async fn execute(
    executor: impl SqliteExecutor<'_>,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<u64> {
    let result = build(sql, params).execute(executor).await;
    Ok(result.map_err(store_error)?.rows_affected())
}

/// Runs `sql` once for each element of the array parameters. The nth execution binds the nth
/// element of each array. Returns the total number of affected rows.
pub(super) async fn execute_batch(
    connection: &mut SqliteConnection,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<u64> {
    let sql = sql.for_sqlite();
    let params = column(params, |param| param.to_param());
    let rows = params.iter().find_map(|param| match param {
        Param::Array(_, values) => Some(values.len()),
        Param::Scalar(..) | Param::Repeated(_) => None,
    });
    let mut affected = 0;
    for index in 0..rows.unwrap_or(0) {
        let result = build_row(sql.clone(), &params, index)
            .execute(&mut *connection)
            .await;
        affected += result.map_err(store_error)?.rows_affected();
    }
    Ok(affected)
}

pub(super) fn build(sql: Sql, params: Params<'_>) -> SqliteQuery {
    let query = sqlx::query(sql.for_sqlite());
    params
        .iter()
        .fold(query, |query, param| match param.to_param() {
            Param::Scalar(_, value) => bind(query, &value),
            Param::Array(_, values) => query.bind(values_json(&values)),
            Param::Repeated(repeated) => query.bind(repeated.space),
        })
}

fn build_row(sql: SqlStr, params: &[Param<'_>], index: usize) -> SqliteQuery {
    params
        .iter()
        .fold(sqlx::query(sql), |query, param| match param {
            Param::Scalar(_, value) => bind(query, value),
            Param::Array(_, values) => bind(query, values.get(index).unwrap_or(&Value::Null)),
            Param::Repeated(repeated) => query.bind(repeated.space),
        })
}

pub(super) fn bind(query: SqliteQuery, value: &Value<'_>) -> SqliteQuery {
    match value {
        Value::Null => query.bind(None::<i64>),
        Value::Bool(value) => query.bind(*value),
        Value::Integer(value) => query.bind(*value),
        Value::Text(text) => query.bind(&**text),
        Value::Bytes(bytes) => query.bind(*bytes),
    }
}
