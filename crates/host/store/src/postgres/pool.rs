//! The connection pool. A connection is reused only after its work has completed successfully.
//!
//! sqlx's pool waits without a timeout when a connection is returned to it, and reports a refused
//! login as a timeout.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use futures::TryFutureExt;
use instrumentation::GaugeGuard;
use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, SqlSafeStr};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::connect::{Connector, Session};
use super::error::{READ_ONLY, store_error};
use super::open::check_settings;
use super::{OpenError, PostgresOptions, RESERVED_CONNECTIONS};
use crate::error::{StoreError, StoreResult, unavailable};
use crate::metrics::PoolMetrics;
use crate::model::RollbackDetector;
use crate::sql::operations::recovery::COUNTERS;
use crate::sql::row::Row;

/// How long a caller waits for a free connection.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection that has been idle this long is pinged before use.
const PING_AFTER: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Both limits are enforced whenever an unreserved connection is returned.
const MAX_IDLE: Duration = Duration::from_secs(600);
const MAX_LIFETIME: Duration = Duration::from_secs(1_800);
/// The initial backoff after a failure to connect.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const EXHAUSTED: &str =
    "all connections to Postgres are busy; check the server's load, then raise `store.connections`";

/// The class of a request. The last two have a reserved connection, and may also use general ones.
#[derive(Clone, Copy)]
pub(super) enum Traffic {
    General,
    Coordination,
    Heartbeat,
}

/// A pool with a general partition and two reserved connections.
pub(super) struct Pool {
    connector: Connector,
    session: Session,
    /// How long the first failure to connect is retried.
    retry_for: Duration,
    /// Set while connecting fails: the cause, and the earliest time for another attempt.
    last_failure: Mutex<Option<(String, Instant)>>,
    general: Partition,
    /// Reserved for the registry, snapshots, and lease acquisition and release.
    coordination: Partition,
    /// Reserved separately, because clients can trigger snapshots.
    heartbeat: Partition,
    detector: RollbackDetector,
    metrics: Option<PoolMetrics>,
}

/// The connections of one class of traffic. A permit alone would reserve nothing once the server
/// refuses new connections.
struct Partition {
    /// The `pool` label in metrics.
    name: &'static str,
    size: u32,
    permits: Semaphore,
    /// The most recently used connection is last.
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

struct IdleConnection {
    connection: PgConnection,
    created_at: Instant,
    idle_since: Instant,
}

impl Pool {
    /// Creates an empty pool. Connections are opened on demand.
    pub(super) fn new(options: &PostgresOptions) -> Pool {
        let partition = |name, size| Partition::new(name, size, options.metrics.as_ref());
        Pool {
            connector: options.connector.clone(),
            // The pooler was checked when the store was opened.
            session: Session {
                check_pooler: false,
                ..options.session()
            },
            // Shorter than the renewal timeout, so that a failed renewal reports the cause.
            retry_for: (options.lease / 5).clamp(PING_TIMEOUT, CHECKOUT_TIMEOUT),
            last_failure: Mutex::default(),
            general: partition("general", options.connections - RESERVED_CONNECTIONS),
            coordination: partition("coordination", 1),
            heartbeat: partition("heartbeat", 1),
            detector: RollbackDetector::default(),
            metrics: options.metrics.clone(),
        }
    }

    pub(super) fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    /// Runs `body` on a connection that was recently seen to work. The connection is reused only if
    /// `body` succeeds: after an error or a cancellation it is closed.
    pub(super) async fn with_connection<T>(
        &self,
        traffic: Traffic,
        body: impl AsyncFnOnce(&mut PgConnection) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let mut pooled = self.checkout(traffic).await?;
        let output = body(&mut pooled.connection).await?;
        pooled.release();
        Ok(output)
    }

    /// Begins a transaction and runs the trusted statements `setup`, in one round trip.
    pub(super) async fn begin(&self, setup: &str) -> StoreResult<PooledTransaction<'_>> {
        let mut transaction = PooledTransaction {
            pooled: self.checkout(Traffic::General).await?,
        };
        // A stricter default isolation would use one snapshot, older than the locks it waits for.
        // No READ WRITE: it would override the setting that fences a demoted primary.
        let sql = format!("BEGIN ISOLATION LEVEL READ COMMITTED; {setup}");
        transaction.run(AssertSqlSafe(sql)).await?;
        Ok(transaction)
    }

    async fn checkout(&self, traffic: Traffic) -> StoreResult<PoolConnection<'_>> {
        let preferred = match traffic {
            Traffic::General => &self.general,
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
        // Also records a wait that the caller abandons.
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
        let (partition, permit) = acquired.map_err(|_| unavailable(EXHAUSTED))?;
        let permit = permit.map_err(|_| unavailable("the store is closed"))?;
        let in_use = metrics
            .map(|metrics| GaugeGuard::new(metrics.in_use.with_label_values(&[partition.name])));
        self.detector.ensure(true)?;
        let (connection, created_at) = match self.take_idle(partition).await {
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
            created_at,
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

    /// A reserved partition without a connection takes over an unreserved one, never the reverse.
    async fn take_idle(&self, partition: &Partition) -> Option<(PgConnection, Instant)> {
        let own = partition.idle.lock().pop();
        let mut last = own.or_else(|| self.general.idle.lock().pop())?;
        if last.idle_since.elapsed() >= PING_AFTER {
            let ping = timeout(PING_TIMEOUT, last.connection.ping()).await;
            if !matches!(ping, Ok(Ok(()))) {
                // The other idle connections are probably dead too. Reserved ones are pinged
                // separately.
                self.general.idle.lock().clear();
                return None;
            }
        }
        Some((last.connection, last.created_at))
    }

    /// Opens a connection. Retries briefly to hide a quick restart, but not once the server is
    /// known to be down.
    async fn connect(&self) -> StoreResult<PgConnection> {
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
        // After a slow failure, fail fast for a moment, so that consecutive operations do not each
        // wait.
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
            for partition in self.partitions() {
                partition.idle.lock().clear();
            }
        }
    }

    /// Waits for all connections to be returned and closes them. Later checkouts fail.
    pub(super) async fn close(&self) {
        for partition in self.partitions() {
            let _all = partition.permits.acquire_many(partition.size).await;
            partition.permits.close();
            let idle = std::mem::take(&mut *partition.idle.lock());
            for entry in idle {
                let _ = timeout(PING_TIMEOUT, entry.connection.close()).await;
            }
        }
    }
}

/// A connection in use. Dropping it without [`PoolConnection::release`], after an error or a
/// cancellation, closes it, which rolls back any open transaction.
struct PoolConnection<'pool> {
    connection: PgConnection,
    created_at: Instant,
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
        // A full server would give a reserved connection's slot to another client.
        if self.is_reserved || now - self.created_at < MAX_LIFETIME {
            idle.push(IdleConnection {
                connection: self.connection,
                created_at: self.created_at,
                idle_since: now,
            });
        }
    }
}

/// An open transaction. Dropping it closes its connection, which rolls it back.
///
/// sqlx's transaction is not rolled back if it is dropped while it begins. Its connection would be
/// reused inside the open transaction, and later writes would never be committed.
pub(super) struct PooledTransaction<'pool> {
    pooled: PoolConnection<'pool>,
}

impl PooledTransaction<'_> {
    /// An error does not imply that the transaction was rolled back.
    pub(super) async fn commit(self) -> StoreResult<()> {
        self.end("COMMIT").await
    }

    /// Runs the trusted statement `last`, commits, and returns the statement's rows. It all takes
    /// one round trip, so a stalled client cannot keep the rows that it updates locked.
    pub(super) async fn commit_after(mut self, last: &str) -> StoreResult<Vec<Row>> {
        let sql = sqlx::raw_sql(AssertSqlSafe(format!("{last}; COMMIT")));
        let rows = self.pooled.connection.fetch_all(sql).await;
        let rows = rows.map_err(store_error)?;
        self.pooled.release();
        Ok(rows.into_iter().map(Row::Postgres).collect())
    }

    pub(super) async fn roll_back(self) -> StoreResult<()> {
        self.end("ROLLBACK").await
    }

    async fn end(mut self, command: &'static str) -> StoreResult<()> {
        self.run(command).await?;
        self.pooled.release();
        Ok(())
    }

    /// Runs unprepared statements that return no rows.
    pub(super) async fn run(&mut self, sql: impl SqlSafeStr + Send) -> StoreResult<()> {
        let result = self.pooled.connection.execute(sqlx::raw_sql(sql)).await;
        result.map(drop).map_err(store_error)
    }
}

impl Deref for PooledTransaction<'_> {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.pooled.connection
    }
}

impl DerefMut for PooledTransaction<'_> {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.pooled.connection
    }
}

/// Fails if the database behind `connection` was rolled back.
pub(super) async fn check_counters(
    connection: &mut PgConnection,
    detector: &RollbackDetector,
) -> StoreResult<()> {
    let query = sqlx::query_as(COUNTERS).fetch_all(connection);
    detector.check(query.map_err(store_error)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn metrics_show_an_exhausted_pool() {
        let metrics = PoolMetrics::register(&instrumentation::Registry::new()).unwrap();
        // The socket does not exist, so checkouts keep their slots while they retry.
        let options = PostgresOptions::new("host=/nonexistent user=a", 4, Duration::from_secs(60));
        let pool = Pool::new(&options.unwrap().with_metrics(Some(metrics.clone())));
        let size = pool.general.size;
        assert_eq!(
            metrics.limit.with_label_values(&["general"]).get(),
            i64::from(size)
        );
        let in_use = metrics.in_use.with_label_values(&["general"]);
        let mut connecting = Box::pin(pool.checkout(Traffic::General));
        assert!(futures::poll!(&mut connecting).is_pending());
        assert_eq!(in_use.get(), 1);

        let _rest = pool.general.permits.acquire_many(size - 1).await;
        let error = pool.checkout(Traffic::General).await.err().unwrap();
        assert!(error.to_string().contains(EXHAUSTED));
        assert_eq!(metrics.timeouts.with_label_values(&["general"]).get(), 1);
        drop(connecting);
        assert_eq!(in_use.get(), 0);
    }
}
