//! Connection options, and the timeouts and planner settings of a session.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use super::OpenError;
use super::connect::{Connector, Session, Source};
use crate::metrics::PoolMetrics;

/// Connections that client traffic cannot use: one each for heartbeats, other coordination, and
/// notifications.
pub const RESERVED_CONNECTIONS: u32 = 3;

/// The server's time limit for one statement. A statement that takes this long is assumed to be
/// stuck.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time limit for one operation. An operation has only a few statements, and a running
/// server cancels a slow statement well before this limit. An operation that exceeds the limit
/// therefore indicates that the server is unreachable.
const MAX_OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The operation timeout as a multiple of the lease duration, up to [`MAX_OPERATION_TIMEOUT`].
const LEASES_PER_OPERATION: u32 = 4;
/// The lease duration is divided by this number to get Postgres's
/// `idle_in_transaction_session_timeout`.
const IDLE_TIMEOUTS_PER_LEASE: u32 = 3;
/// Postgres's `lock_timeout` as a fraction (numerator, denominator) of the lease duration. The
/// fraction is below 1, so a worker stops waiting for a lock before its lease expires. The timeout
/// is longer than the idle-in-transaction timeout, so Postgres ends a stalled transaction before a
/// shard's new owner gives up waiting for that transaction's locks.
const LOCK_TIMEOUT_FRACTION: (u32, u32) = (2, 5);

/// The options for connecting to Postgres. The `Debug` output omits the address and credentials.
#[derive(Clone)]
pub struct PostgresOptions {
    pub(super) connector: Connector,
    pub(super) connections: u32,
    pub(super) lease: Duration,
    pub(super) metrics: Option<PoolMetrics>,
}

impl PostgresOptions {
    /// Creates the options from `url`, a libpq connection string. Omitted parameters come from
    /// libpq's environment variables and default files.
    ///
    /// At most `connections` are open at a time, including the [`RESERVED_CONNECTIONS`]. A value
    /// below 4 counts as 4. A store that listens for notifications briefly opens one more
    /// connection in each lease period.
    ///
    /// `lease` is the duration of a lease. The transaction and lock timeouts are fractions of it.
    ///
    /// # Errors
    /// [`OpenError::Url`], [`OpenError::Parameter`].
    pub fn new(url: &str, connections: u32, lease: Duration) -> Result<PostgresOptions, OpenError> {
        Self::from_source(Source::Text(url.to_owned()), connections, lease)
    }

    /// Like [`PostgresOptions::new`], but reads the connection string from the file at `path`. The
    /// file is read again for each new connection.
    ///
    /// # Errors
    /// The errors of `PostgresOptions::new`, and [`OpenError::UrlFile`] if the file cannot be read.
    pub fn from_file(path: &Path, connections: u32, lease: Duration) -> Result<Self, OpenError> {
        Self::from_source(Source::File(path.to_owned()), connections, lease)
    }

    fn from_source(source: Source, connections: u32, lease: Duration) -> Result<Self, OpenError> {
        Ok(PostgresOptions {
            connector: Connector::new(source)?,
            connections: connections.max(RESERVED_CONNECTIONS + 1),
            lease,
            metrics: None,
        })
    }

    /// Records the pool's usage in `metrics`.
    #[must_use]
    pub fn with_metrics(self, metrics: Option<PoolMetrics>) -> Self {
        Self { metrics, ..self }
    }

    /// Returns the configured hosts, ports and database name, so that a caller can tell whether two
    /// configurations name the same database. The result contains no credentials.
    ///
    /// # Errors
    /// As for [`PostgresOptions::from_file`].
    pub fn address(&self) -> Result<String, OpenError> {
        self.connector.address()
    }

    /// The time limit of one store operation.
    pub(super) fn operation_timeout(&self) -> Duration {
        MAX_OPERATION_TIMEOUT.min(self.lease * LEASES_PER_OPERATION)
    }

    /// How long the server may keep executing a write after it was sent.
    pub(super) fn max_write_time(&self) -> Duration {
        STATEMENT_TIMEOUT + self.lease / IDLE_TIMEOUTS_PER_LEASE
    }

    /// The session settings of a store connection.
    pub(super) fn session(&self) -> Session {
        let (numerator, denominator) = LOCK_TIMEOUT_FRACTION;
        let timeouts = [
            ("statement_timeout", STATEMENT_TIMEOUT),
            ("lock_timeout", self.lease * numerator / denominator),
            (
                "idle_in_transaction_session_timeout",
                self.lease / IDLE_TIMEOUTS_PER_LEASE,
            ),
        ];

        let fixed = [
            // Suppress the server's notices and warnings, which sqlx would log verbatim. The pool
            // later enables warnings on its own connections, where it intercepts them before they
            // are logged.
            ("client_min_messages", "error"),
            // With these TCP keepalives, Postgres frees the connection slots and locks of a client
            // machine that has vanished after a minute instead of hours.
            ("tcp_keepalives_idle", "30"),
            ("tcp_keepalives_interval", "10"),
            ("tcp_keepalives_count", "3"),
            // The same for a client that stops reading a result, such as a suspended export. Its
            // snapshot would hold back vacuum.
            ("tcp_user_timeout", "60000"),
            ("jit", "off"),
            // Hex is the only text form of `bytea` that sqlx decodes.
            ("bytea_output", "hex"),
            // Force index lookups, because every statement finds its rows by key. Left to its cost
            // estimates, the planner would scan a table of 100,000 rows to find 1,000 keys, and
            // commits would slow down as the table grows.
            ("enable_seqscan", "off"),
            ("enable_hashjoin", "off"),
            ("enable_mergejoin", "off"),
            ("enable_bitmapscan", "off"),
            // Join tables in the written order, and plan each prepared statement only once.
            // Planning a statement costs more than running its index lookups.
            ("join_collapse_limit", "1"),
            ("plan_cache_mode", "force_generic_plan"),
        ];

        let timeouts = timeouts.map(|(name, time)| (name, time.as_millis().max(1).to_string()));
        let fixed = fixed.map(|(name, value)| (name, value.to_owned()));
        Session {
            settings: timeouts.into_iter().chain(fixed).collect(),
            writable: true,
            check_pooler: true,
        }
    }
}

impl fmt::Debug for PostgresOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("PostgresOptions")
            .field("connections", &self.connections)
            .field("lease", &self.lease)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_contains_no_secret() {
        let url = "postgres://user:secret@there/db";
        let options = PostgresOptions::new(url, 1, STATEMENT_TIMEOUT).unwrap();
        let printed = format!("{options:?}");
        assert!(
            !printed.contains("secret") && !printed.contains("there"),
            "{printed}"
        );
    }

    #[test]
    fn the_idle_timeout_is_below_the_lock_timeout_and_half_a_lease() {
        let lease = Duration::from_secs(15);
        let options = PostgresOptions::new("postgres://there/db", 1, lease).unwrap();
        let settings = options.session().settings;
        for (name, value) in [
            ("idle_in_transaction_session_timeout", "5000"),
            ("lock_timeout", "6000"),
            ("statement_timeout", "30000"),
        ] {
            assert!(settings.contains(&(name, value.to_owned())), "{settings:?}");
        }
    }
}
