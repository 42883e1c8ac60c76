//! The connections that a store has open: made when they are needed, and used again only
//! once whoever had one is done with it.
//!
//! The driver has a pool of its own, which will do as long as Postgres answers. Where it
//! doesn't any more, that one waits for it without end whenever a connection comes back;
//! and where Postgres says why it lets nobody in, that one says only that time ran out.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions, Connection, PgConnection};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::error::failed;
use super::open::check_settings;
use super::recovery::check_counters;
use super::{OpenError, PostgresOptions};
use crate::failure::unavailable;
use crate::{RollbackDetector, StoreError};

/// How long a caller waits for a connection to come free.
const WAIT_FOR_CONNECTION: Duration = Duration::from_secs(5);
/// A connection that nobody used for this long is tried before it is used,
const MAY_BE_STALE: Duration = Duration::from_secs(1);
/// and given up if it doesn't answer within this. So long is also a server tried that let
/// nobody in the last time.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// One that nobody used for this long is closed when another is done with,
const LONGEST_IDLE: Duration = Duration::from_secs(600);
/// and one that is this old when it is done with itself.
const LONGEST_LIFE: Duration = Duration::from_secs(1_800);
/// Before a server that lets nobody in is asked again; then twice as long each time.
const FIRST_RETRY: Duration = Duration::from_millis(10);

/// See the module's documentation.
pub(super) struct Pool {
    connect: PgConnectOptions,
    /// For how long a server that lets nobody in is asked again,
    patience: Duration,
    /// unless it was in vain the last time: who asks for much then waits once.
    is_away: AtomicBool,
    /// A permit for each connection that may be in use.
    places: Semaphore,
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
        Pool {
            connect: options.for_entries(),
            // A lease is asked for for a third of its time: why it wasn't given is known by then.
            patience: (options.lease / 5).clamp(ANSWERS_WITHIN, WAIT_FOR_CONNECTION),
            is_away: AtomicBool::new(false),
            places: Semaphore::new(options.connections as usize),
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
        let place = timeout(WAIT_FOR_CONNECTION, self.places.acquire()).await;
        let place = place.map_err(|_| unavailable("no connection came free in time"))?;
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

    /// A new connection.
    async fn connect(&self) -> Result<PgConnection, StoreError> {
        let made = if self.is_away.load(Ordering::Relaxed) {
            let deadline = Instant::now() + ANSWERS_WITHIN;
            self.connect_once(deadline)
                .await
                .map_err(|(error, _)| error)
        } else {
            self.connect_patiently().await
        };
        self.is_away.store(made.is_err(), Ordering::Relaxed);
        made
    }

    /// Asks a server that is stopping, starting or full again for a moment, so that who only
    /// waits for it to start again notices nothing.
    async fn connect_patiently(&self) -> Result<PgConnection, StoreError> {
        let deadline = Instant::now() + self.patience;
        let mut wait = FIRST_RETRY;
        loop {
            let (error, may_pass) = match self.connect_once(deadline).await {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };
            if !may_pass || Instant::now() + wait >= deadline {
                return Err(error);
            }
            sleep(wait).await;
            wait *= 2;
        }
    }

    /// An error comes with whether it may pass in a moment.
    async fn connect_once(&self, deadline: Instant) -> Result<PgConnection, (StoreError, bool)> {
        let making = async {
            let mut connection = self.connect.connect().await.map_err(failed)?;
            check_settings(&mut connection).await?;
            Ok(connection)
        };
        match timeout_at(deadline, making).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(OpenError::Store(error))) => {
                let may_pass = matches!(error, StoreError::Unavailable(_));
                Err((error, may_pass))
            }
            // Somebody changed the settings.
            Ok(Err(error)) => Err((StoreError::Unavailable(error.to_string()), false)),
            Err(_) => Err((unavailable("Postgres did not answer in time"), false)),
        }
    }

    /// Waits until every connection is done with, and closes them. None is given afterwards.
    pub(super) async fn close(&self) {
        // It is closed already where that fails.
        let Ok(_all) = self.places.acquire_many(self.connections).await else {
            return;
        };
        self.places.close();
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
