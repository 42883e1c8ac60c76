//! The connections that a store has open: made when they are needed, and used again only
//! once whoever had one is done with it.
//!
//! The driver has a pool of its own, which will do as long as Postgres answers. Where it
//! doesn't any more, that one waits for it without end whenever a connection comes back;
//! and where Postgres says why it lets nobody in, that one says only that time ran out.

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use sqlx::{Connection, PgConnection};
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::connect::{Connector, Session};
use super::error::READ_ONLY;
use super::open::check_settings;
use super::recovery::check_counters;
use super::{OpenError, PostgresOptions};
use crate::failure::unavailable;
use crate::{RollbackDetector, StoreError};

/// How long a caller waits for a connection to come free.
const WAIT_FOR_CONNECTION: Duration = Duration::from_secs(5);
/// A connection that nobody used for this long is tried before it is used,
const MAY_BE_STALE: Duration = Duration::from_secs(1);
/// and given up if it doesn't answer within this.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// One that nobody used for this long is closed when another is done with,
const LONGEST_IDLE: Duration = Duration::from_secs(600);
/// and one that is this old when it is done with itself.
const LONGEST_LIFE: Duration = Duration::from_secs(1_800);
/// Before a server that lets nobody in is asked again; then twice as long each time.
const FIRST_RETRY: Duration = Duration::from_millis(10);
/// One connection in this many is reserved.
const RESERVED_SHARE: u32 = 8;
const EXHAUSTED: &str =
    "all connections to Postgres are busy; check the server's load, then raise `store.connections`";

/// See the module's documentation.
pub(super) struct Pool {
    connector: Connector,
    session: Session,
    /// How long the first failure to connect is retried.
    retry_for: Duration,
    /// Set while connecting fails: the cause, and the earliest time for another attempt.
    last_failure: parking_lot::Mutex<Option<(String, Instant)>>,
    /// A permit for each connection that may be in use.
    places: Semaphore,
    /// Further permits for lease renewal only, so that jobs and peers cannot starve it.
    reserved: Semaphore,
    connections: u32,
    /// Those that nobody uses, the last used last.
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
        let reserved = options.connections / RESERVED_SHARE;
        Pool {
            connector: options.connector.clone(),
            // The pooler was checked when the store was opened.
            session: Session {
                check_pooler: false,
                ..options.session()
            },
            // A lease is asked for for a third of its time: why it wasn't given is known by then.
            retry_for: (options.lease / 5).clamp(ANSWERS_WITHIN, WAIT_FOR_CONNECTION),
            last_failure: parking_lot::Mutex::default(),
            places: Semaphore::new((options.connections - reserved) as usize),
            reserved: Semaphore::new(reserved as usize),
            connections: options.connections,
            idle: Mutex::new(Vec::new()),
            detector: RollbackDetector::default(),
        }
    }

    pub(super) fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    /// A connection that answers, or answered a moment ago.
    pub(super) async fn get(&self) -> Result<PoolConnection<'_>, StoreError> {
        self.checkout(self.places.acquire()).await
    }

    /// Like [`Pool::get`], but may use a reserved connection.
    pub(super) async fn get_for_lease(&self) -> Result<PoolConnection<'_>, StoreError> {
        let either = async {
            tokio::select! {
                biased;
                permit = self.places.acquire() => permit,
                permit = self.reserved.acquire() => permit,
            }
        };
        self.checkout(either).await
    }

    async fn checkout<'a>(
        &'a self,
        permit: impl Future<Output = Result<SemaphorePermit<'a>, AcquireError>>,
    ) -> Result<PoolConnection<'a>, StoreError> {
        let place = timeout(WAIT_FOR_CONNECTION, permit).await;
        let place = place.map_err(|_| unavailable(EXHAUSTED))?;
        let place = place.map_err(|_| unavailable("the store is closed"))?;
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
            _place: place,
        })
    }

    async fn idle_one(&self) -> Option<(PgConnection, Instant)> {
        let mut last = self.idle().pop()?;
        if last.since.elapsed() >= MAY_BE_STALE {
            let answer = timeout(ANSWERS_WITHIN, last.connection.ping()).await;
            if !matches!(answer, Ok(Ok(()))) {
                // What became of it became of those that were idle for longer.
                self.idle().clear();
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
        let is_slow = started.elapsed() > retry_for + ANSWERS_WITHIN;
        let retry_at = if is_slow {
            Instant::now() + ANSWERS_WITHIN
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
            self.idle().clear();
        }
    }

    /// Waits until every connection is done with, and closes them. None is given afterwards.
    pub(super) async fn close(&self) {
        let reserved = self.connections / RESERVED_SHARE;
        // It is closed already where that fails.
        let Ok(_all) = self.places.acquire_many(self.connections - reserved).await else {
            return;
        };
        self.places.close();
        let _reserved = self.reserved.acquire_many(reserved).await;
        let idle = std::mem::take(&mut *self.idle());
        for one in idle {
            let _ = timeout(ANSWERS_WITHIN, one.connection.close()).await;
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection in use. Where it is dropped before it is [done](PoolConnection::done) with,
/// on an error or because nobody waits for it any more, it is closed, and what was begun on
/// it and not committed is taken back.
pub(super) struct PoolConnection<'pool> {
    connection: PgConnection,
    made: Instant,
    pool: &'pool Pool,
    _place: SemaphorePermit<'pool>,
}

impl PoolConnection<'_> {
    /// Lets others use it: everything asked on it was answered, and it is in no transaction.
    pub(super) fn done(self) {
        let now = Instant::now();
        let mut idle = self.pool.idle();
        idle.retain(|one| now - one.since < LONGEST_IDLE);
        if now - self.made < LONGEST_LIFE {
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

#[cfg(test)]
mod tests {
    use super::*;
    use testkit::postgres_server::Server;

    #[tokio::test]
    async fn lease_renewal_gets_a_connection_from_a_saturated_pool() {
        let server = Server::start();
        let options = PostgresOptions::new(&server.url(), 8, Duration::from_secs(60)).unwrap();
        crate::postgres::migrate(&options, Some(1)).await.unwrap();
        let pool = Pool::new(&options);
        let _busy = pool.places.try_acquire_many(7).unwrap();
        assert_eq!(pool.places.available_permits(), 0);
        pool.get_for_lease().await.unwrap().done();
    }
}
