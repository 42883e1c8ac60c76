//! The server sessions behind a pool's connections, and the rules for abandoning one.
//!
//! To abandon a session is to fail its request and close its connection. A session is abandoned in
//! three cases: new connections lead to another server, the session's server has become read-only,
//! or the server is not working on the request that this process waits for.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, PgConnection, Row};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::error::{READ_ONLY, store_error};
use super::warnings;
use crate::error::{StoreError, StoreResult, unavailable};

const ABANDONED: &str = "a connection to Postgres went silent, or its server is no longer the \
    primary; if this persists, check the network and any proxy";

/// Selects the server's start time, the session's process id, and whether the connection goes
/// through a pooler. sqlx sends `TimeZone` and `DateStyle` as startup parameters. A pooler logs in
/// to Postgres by itself, so those parameters do not reach Postgres as startup parameters. The
/// query therefore detects a pooler if either setting did not come from the client's startup
/// parameters.
const DESCRIBE: &str = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1e6)::bigint,
    pg_backend_pid(),
    EXISTS (SELECT FROM pg_settings WHERE name IN ('TimeZone', 'DateStyle') AND source <> 'client')";

/// Identifies one run of a server, by its start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ServerId(i64);

/// The session of one connection.
pub(super) struct ServerSession {
    server: ServerId,
    pid: i32,
    is_behind_pooler: bool,
    /// When the request in flight was sent.
    busy_since: Mutex<Option<Instant>>,
    has_warned: AtomicBool,
    /// Why the session was abandoned, if it was.
    cause: OnceLock<&'static str>,
    abandoned: Notify,
}

impl ServerSession {
    pub(super) fn server(&self) -> ServerId {
        self.server
    }

    pub(super) fn is_behind_pooler(&self) -> bool {
        self.is_behind_pooler
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.cause.get().is_some()
    }

    /// Whether the server sent a warning during the last request.
    pub(super) fn has_warned(&self) -> bool {
        self.has_warned.load(Ordering::Relaxed)
    }

    fn abandon(&self, cause: &'static str) {
        self.cause.get_or_init(|| cause);
        self.abandoned.notify_one();
    }

    /// Awaits a request on this session's connection. Fails if the session is abandoned. The
    /// connection must then be closed.
    pub(super) async fn run<T, E: From<StoreError>>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        *self.busy_since.lock() = Some(Instant::now());
        let (result, has_warned) = tokio::select! {
            biased;
            () = self.abandoned.notified() => {
                return Err(unavailable(self.cause.get().unwrap_or(&ABANDONED)).into());
            }
            outcome = warnings::catch(request) => outcome,
        };
        *self.busy_since.lock() = None;
        self.has_warned.store(has_warned, Ordering::Relaxed);
        result
    }
}

/// All sessions of one store.
#[derive(Default)]
pub(super) struct Sessions(Mutex<Vec<Weak<ServerSession>>>);

impl Sessions {
    /// Registers the session of a new connection. Abandons every session on a different server,
    /// because that server has restarted or is no longer the one that new connections reach.
    pub(super) async fn register(
        &self,
        connection: &mut PgConnection,
    ) -> StoreResult<Arc<ServerSession>> {
        let row = sqlx::raw_sql(DESCRIBE).fetch_one(connection).await;
        let row = row.map_err(store_error)?;
        let session = Arc::new(ServerSession {
            server: ServerId(row.try_get(0).map_err(store_error)?),
            pid: row.try_get(1).map_err(store_error)?,
            is_behind_pooler: row.try_get(2).map_err(store_error)?,
            busy_since: Mutex::default(),
            has_warned: AtomicBool::new(false),
            cause: OnceLock::new(),
            abandoned: Notify::new(),
        });
        self.0.lock().push(Arc::downgrade(&session));
        self.abandon_if(ABANDONED, |other| other.server != session.server);
        Ok(session)
    }

    /// Looks for stuck requests. Uses `connection` to ask `server` about each request that has been
    /// in flight for at least `silence`. Abandons the request's session if the server no longer has
    /// that session. Also abandons the session if the server has been waiting for this process for
    /// `silence`, because each side is then waiting for the other. For a statement that is still
    /// transferring data, that limit is twice `silence`.
    ///
    /// # Errors
    /// Fails if the server has become read-only. All sessions on that server are then abandoned.
    pub(super) async fn check(
        &self,
        connection: &mut PgConnection,
        server: ServerId,
        silence: Duration,
    ) -> StoreResult<()> {
        let now = Instant::now();
        let is_waiting = |session: &ServerSession| {
            let since = *session.busy_since.lock();
            session.server == server && since.is_some_and(|since| since + silence <= now)
        };
        let waiting = self
            .live()
            .into_iter()
            .filter(|session| is_waiting(session));
        let pids: Vec<_> = waiting.map(|session| session.pid.to_string()).collect();

        // The query is not prepared, because a pooler may have moved this connection to another
        // Postgres session, which would not have the prepared statement.
        let sql = format!(
            "SELECT current_setting('transaction_read_only')::bool, ARRAY(
                SELECT waiting FROM unnest('{{{}}}'::int[]) AS waiting WHERE NOT EXISTS (
                    SELECT FROM pg_stat_get_activity(waiting) WHERE (wait_event_type = 'Client'
                        AND state_change < now() - interval '{} ms'
                            * CASE WHEN state = 'active' THEN 2 ELSE 1 END) IS NOT TRUE))",
            pids.join(","),
            silence.as_millis(),
        );
        let row = sqlx::raw_sql(AssertSqlSafe(sql))
            .fetch_one(connection)
            .await;
        let row = row.map_err(store_error)?;

        if row.try_get(0).map_err(store_error)? {
            self.abandon_if(READ_ONLY, |session| session.server == server);
            return Err(unavailable(READ_ONLY));
        }

        let silent: Vec<i32> = row.try_get(1).map_err(store_error)?;
        self.abandon_if(ABANDONED, |session| {
            silent.contains(&session.pid) && is_waiting(session)
        });
        Ok(())
    }

    fn live(&self) -> Vec<Arc<ServerSession>> {
        let mut sessions = self.0.lock();
        sessions.retain(|session| session.strong_count() > 0);
        sessions.iter().filter_map(Weak::upgrade).collect()
    }

    fn abandon_if(&self, cause: &'static str, condition: impl Fn(&ServerSession) -> bool) {
        let sessions = self.live().into_iter();
        sessions
            .filter(|session| condition(session))
            .for_each(|session| session.abandon(cause));
    }
}
