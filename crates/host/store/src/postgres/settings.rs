//! Checks the server's encoding, and the settings that durability depends on.

use sqlx::postgres::PgRow;
use sqlx::{Executor, PgConnection, Row};

use super::OpenError;
use super::error::{connect_failed, store_error};

/// Refuses a database that is not in UTF-8.
pub(super) async fn check_encoding(connection: &mut PgConnection) -> Result<(), OpenError> {
    let row = connection
        .fetch_one(sqlx::raw_sql("SHOW server_encoding"))
        .await;
    let encoding: String = row
        .map_err(connect_failed)?
        .try_get(0)
        .map_err(store_error)?;
    if encoding == "UTF8" {
        return Ok(());
    }
    Err(OpenError::Encoding(encoding))
}

/// Checks in one round trip that `synchronous_commit` and `fsync` make commits durable. Every new
/// connection is checked, because a role or a database can override the server's
/// `synchronous_commit`.
pub(super) async fn check_settings(connection: &mut PgConnection) -> Result<(), OpenError> {
    let sql = "SELECT current_setting('synchronous_commit'), current_setting('fsync')";
    let row = connection
        .fetch_one(sqlx::raw_sql(sql))
        .await
        .map_err(connect_failed)?;
    check(
        &row,
        0,
        "synchronous_commit",
        "on or remote_apply",
        &["on", "remote_apply"],
    )?;
    check(&row, 1, "fsync", "on", &["on"])
}

fn check(
    row: &PgRow,
    column: usize,
    setting: &'static str,
    expected: &'static str,
    accepted: &[&str],
) -> Result<(), OpenError> {
    let found: String = row.try_get(column).map_err(store_error)?;
    if accepted.contains(&found.as_str()) {
        return Ok(());
    }
    Err(OpenError::Setting {
        setting,
        expected,
        found,
    })
}
