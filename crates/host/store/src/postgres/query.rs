//! Binds parameters to the statements of the database-independent `sql` module, and runs them on
//! Postgres.

use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{PgConnection, Postgres};

use super::error::store_error;
use super::pool::{Pool, Traffic};
use crate::error::StoreResult;
use crate::sql::dialect::Sql;
use crate::sql::param::{Param, Params, Repeated, SqlType, Value, column};
use crate::sql::row::Row;

pub(super) type PgQuery = Query<'static, Postgres, PgArguments>;

pub(super) async fn fetch(
    connection: &mut PgConnection,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<Vec<Row>> {
    let rows = build(sql, params).fetch_all(connection).await;
    Ok(rows
        .map_err(store_error)?
        .into_iter()
        .map(Row::Postgres)
        .collect())
}

pub(super) async fn execute(
    connection: &mut PgConnection,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<u64> {
    let result = build(sql, params).execute(connection).await;
    Ok(result.map_err(store_error)?.rows_affected())
}

pub(super) async fn fetch_pooled(
    pool: &Pool,
    traffic: Traffic,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<Vec<Row>> {
    pool.with_connection(traffic, async move |connection| {
        fetch(connection, sql, params).await
    })
    .await
}

pub(super) async fn execute_pooled(
    pool: &Pool,
    traffic: Traffic,
    sql: Sql,
    params: Params<'_>,
) -> StoreResult<u64> {
    pool.with_connection(traffic, async move |connection| {
        execute(connection, sql, params).await
    })
    .await
}

/// Binds the parameters of a statement. Every integer but an `i32` is sent as a `bigint`. Postgres
/// can compare a `bigint` with narrower indexed columns, and casts it on assignment.
fn build(sql: Sql, params: Params<'_>) -> PgQuery {
    let query = sqlx::query(sql.for_postgres());
    params
        .iter()
        .fold(query, |query, param| match param.to_param() {
            Param::Scalar(sql_type, value) => bind_scalar(query, sql_type, &value),
            Param::Array(sql_type, values) => bind_array(query, sql_type, &values),
            Param::Repeated(Repeated { space, count }) => query.bind(vec![space; count]),
        })
}

pub(super) fn bind_scalar(query: PgQuery, sql_type: SqlType, value: &Value<'_>) -> PgQuery {
    match sql_type {
        SqlType::Bool => query.bind(as_bool(value)),
        SqlType::Int32 => query.bind(as_int32(value)),
        SqlType::Integer => query.bind(as_integer(value)),
        SqlType::Text => query.bind(as_text(value)),
        SqlType::Bytes => query.bind(as_bytes(value)),
    }
}

pub(super) fn bind_array(query: PgQuery, sql_type: SqlType, values: &[Value<'_>]) -> PgQuery {
    match sql_type {
        SqlType::Bool => query.bind(column(values, as_bool)),
        SqlType::Int32 => query.bind(column(values, as_int32)),
        SqlType::Integer => query.bind(column(values, as_integer)),
        SqlType::Text => query.bind(column(values, as_text)),
        SqlType::Bytes => query.bind(column(values, as_bytes)),
    }
}

pub(super) fn as_int32(value: &Value<'_>) -> Option<i32> {
    as_integer(value)?.try_into().ok()
}

fn as_bool(value: &Value<'_>) -> Option<bool> {
    match value {
        Value::Bool(value) => Some(*value),
        _ => None,
    }
}

fn as_integer(value: &Value<'_>) -> Option<i64> {
    match value {
        Value::Integer(value) => Some(*value),
        _ => None,
    }
}

fn as_text<'a>(value: &'a Value<'_>) -> Option<&'a str> {
    match value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

pub(super) fn as_bytes<'a>(value: &'a Value<'_>) -> Option<&'a [u8]> {
    match value {
        Value::Bytes(bytes) => Some(bytes),
        _ => None,
    }
}
