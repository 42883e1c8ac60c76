//! Metrics and spans for database operations and the Postgres connection pool.

use async_trait::async_trait;
use instrumentation::{OperationMetrics, Registry, child_span};
use prometheus::{HistogramVec, IntCounterVec, IntGaugeVec};

use crate::error::{StoreError, StoreResult};
use crate::middleware::{Middleware, Next, Operation};

/// The values of [`Operation::group`]. Operations are grouped because a histogram per method would
/// need over a thousand series.
const GROUPS: &[&str] = &[
    "commit",
    "lookup",
    "open_space",
    "read",
    "cluster",
    "control",
    "backup",
    "files",
    "maintenance",
    "subscriptions",
    "rate_limit",
    "mailbox",
    "audit",
    "recovery",
    "probe",
];

/// Store middleware that records every call. Clones share their values.
#[derive(Clone, Debug)]
pub struct StoreMetrics {
    /// Calls by [`Operation::group`].
    pub operations: OperationMetrics,
}

impl StoreMetrics {
    /// Creates and registers the metrics. Fails if a name is already registered.
    pub fn register(registry: &Registry) -> prometheus::Result<StoreMetrics> {
        let operations = OperationMetrics::register(
            registry,
            (
                "minca_host_database_operations_total",
                "Database operations. One is cancelled if its caller times out or shuts down.",
            ),
            (
                "minca_host_database_operation_duration_seconds",
                "Duration of database operations, including the wait for a connection.",
            ),
            GROUPS,
        )?;
        Ok(StoreMetrics { operations })
    }
}

#[async_trait]
impl Middleware for StoreMetrics {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        let Operation { name, group, .. } = operation;
        debug_assert!(GROUPS.contains(&group), "unlisted group {group}");
        let span = child_span!("database", operation = group, method = name);
        self.operations.observe(group, span, next, is_healthy).await
    }
}

/// Whether `result` shows that the database is working. That includes an operation that was refused
/// because a lease was taken over, or because the space is not hosted or is being deleted.
fn is_healthy(result: &StoreResult<()>) -> bool {
    use StoreError::{Deleting, Fenced, NotHosted};
    matches!(result, Ok(_) | Err(Fenced | NotHosted | Deleting))
}

const POOLS: &[&str] = &["general", "coordination", "heartbeat"];

instrumentation::metrics! {
    /// The metrics of the Postgres connection pool. Clones share their values.
    #[derive(Clone, Debug)]
    pub struct PoolMetrics in registry {
        /// Postgres connections that are checked out.
        pub(crate) in_use: IntGaugeVec = "minca_host_database_pool_connections_in_use" {
            pool: POOLS,
        },
        /// Size of the Postgres connection pool.
        pub(crate) limit: IntGaugeVec = "minca_host_database_pool_connections_limit" {
            pool: POOLS,
        },
        /// Time spent waiting for a free slot in the Postgres connection pool.
        pub(crate) wait_duration: HistogramVec = "minca_host_database_pool_wait_duration_seconds" {
            pool: POOLS,
        },
        /// Operations that failed because no Postgres connection became free.
        pub(crate) timeouts: IntCounterVec = "minca_host_database_pool_timeouts_total" {
            pool: POOLS,
        },
    }
}
