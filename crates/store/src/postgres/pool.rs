//! The connection pool. A connection is reused only after its user has explicitly returned it.
//!
//! sqlx's pool waits without a timeout when a connection is returned to it, and reports a refused
//! login as a timeout.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use parking_lot::Mutex;
use sqlx::{Connection, PgConnection};
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::connect::{Connector, Session};
use super::error::READ_ONLY;
use super::open::check_settings;
use super::recovery::check_counters;
use super::{OpenError, PostgresOptions, RESERVED_CONNECTIONS};
use crate::failure::unavailable;
use crate::{RollbackDetector, StoreError};

/// How long a caller waits for a connection to come free.
const WAIT_FOR_CONNECTION: Duration = Duration::from_secs(5);
/// A connection that has been idle this long is pinged before use.
const PING_AFTER: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Both limits are enforced whenever a connection is returned.
const MAX_IDLE: Duration = Duration::from_secs(600);
const MAX_LIFETIME: Duration = Duration::from_secs(1_800);
/// The initial backoff after a failure to connect.
const FIRST_RETRY: Duration = Duration::from_millis(10);
const EXHAUSTED: &str =
    "all connections to Postgres are busy; check the server's load, then raise `store.connections`";

/// See the module's documentation.
pub(super) struct Pool {
    connector: Connector,
    session: Session,
    /// How long the first failure to connect is retried.
    retry_for: Duration,
    /// Set while connecting fails: the cause, and the earliest time for another attempt.
    last_failure: Mutex<Option<(String, Instant)>>,
    /// One permit per unreserved connection.
    general: Semaphore,
    general_size: u32,
    /// Reserved for the registry, snapshots, and lease acquisition and release.
    coordination: Semaphore,
    /// Reserved separately, because clients can trigger snapshots.
    heartbeat: Semaphore,
    /// The most recently used connection is last.
    idle: Mutex<Vec<Idle>>,
    detector: RollbackDetector,
}

struct Idle {
    connection: PgConnection,
    made: Instant,
    since: Instant,
}

impl Pool {
    /// No connection yet.
    pub(super) fn new(options: &PostgresOptions) -> Pool {
        let general_size = options.connections - RESERVED_CONNECTIONS;
        Pool {
            connector: options.connector.clone(),
            // The pooler was checked when the store was opened.
            session: Session {
                check_pooler: false,
                ..options.session()
            },
            // Shorter than the renewal timeout, so that a failed renewal reports the cause.
            retry_for: (options.lease / 5).clamp(PING_TIMEOUT, WAIT_FOR_CONNECTION),
            last_failure: Mutex::default(),
            general: Semaphore::new(general_size as usize),
            general_size,
            coordination: Semaphore::new(1),
            heartbeat: Semaphore::new(1),
            idle: Mutex::new(Vec::new()),
            detector: RollbackDetector::default(),
        }
    }

    pub(super) fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    /// A connection that answers, or answered a moment ago.
    pub(super) async fn get(&self) -> Result<PoolConnection<'_>, StoreError> {
        self.checkout(self.general.acquire()).await
    }

    /// Like [`Pool::get`], but may use the connection reserved for coordination.
    pub(super) async fn get_for_coordination(&self) -> Result<PoolConnection<'_>, StoreError> {
        self.get_reserved(&self.coordination).await
    }

    /// Like [`Pool::get`], but may use the connection reserved for heartbeats.
    pub(super) async fn get_for_heartbeat(&self) -> Result<PoolConnection<'_>, StoreError> {
        self.get_reserved(&self.heartbeat).await
    }

    async fn get_reserved<'a>(
        &'a self,
        reserved: &'a Semaphore,
    ) -> Result<PoolConnection<'a>, StoreError> {
        let either = async {
            tokio::select! {
                biased;
                permit = reserved.acquire() => permit,
                permit = self.general.acquire() => permit,
            }
        };
        self.checkout(either).await
    }

    async fn checkout<'a>(
        &'a self,
        permit: impl Future<Output = Result<SemaphorePermit<'a>, AcquireError>>,
    ) -> Result<PoolConnection<'a>, StoreError> {
        let permit = timeout(WAIT_FOR_CONNECTION, permit).await;
        let permit = permit.map_err(|_| unavailable(EXHAUSTED))?;
        let permit = permit.map_err(|_| unavailable("the store is closed"))?;
        self.detector.ensure(true)?;
        let (connection, made) = match self.idle_one().await {
            Some(idle) => idle,
            None => {
                // A new connection may lead to a different server.
                let mut connection = self.connect().await?;
                check_counters(&mut connection, &self.detector).await?;
                (connection, Instant::now())
            }
        };
        Ok(PoolConnection {
            connection,
            made,
            pool: self,
            _permit: permit,
        })
    }

    async fn idle_one(&self) -> Option<(PgConnection, Instant)> {
        let mut last = self.idle.lock().pop()?;
        if last.since.elapsed() >= PING_AFTER {
            let answer = timeout(PING_TIMEOUT, last.connection.ping()).await;
            if !matches!(answer, Ok(Ok(()))) {
                // Connections that have been idle for longer are probably dead too.
                self.idle.lock().clear();
                return None;
            }
        }
        Some((last.connection, last.made))
    }

    /// Opens a connection. Retries briefly to hide a quick restart, but not once the server is
    /// known to be down.
    async fn connect(&self) -> Result<PgConnection, StoreError> {
        let started = Instant::now();
        let retry_for = match &*self.last_failure.lock() {
            Some((cause, retry_at)) if started < *retry_at => return Err(unavailable(cause)),
            Some(_) => Duration::ZERO,
            None => self.retry_for,
        };
        let backoff = ExponentialBuilder::new()
            .with_min_delay(FIRST_RETRY)
            .with_max_delay(self.retry_for / 10)
            .without_max_times()
            .with_jitter();
        let result = (|| Box::pin(self.connect_once()))
            .retry(backoff)
            .when(|error| error.is_transient() && started.elapsed() < retry_for)
            .await
            .map_err(|error| error.to_string());
        // After a slow failure, fail fast for a moment: a series of operations then waits once.
        let is_slow = started.elapsed() > retry_for + PING_TIMEOUT;
        let retry_at = if is_slow {
            Instant::now() + PING_TIMEOUT
        } else {
            started
        };
        *self.last_failure.lock() = result.as_ref().err().map(|cause| (cause.clone(), retry_at));
        result.map_err(StoreError::Unavailable)
    }

    async fn connect_once(&self) -> Result<PgConnection, OpenError> {
        let mut connection = self.connector.connect(self.session.clone()).await?;
        check_settings(&mut connection).await?;
        Ok(connection)
    }

    /// Closes the idle connections if `error` shows that their server has become read-only.
    pub(super) fn evict_if_demoted(&self, error: &StoreError) {
        if matches!(error, StoreError::Unavailable(cause) if cause.starts_with(READ_ONLY)) {
            self.idle.lock().clear();
        }
    }

    /// Waits for all connections to be returned and closes them. Later checkouts fail.
    pub(super) async fn close(&self) {
        for (permits, size) in [
            (&self.general, self.general_size),
            (&self.coordination, 1),
            (&self.heartbeat, 1),
        ] {
            let _all = permits.acquire_many(size).await;
            permits.close();
        }
        let idle = std::mem::take(&mut *self.idle.lock());
        for one in idle {
            let _ = timeout(PING_TIMEOUT, one.connection.close()).await;
        }
    }
}

/// A connection in use. Dropping it without [`PoolConnection::done`], after an error or a
/// cancellation, closes it, which rolls back any open transaction.
pub(super) struct PoolConnection<'pool> {
    connection: PgConnection,
    made: Instant,
    pool: &'pool Pool,
    _permit: SemaphorePermit<'pool>,
}

impl PoolConnection<'_> {
    /// Returns the connection to the pool. It must have no pending query or open transaction.
    pub(super) fn done(self) {
        let now = Instant::now();
        let mut idle = self.pool.idle.lock();
        idle.retain(|one| now - one.since < MAX_IDLE);
        if now - self.made < MAX_LIFETIME {
            idle.push(Idle {
                connection: self.connection,
                made: self.made,
                since: now,
            });
        }
    }
}

impl Deref for PoolConnection<'_> {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.connection
    }
}

impl DerefMut for PoolConnection<'_> {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.connection
    }
}
