//! Names the Postgres processes behind a wait for a lock.

use std::time::Duration;

use sqlx::{AssertSqlSafe, PgConnection, Row};

use super::error::store_error;
use crate::error::{StoreError, StoreResult};

/// The longest time for which naming the holders may delay an error.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Selects the sessions that may have blocked a wait which has just timed out. Postgres names the
/// blockers only during the wait. Such a session holds or awaits more than a reader's lock, in a
/// transaction older than the timeout. The start of another role's transaction may be hidden.
const LONG_HOLDERS: &str = "SELECT pid FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid()
        AND coalesce(xact_start < now() - current_setting('lock_timeout')::interval, state IS NULL)
        AND pid IN (SELECT pid FROM pg_locks
            WHERE locktype IN ('relation', 'advisory') AND mode <> 'AccessShareLock')
    ORDER BY xact_start";

/// Whether a statement gave up waiting for a lock, after `lock_timeout` or in a deadlock.
pub(super) fn is_lock_failure(error: &StoreError) -> bool {
    let states = ["(SQLSTATE 55P03)", "(SQLSTATE 40P01)"];
    matches!(error, StoreError::Aborted(cause) if states.iter().any(|state| cause.ends_with(state)))
}

/// Names the processes that block the session `pid` now.
pub(super) async fn find_blockers(
    connection: &mut PgConnection,
    pid: i32,
) -> StoreResult<Option<String>> {
    let blockers = format!("SELECT DISTINCT unnest(pg_blocking_pids({pid})) AS pid ORDER BY 1");
    describe(connection, &blockers).await
}

/// Names the processes that have held locks for longer than the session's `lock_timeout`.
pub(super) async fn find_long_holders(
    connection: &mut PgConnection,
) -> StoreResult<Option<String>> {
    describe(connection, LONG_HOLDERS).await
}

/// Adds the result of [`find_long_holders`] to the cause of a lock failure.
pub(super) fn with_holders(error: StoreError, holders: Option<String>) -> StoreError {
    match (error, holders) {
        (StoreError::Aborted(cause), Some(holders)) => {
            StoreError::Aborted(format!("{cause}. The oldest locks belong to {holders}"))
        }
        (error, _) => error,
    }
}

/// Describes the first few processes that `pids` selects. A prepared transaction has the id 0.
async fn describe(connection: &mut PgConnection, pids: &str) -> StoreResult<Option<String>> {
    let sql = format!(
        "SELECT string_agg(CASE WHEN pid = 0 THEN 'a prepared transaction' ELSE concat(
            'Postgres process ', pid,
            (SELECT ' (' || nullif(application_name, '') || ')' FROM pg_stat_get_activity(found.pid))
        ) END, ', ') FROM ({pids} LIMIT 3) AS found"
    );
    let row = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_one(connection);
    let described = row.await.and_then(|row| row.try_get(0));
    described.map_err(store_error)
}
