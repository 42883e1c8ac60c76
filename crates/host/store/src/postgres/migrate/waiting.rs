//! Keeps a migration from stalling the host while it waits for a lock.
//!
//! Postgres queues every later request for a lock behind a waiting one. So a migration waits only
//! briefly, gives up everything that it holds, and lets that queue pass before it tries again.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::{Instant, sleep};

use crate::error::StoreResult;
use crate::postgres::connect::Session;
use crate::postgres::error::store_error;
use crate::postgres::locks::{find_blockers, is_lock_failure};
use crate::postgres::{OpenError, PostgresOptions};

/// How long [`migrate`](super::migrate) keeps trying to get its locks.
pub const DEFAULT_LOCK_WAIT: Duration = Duration::from_secs(120);

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Several looks fit into one `lock_timeout`.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

const UNKNOWN_HOLDER: &str = "another Postgres process";

/// A statement has no time limit, because a migration may be slow. The other settings end the
/// session, with its locks, once this program is killed, frozen or cut off. Postgres on Windows
/// cannot check the connection during a statement.
const LIMITS: &str = "SET lock_timeout = '1s';
    SET idle_in_transaction_session_timeout = '30s';
    SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3;
    DO $$ BEGIN SET client_connection_check_interval = '500ms';
    EXCEPTION WHEN invalid_parameter_value OR undefined_object THEN NULL; END $$";

/// Runs `attempt` on a new connection, and again for `limit` while it fails to get a lock. Calls
/// `report` with each new holder, while no connection has a lock.
pub(super) async fn retry_while_locked<T>(
    options: &PostgresOptions,
    limit: Duration,
    report: &mut dyn FnMut(&str),
    attempt: impl AsyncFn(PgConnection) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let pid = Cell::new(0);
    let holder = RefCell::new(None);
    let attempts = async {
        let mut deadline = None;
        let mut reported = None;
        loop {
            let session = Session {
                settings: Vec::new(),
                ..options.session()
            };
            let mut connection = options.connector.connect(session).await?;
            pid.set(set_limits(&mut connection).await?);
            match attempt(connection).await {
                Err(OpenError::Store(error)) if is_lock_failure(&error) => {}
                result => return result,
            }

            let holder = holder.take().or_else(|| reported.clone());
            let holder = holder.unwrap_or_else(|| UNKNOWN_HOLDER.to_owned());
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + limit) {
                return Err(OpenError::Locked(holder));
            }
            if reported.as_ref() != Some(&holder) {
                report(&holder);
                reported = Some(holder);
            }
            sleep(RETRY_PAUSE).await;
        }
    };

    // A migration must also work without a second connection, so the watch ignores its failures.
    let watch = async {
        loop {
            sleep(LOOK_INTERVAL).await;
            let _ = watch_blockers(options, &pid, &holder).await;
            sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        result = attempts => result,
        never = watch => never,
    }
}

/// Returns the session's process id.
async fn set_limits(connection: &mut PgConnection) -> StoreResult<i32> {
    let limited = sqlx::raw_sql(LIMITS).execute(&mut *connection).await;
    limited.map_err(store_error)?;
    let pid = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(connection);
    pid.await.map_err(store_error)
}

/// Keeps the last blockers of the session `pid` in `holder`. Postgres names them only during the
/// wait, so that takes a second connection.
async fn watch_blockers(
    options: &PostgresOptions,
    pid: &Cell<i32>,
    holder: &RefCell<Option<String>>,
) -> Result<(), OpenError> {
    let session = Session {
        // Under its usual name, the session would count as a running process.
        settings: vec![("application_name", "holdfast lock watch".to_owned())],
        check_pooler: false,
        ..options.session()
    };
    let mut connection = options.connector.connect(session).await?;
    loop {
        if let Some(blockers) = find_blockers(&mut connection, pid.get()).await? {
            holder.replace(Some(blockers));
        }
        sleep(LOOK_INTERVAL).await;
    }
}
