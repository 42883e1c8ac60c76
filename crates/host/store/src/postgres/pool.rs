//! The connection pool. A connection is reused only after its work has completed successfully.
//!
//! A general-purpose pool is not used, because this one reserves connections for heartbeats and
//! coordination, waits for the synchronous standby after an abandoned write, and detects a pooler
//! that mixes up sessions. sqlx's pool also waits without a timeout when a connection is returned
//! to it, and reports a refused login as a timeout.

use std::sync::Arc;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use instrumentation::GaugeGuard;
use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, Connection, Executor, FromRow, PgConnection};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::connect::{Connector, Session};
use super::durability::{BARRIER, Durability};
use super::error::{CANCELLED_WAIT, READ_ONLY, TRANSACTION_POOLING, store_error};
use super::migrate::check_not_superseded;
use super::sessions::{ServerId, ServerSession, Sessions};
use super::settings::check_settings;
use super::{OpenError, PostgresOptions, RESERVED_CONNECTIONS};
use super::{fence, sequences, warnings};
use crate::error::{StoreError, StoreResult, unavailable};
use crate::metrics::PoolMetrics;
use crate::model::RollbackDetector;
use crate::sql::operations::backup::recovery::COUNTERS;
use crate::sql::row::Row;

/// How long a caller waits for a free connection.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection that has been idle this long is pinged before use.
const PING_AFTER: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection may stay idle in the pool. This limit and [`MAX_LIFETIME`] are checked
/// when a connection is returned to the pool, and not by a timer. The connections that are reserved
/// for heartbeats and coordination have no maximum lifetime.
const MAX_IDLE: Duration = Duration::from_secs(600);
const MAX_LIFETIME: Duration = Duration::from_secs(1_800);
/// The initial backoff after a failure to connect.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// After a pooler has given a connection another client's session, each new connection checks
/// whether the pooler is in transaction mode. The checks continue for this long.
const POOLER_CHECK_PERIOD: Duration = Duration::from_secs(60);
/// The name of a session setting that holds a random number. A connection reads the number to check
/// that a pooler has not given it another client's session.
const SESSION_TOKEN: &str = "holdfast.session";
const POOL_EXHAUSTED: &str =
    "all connections to Postgres are busy; check the server's load, then raise `store.connections`";

/// The class of a request. `Coordination` and `Heartbeat` each have a reserved connection, and may
/// also use the general connections.
#[derive(Clone, Copy)]
pub(super) enum Traffic {
    /// A statement that changes nothing.
    Read,
    Write,
    Coordination,
    Heartbeat,
}

/// A pool of Postgres connections. One connection is reserved for heartbeats and one for other
/// cluster coordination. All requests share the remaining, general connections.
pub(super) struct Pool {
    connector: Connector,
    session: Session,
    /// How long a caller keeps retrying when it cannot connect. This applies only if the previous
    /// attempt to connect succeeded: once the server is known to be down, callers do not retry.
    retry_for: Duration,
    /// The cause of the last failure to connect, and the earliest time for another attempt. `None`
    /// if the last attempt succeeded.
    last_failure: Mutex<Option<(String, Instant)>>,
    general: Partition,
    /// The connection that is reserved for the worker registry, cluster snapshots, and acquiring
    /// and releasing leases.
    coordination: Partition,
    /// The connection that is reserved for heartbeats. Heartbeats do not share the `coordination`
    /// connection, because clients can keep that connection busy by causing reads of the cluster's
    /// state. Heartbeats would then be late, and leases could expire.
    heartbeat: Partition,
    sessions: Sessions,
    durability: Durability,
    /// The Postgres server on which the pool last checked that no sequence is behind its table. A
    /// connection to a different server repeats the check.
    checked_server: Mutex<Option<ServerId>>,
    pooler_failed_at: Mutex<Option<Instant>>,
    detector: RollbackDetector,
    metrics: Option<PoolMetrics>,
}

/// The connections for one class of traffic. Each partition keeps its own connections open.
/// Reserving only the right to open a connection would not be enough, because a server at its
/// connection limit would refuse the new connection.
struct Partition {
    /// The `pool` label in metrics.
    name: &'static str,
    size: u32,
    permits: Semaphore,
    /// The idle connections, with the most recently used one last.
    idle: Mutex<Vec<IdleConnection>>,
}

impl Partition {
    fn new(name: &'static str, size: u32, metrics: Option<&PoolMetrics>) -> Partition {
        if let Some(metrics) = metrics {
            metrics.limit.with_label_values(&[name]).set(size.into());
        }
        Partition {
            name,
            size,
            permits: Semaphore::new(size as usize),
            idle: Mutex::default(),
        }
    }
}

/// A connection that is logged in, with its server session.
struct OpenConnection {
    connection: PgConnection,
    session: Arc<ServerSession>,
    /// The session's value of [`SESSION_TOKEN`].
    token: u64,
    /// Whether the session has run [`fence::PREPARE`].
    has_fence: bool,
    created_at: Instant,
}

impl OpenConnection {
    async fn run<T, E: From<StoreError>>(
        &mut self,
        request: impl AsyncFnOnce(&mut PgConnection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.session.run(request(&mut self.connection)).await
    }

    /// Runs unprepared statements.
    async fn run_text(&mut self, sql: String) -> StoreResult<Vec<Row>> {
        let request = self.connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql)));
        let request = async { request.await.map_err(store_error) };
        let rows = self.session.run(request).await?;
        Ok(rows.into_iter().map(Row::Postgres).collect())
    }

    /// Begins a transaction and runs the SQL statements `setup`, in one round trip. `setup` is sent
    /// as it is, so it must contain no untrusted input.
    ///
    /// Behind a pooler, this method also checks that the session has this connection's random
    /// token. Every connection gives its prepared statements the same names, so in another client's
    /// session a name could mean a different statement. A pooler keeps a transaction in one
    /// session, so one check covers the whole transaction. The check's own name has the token, so
    /// in another session Postgres fails before it runs `setup`.
    async fn begin(&mut self, setup: &str) -> StoreResult<Vec<Row>> {
        let is_behind_pooler = self.session.is_behind_pooler();
        let check = if is_behind_pooler {
            format!("EXECUTE session_{};", self.token)
        } else {
            String::new()
        };
        // Set the isolation level explicitly: a stricter default would read from one snapshot,
        // taken before the transaction has its locks. Do not add READ WRITE, which would override
        // the read-only setting that fences a demoted primary.
        let sql = format!("BEGIN ISOLATION LEVEL READ COMMITTED; {check} {setup}");
        let mut rows = self.run_text(sql).await?.into_iter();
        if is_behind_pooler {
            let token = rows.next().and_then(|row| row.get::<String>(0).ok());
            if token != Some(self.token.to_string()) {
                return Err(unavailable(TRANSACTION_POOLING));
            }
        }
        Ok(rows.collect())
    }
}

struct IdleConnection {
    open: OpenConnection,
    idle_since: Instant,
}

impl Pool {
    /// Creates an empty pool. Connections are opened on demand.
    pub(super) fn new(options: &PostgresOptions) -> Pool {
        let partition = |name, size| Partition::new(name, size, options.metrics.as_ref());
        Pool {
            connector: options.connector.clone(),
            session: options.session(),
            // Stop retrying a failed connection before a lease renewal would time out. A renewal
            // that cannot connect then reports the connection error instead of a timeout.
            retry_for: (options.lease / 5).clamp(PING_TIMEOUT, CHECKOUT_TIMEOUT),
            last_failure: Mutex::default(),
            general: partition("general", options.connections - RESERVED_CONNECTIONS),
            coordination: partition("coordination", 1),
            heartbeat: partition("heartbeat", 1),
            sessions: Sessions::default(),
            durability: Durability::new(options.max_write_time()),
            checked_server: Mutex::default(),
            pooler_failed_at: Mutex::default(),
            detector: RollbackDetector::default(),
            metrics: options.metrics.clone(),
        }
    }

    pub(super) fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    /// The number of connections that all requests share.
    pub(super) fn general_connections(&self) -> usize {
        self.general.size as usize
    }

    pub(super) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Whether a read may have seen one of this process's writes that is not durable.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.durability.is_in_doubt()
    }

    /// Waits until every commit that is visible now has reached the synchronous standby, if the
    /// server has one.
    pub(super) async fn confirm_durable(&self) -> StoreResult<()> {
        self.durability.confirm(self.barrier()).await
    }

    async fn barrier(&self) -> StoreResult<()> {
        // Check out the connection as for a read, although the barrier statement writes a row.
        // Nothing depends on whether that row is durable.
        let mut pooled = self.take_connection(Traffic::Read).await?;
        let open = &mut pooled.open;
        let has_standby = !open.run_text(BARRIER.to_owned()).await?.is_empty();
        if has_standby && open.session.has_warned() {
            // A warning means either that the wait for the standby was cancelled, or that a trigger
            // has raised it. To tell these apart, repeat the barrier with all triggers run before a
            // separate COMMIT. A warning from that COMMIT cannot come from a trigger.
            let setup = format!("SET CONSTRAINTS ALL IMMEDIATE; {BARRIER}");
            open.begin(&setup).await?;
            open.run_text("COMMIT".to_owned()).await?;
            if open.session.has_warned() {
                return Err(unavailable(CANCELLED_WAIT));
            }
        }
        pooled.release();
        Ok(())
    }

    /// Runs `body` on a connection that was recently seen to work. The connection is reused only if
    /// `body` succeeds: after an error or a cancellation it is closed.
    pub(super) async fn with_connection<T>(
        &self,
        traffic: Traffic,
        body: impl AsyncFnOnce(&mut PgConnection) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let mut pooled = self.checkout(traffic).await?;
        let open = &mut pooled.open;
        let is_behind_pooler = open.session.is_behind_pooler();
        if is_behind_pooler {
            open.begin("").await?;
        }
        let write = matches!(traffic, Traffic::Write).then(|| self.durability.begin_write());
        let mut result = open.run(body).await;
        if is_behind_pooler && result.is_ok() {
            result = open.run_text("COMMIT".to_owned()).await.and(result);
        }
        if !matches!(traffic, Traffic::Read) && open.session.has_warned() {
            // A warning may mean that the commit did not wait for the synchronous standby. Record
            // the doubt, so that `PostgresBackend::supervise` waits for the standby before the
            // operation returns.
            self.durability.doubt_finished_write();
        }
        let output = match write {
            Some(write) => write.finish(result)?,
            None => result?,
        };
        pooled.release();
        Ok(output)
    }

    /// Begins a transaction and runs the SQL statements `setup`, in one round trip. Returns the
    /// transaction and the rows that the statements selected. `setup` is sent as it is, so it must
    /// contain no untrusted input.
    pub(super) async fn begin(
        &self,
        setup: &str,
    ) -> StoreResult<(PooledTransaction<'_>, Vec<Row>)> {
        let mut pooled = self.checkout(Traffic::Write).await?;
        let rows = if std::mem::replace(&mut pooled.open.has_fence, true) {
            pooled.open.begin(setup).await?
        } else {
            // Preparing locks tables, which must not delay a new connection for heartbeats.
            let setup = format!("{} {setup}", *fence::PREPARE);
            pooled.open.begin(&setup).await?
        };
        Ok((PooledTransaction { pooled, pool: self }, rows))
    }

    /// Takes a connection. If a write was abandoned, the next write first waits for a barrier.
    /// Otherwise each attempt would leave another session waiting for a stuck standby.
    async fn checkout(&self, traffic: Traffic) -> StoreResult<PoolConnection<'_>> {
        let pooled = self.take_connection(traffic).await?;
        // Check after the wait for a connection, because an abandoned write may have freed this
        // one.
        if !matches!(traffic, Traffic::Write) || !self.durability.has_abandoned_write() {
            return Ok(pooled);
        }

        // The barrier needs a connection too.
        pooled.release();
        Box::pin(self.confirm_durable()).await?;
        Box::pin(self.take_connection(traffic)).await
    }

    async fn take_connection(&self, traffic: Traffic) -> StoreResult<PoolConnection<'_>> {
        let preferred = match traffic {
            Traffic::Read | Traffic::Write => &self.general,
            Traffic::Coordination => &self.coordination,
            Traffic::Heartbeat => &self.heartbeat,
        };
        let either = async {
            tokio::select! {
                biased;
                permit = preferred.permits.acquire() => (preferred, permit),
                permit = self.general.permits.acquire(), if self.is_reserved(preferred) => {
                    (&self.general, permit)
                }
            }
        };

        let metrics = self.metrics.as_ref();
        // The timer records on drop, so it also covers a wait that the caller abandons.
        let timer = metrics.map(|metrics| {
            metrics
                .wait_duration
                .with_label_values(&[preferred.name])
                .start_timer()
        });
        let acquired = timeout(CHECKOUT_TIMEOUT, either).await;
        drop(timer);

        if let (Err(_), Some(metrics)) = (&acquired, metrics) {
            metrics.timeouts.with_label_values(&[preferred.name]).inc();
        }
        let (partition, permit) = acquired.map_err(|_| unavailable(POOL_EXHAUSTED))?;
        let permit = permit.map_err(|_| unavailable("the store is closed"))?;
        let in_use = metrics
            .map(|metrics| GaugeGuard::new(metrics.in_use.with_label_values(&[partition.name])));

        self.detector.ensure_not_tripped()?;
        let open = match self.take_idle(partition).await {
            Some(idle) => idle,
            None => {
                // After a failover, a new connection may reach a different server, which may lack
                // recent commits. Check the rollback detector's counters before using the
                // connection.
                let mut new = self.connect().await?;
                let check = check_counters(&mut new.connection, &self.detector);
                new.session.run(check).await?;
                new
            }
        };

        Ok(PoolConnection {
            open,
            partition,
            is_reserved: self.is_reserved(partition),
            _in_use: in_use,
            _permit: permit,
        })
    }

    fn is_reserved(&self, partition: &Partition) -> bool {
        !std::ptr::eq(partition, &self.general)
    }

    fn partitions(&self) -> [&Partition; 3] {
        [&self.general, &self.coordination, &self.heartbeat]
    }

    /// Takes an idle connection, and pings it first unless it was used recently. A reserved
    /// partition without an idle connection takes one from the general partition, but never the
    /// reverse.
    async fn take_idle(&self, partition: &Partition) -> Option<OpenConnection> {
        let pop = |partition: &Partition| {
            let mut idle = partition.idle.lock();
            idle.retain(|entry| !entry.open.session.is_abandoned());
            idle.pop()
        };
        let mut last = pop(partition).or_else(|| pop(&self.general))?;
        if last.idle_since.elapsed() >= PING_AFTER {
            let ping = warnings::catch(last.open.connection.ping());
            if !matches!(timeout(PING_TIMEOUT, ping).await, Ok((Ok(()), _))) {
                // The ping failed, so the other idle connections are probably dead too. Close the
                // general ones. A reserved connection stays, and gets its own ping when it is next
                // used.
                self.general.idle.lock().clear();
                return None;
            }
        }
        Some(last.open)
    }

    /// Opens a connection. Transient failures are retried briefly, so that callers do not notice a
    /// quick restart of the server. If the previous call failed too, the server is known to be down
    /// and nothing is retried.
    async fn connect(&self) -> StoreResult<OpenConnection> {
        let started = Instant::now();
        let retry_for = match &*self.last_failure.lock() {
            Some((cause, retry_at)) if started < *retry_at => return Err(unavailable(cause)),
            Some(_) => Duration::ZERO,
            None => self.retry_for,
        };
        let backoff = ExponentialBuilder::new()
            .with_min_delay(INITIAL_BACKOFF)
            .with_max_delay(self.retry_for / 10)
            .without_max_times()
            .with_jitter();
        let result = (|| Box::pin(self.connect_once()))
            .retry(backoff)
            .when(|error| error.is_transient() && started.elapsed() < retry_for)
            .await
            .map_err(|error| error.to_string());
        // If connecting took a long time to fail, make the calls in the next `PING_TIMEOUT` fail at
        // once. Otherwise each of several consecutive operations would wait just as long.
        let is_slow = started.elapsed() > retry_for + PING_TIMEOUT;
        let retry_at = if is_slow {
            Instant::now() + PING_TIMEOUT
        } else {
            started
        };
        *self.last_failure.lock() = result.as_ref().err().map(|cause| (cause.clone(), retry_at));
        result.map_err(StoreError::Unavailable)
    }

    async fn connect_once(&self) -> Result<OpenConnection, OpenError> {
        let token = getrandom::u64().map_err(|error| unavailable(&error.to_string()))?;
        let mut settings = self.session.clone();
        settings.settings.push((SESSION_TOKEN, token.to_string()));
        // Opening the store has already checked that no pooler is in transaction mode. Repeat that
        // check only if a pooler has recently mixed up sessions.
        let failed_at = *self.pooler_failed_at.lock();
        settings.check_pooler = failed_at.is_some_and(|at| at.elapsed() < POOLER_CHECK_PERIOD);
        let mut connection = self.connector.connect(settings).await?;
        let session = self.sessions.register(&mut connection).await?;
        check_settings(&mut connection).await?;
        check_not_superseded(&mut connection).await?;
        if *self.checked_server.lock() != Some(session.server()) {
            sequences::advance(&mut connection).await?;
            *self.checked_server.lock() = Some(session.server());
        }
        let finish = sqlx::raw_sql(AssertSqlSafe(format!(
            "PREPARE session_{token} AS SELECT current_setting('{SESSION_TOKEN}', true);
            SET client_min_messages = warning"
        )));
        connection.execute(finish).await.map_err(store_error)?;
        Ok(OpenConnection {
            connection,
            session,
            token,
            has_fence: false,
            created_at: Instant::now(),
        })
    }

    /// Closes the idle connections if `error` shows that their server has become read-only, or that
    /// a pooler mixes up their sessions.
    pub(super) fn evict_after(&self, error: &StoreError) {
        let has_cause =
            |text| matches!(error, StoreError::Unavailable(cause) if cause.starts_with(text));
        if has_cause(TRANSACTION_POOLING) {
            *self.pooler_failed_at.lock() = Some(Instant::now());
        } else if !has_cause(READ_ONLY) {
            return;
        }
        for partition in self.partitions() {
            partition.idle.lock().clear();
        }
    }

    /// Waits for all connections to be returned and closes them. Later checkouts fail.
    pub(super) async fn close(&self) {
        for partition in self.partitions() {
            let _all = partition.permits.acquire_many(partition.size).await;
            partition.permits.close();
            let idle = std::mem::take(&mut *partition.idle.lock());
            for entry in idle {
                let _ = timeout(PING_TIMEOUT, entry.open.connection.close()).await;
            }
        }
    }
}

/// A connection that is checked out of the pool. [`PoolConnection::release`] returns it to the
/// pool. If it is dropped instead, as after an error or a cancellation, the connection is closed,
/// and Postgres rolls back any open transaction.
struct PoolConnection<'pool> {
    open: OpenConnection,
    partition: &'pool Partition,
    is_reserved: bool,
    _in_use: Option<GaugeGuard>,
    _permit: SemaphorePermit<'pool>,
}

impl PoolConnection<'_> {
    /// Returns the connection to the pool. It must have no pending query or open transaction.
    fn release(self) {
        let now = Instant::now();
        let mut idle = self.partition.idle.lock();
        idle.retain(|entry| now - entry.idle_since < MAX_IDLE);
        // A reserved connection has no maximum lifetime. If it were closed, a server at its
        // connection limit could give the freed slot to another client, and the pool could not
        // reopen the connection.
        if self.is_reserved || now - self.open.created_at < MAX_LIFETIME {
            idle.push(IdleConnection {
                open: self.open,
                idle_since: now,
            });
        }
    }
}

/// An open transaction. Dropping it closes its connection, which rolls it back.
///
/// This type replaces sqlx's, because a commit must report its outcome to the pool. The pool waits
/// for the synchronous standby after a commit that was abandoned or that raised a warning.
pub(super) struct PooledTransaction<'pool> {
    pooled: PoolConnection<'pool>,
    pool: &'pool Pool,
}

impl PooledTransaction<'_> {
    /// Commits the transaction. After an error, the transaction may still have been committed.
    pub(super) async fn commit(self) -> StoreResult<()> {
        self.commit_after("").await.map(drop)
    }

    /// Runs the SQL statement `last`, commits, and returns the statement's rows. The statement and
    /// the COMMIT are sent in one message. This process therefore cannot stall between them while
    /// it holds the row locks that `last` takes. `last` is sent as it is, so it must contain no
    /// untrusted input.
    pub(super) async fn commit_after(mut self, last: &str) -> StoreResult<Vec<Row>> {
        let write = self.pool.durability.begin_write();
        let sql = format!("{last}; COMMIT");
        let rows = write.finish(self.pooled.open.run_text(sql).await)?;
        let has_warned = self.pooled.open.session.has_warned();
        self.pooled.release();
        if has_warned {
            // The warning may mean that the commit has not reached the synchronous standby. Wait
            // for the standby now, because the caller passes the counters in `rows` to the rollback
            // detector, which must see only durable values.
            self.pool.durability.doubt_finished_write();
            Box::pin(self.pool.confirm_durable()).await?;
        }
        Ok(rows)
    }

    pub(super) async fn roll_back(mut self) -> StoreResult<()> {
        self.pooled.open.run_text("ROLLBACK".to_owned()).await?;
        self.pooled.release();
        Ok(())
    }

    /// Runs statements in the transaction.
    pub(super) async fn run<T, E: From<StoreError>>(
        &mut self,
        request: impl AsyncFnOnce(&mut PgConnection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.pooled.open.run(request).await
    }
}

/// Fails if the database behind `connection` was rolled back.
pub(super) async fn check_counters(
    connection: &mut PgConnection,
    detector: &RollbackDetector,
) -> StoreResult<()> {
    let query = async {
        // The query is not prepared, because a new connection runs it outside a transaction. A
        // pooler may then switch to another Postgres session, which would not have the prepared
        // statement.
        let rows = sqlx::raw_sql(COUNTERS).fetch_all(connection).await?;
        rows.iter().map(FromRow::from_row).collect::<Result<_, _>>()
    };
    detector
        .check(async { query.await.map_err(store_error) })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn metrics_show_an_exhausted_pool() {
        let metrics = PoolMetrics::register(&instrumentation::Registry::new()).unwrap();
        // The socket does not exist, so a checkout keeps retrying to connect, and occupies a slot
        // of the pool in the meantime.
        let options = PostgresOptions::new("host=/nonexistent user=a", 4, Duration::from_secs(60));
        let pool = Pool::new(&options.unwrap().with_metrics(Some(metrics.clone())));
        let size = pool.general.size;
        assert_eq!(
            metrics.limit.with_label_values(&["general"]).get(),
            i64::from(size)
        );
        let in_use = metrics.in_use.with_label_values(&["general"]);
        let mut connecting = Box::pin(pool.checkout(Traffic::Read));
        assert!(futures::poll!(&mut connecting).is_pending());
        assert_eq!(in_use.get(), 1);

        let _rest = pool.general.permits.acquire_many(size - 1).await;
        let error = pool.checkout(Traffic::Read).await.err().unwrap();
        assert!(error.to_string().contains(POOL_EXHAUSTED));
        assert_eq!(metrics.timeouts.with_label_values(&["general"]).get(), 1);
        drop(connecting);
        assert_eq!(in_use.get(), 0);
    }
}
