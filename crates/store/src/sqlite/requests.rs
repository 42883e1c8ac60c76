//! Signed requests that were accepted, so that none is done twice (08 §5.3).

use hosting::request::ReplayKey;
use sqlx::{SqliteConnection, SqlitePool};

use super::error::store_error;
use crate::codec::to_integer;
use crate::subscriptions::FORGOTTEN_AT_ONCE;
use crate::{AcceptedRequest, StoreError};

pub(super) const FORGET: &str = "DELETE FROM accepted_requests WHERE key IN (
    SELECT key FROM accepted_requests WHERE remember_until < min(?1,
        coalesce((SELECT trusted FROM retention_clock WHERE id = 1), ?1))
    ORDER BY remember_until LIMIT ?2)";

/// One that is over counts as forgotten already.
const REMEMBER: &str = "INSERT INTO accepted_requests (key, remember_until)
    VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET remember_until = excluded.remember_until
    WHERE accepted_requests.remember_until < ?3";

/// Whether the request is new, and so remembered from now on.
pub(super) async fn remember(
    connection: &mut SqliteConnection,
    request: &AcceptedRequest,
) -> Result<bool, StoreError> {
    sqlx::query(FORGET)
        .bind(to_integer(request.now))
        .bind(FORGOTTEN_AT_ONCE)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let remembered = sqlx::query(REMEMBER)
        .bind(request.key.0.as_slice())
        .bind(to_integer(request.expires_at))
        .bind(to_integer(request.now))
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(remembered.rows_affected() > 0)
}

pub(super) async fn has_accepted(
    readers: &SqlitePool,
    request: &ReplayKey,
    now: u64,
) -> Result<bool, StoreError> {
    let found: Option<i64> = sqlx::query_scalar(
        "SELECT remember_until FROM accepted_requests WHERE key = ?1 AND remember_until >= ?2",
    )
    .bind(request.0.as_slice())
    .bind(to_integer(now))
    .fetch_optional(readers)
    .await
    .map_err(store_error)?;
    Ok(found.is_some())
}
