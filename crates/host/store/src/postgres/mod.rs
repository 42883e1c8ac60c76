//! The Postgres backend, which several processes can share.
//!
//! A round trip to Postgres costs more than processing a row. Statements therefore take their rows
//! as arrays, and a group commit needs the same few statements for any number of batches.

mod cluster;
mod connect;
mod copy;
mod durability;
mod error;
mod fence;
mod list;
mod locks;
mod migrate;
mod notifications;
mod open;
mod options;
mod pool;
mod query;
mod read;
mod running;
mod sequences;
mod sessions;
mod settings;
mod transaction;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sqlx::PgConnection;
use tokio::time::timeout;

use crate::error::{StoreError, StoreResult, unavailable};
use crate::middleware::{Next, Operation};
use crate::model::RollbackDetector;
use crate::sql::backend::{Access, Backend, BackendTransaction, BulkReads, Fence, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::Params;
use crate::sql::row::Row;
use notifications::Notifications;
use pool::{Pool, Traffic};
use transaction::PgTransaction;

pub use connect::has_password;
pub use migrate::{DEFAULT_LOCK_WAIT, DEFAULT_SHARDS, MigrationOutcome, migrate, migrate_within};
pub use open::OpenError;
pub use options::{PostgresOptions, RESERVED_CONNECTIONS};

/// Statements that test whether a commit would succeed. They take the table locks that a commit
/// takes, and then write a row that needs new disk pages. A lease renewal cannot serve as this
/// test, because it reuses its page and so succeeds even on a full disk.
const PROBE: &str = "LOCK spaces, collections, runs, versions, records IN ROW EXCLUSIVE MODE;
    SELECT FROM spaces, collections, runs, versions, records WHERE false;
    INSERT INTO host_properties (name, value)
        SELECT 'probe ' || pg_backend_pid(), string_agg(gen_random_uuid()::text, '')
        FROM generate_series(1, 128 * 1024 / 36);
    DELETE FROM host_properties WHERE name = 'probe ' || pg_backend_pid()";

struct PostgresBackend {
    pool: Arc<Pool>,
    notifications: Notifications,
    operation_timeout: Duration,
    /// The number of shards, which is fixed when the database is first migrated.
    shards: u32,
}

impl PostgresBackend {
    /// Names the likely holders in the `error` of a wait for a lock. The general connections may
    /// all be waiting for the same lock, so this uses a reserved one.
    async fn with_lock_holders(&self, error: StoreError) -> StoreError {
        let find = async |connection: &mut PgConnection| locks::find_long_holders(connection).await;
        let found = self.pool.with_connection(Traffic::Coordination, find);
        let found = timeout(locks::LOOKUP_TIMEOUT, found).await;
        locks::with_holders(error, found.ok().and_then(Result::ok).flatten())
    }
}

#[async_trait]
impl Backend for PostgresBackend {
    fn shards(&self) -> u32 {
        self.shards
    }

    fn concurrent_operations(&self) -> usize {
        self.pool.general_connections()
    }

    fn detector(&self) -> &RollbackDetector {
        self.pool.detector()
    }

    /// Runs `body` under the operation timeout, and waits until any write that it may have read is
    /// durable. The server's statement timeout is shorter than the operation timeout, so the
    /// operation timeout expires only if the server is unreachable or waits for its synchronous
    /// standby.
    fn supervise<'a>(&'a self, operation: Operation, body: Next<'a>) -> Next<'a> {
        let confirmed = async move {
            body.await?;
            // Cluster operations do not wait for the synchronous standby to confirm earlier writes.
            // No acknowledgement to a client depends on a lease or a shard map being durable. The
            // confirmation would also need a connection that client traffic uses, and cluster
            // operations must not wait for one.
            if operation.group != "cluster" && self.pool.is_in_doubt() {
                Box::pin(self.pool.confirm_durable()).await?;
            }
            Ok(())
        };
        Box::pin(async {
            let result = timeout(self.operation_timeout, confirmed).await;
            let result = result.unwrap_or_else(|_| Err(unavailable(error::NO_ANSWER)));
            match result.inspect_err(|error| self.pool.evict_after(error)) {
                Err(error) if locks::is_lock_failure(&error) => {
                    Err(Box::pin(self.with_lock_holders(error)).await)
                }
                result => result,
            }
        })
    }

    async fn confirm_durable(&self) -> StoreResult<()> {
        self.pool.confirm_durable().await
    }

    async fn fetch(&self, access: Access, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        let traffic = match access {
            Access::Read => Traffic::Read,
            Access::Write => Traffic::Write,
            Access::Coordination => Traffic::Coordination,
        };
        query::fetch_pooled(&self.pool, traffic, sql, params).await
    }

    async fn execute(&self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        query::execute_pooled(&self.pool, Traffic::Write, sql, params).await
    }

    async fn begin<'a>(
        &'a self,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<Box<dyn BackendTransaction + 'a>> {
        Ok(Box::new(
            PgTransaction::begin(&self.pool, kind, fence).await?,
        ))
    }

    async fn fetch_list(&self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>> {
        let fetch = async |connection: &mut PgConnection| list::fetch(connection, statement).await;
        self.pool.with_connection(Traffic::Read, fetch).await
    }

    fn bulk_reads(&self) -> &dyn BulkReads {
        &*self.pool
    }

    async fn probe(&self) -> StoreResult<()> {
        self.pool.begin(PROBE).await?.0.commit().await
    }

    async fn close(&self) {
        self.notifications.close();
        self.pool.close().await;
    }
}
