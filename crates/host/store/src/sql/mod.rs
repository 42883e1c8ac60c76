//! The store's implementation, shared by SQLite and Postgres.
//!
//! [`operations`] has the methods of [`Store`]. They reach the database through a [`Backend`],
//! using statements in the portable subset that [`dialect`] describes.

pub(crate) mod backend;
mod backup_batch;
pub(crate) mod backup_writes;
pub(crate) mod collection_name;
pub(crate) mod commit;
pub(crate) mod dialect;
pub(crate) mod list;
pub(crate) mod operations;
mod pages;
pub(crate) mod param;
pub(crate) mod row;
pub(crate) mod schema;
mod states;
mod transaction;

use std::sync::Arc;

use minca_record::content_id::ContentId;
use tokio::sync::RwLock;

use crate::error::{StoreError, StoreFuture, StoreResult, unavailable};
use crate::middleware::{Middleware, Next, Operation};
use crate::model::Lease;
use backend::{Access, Backend, Fence, LockPolicy, TransactionKind};
use dialect::Sql;
use param::Params;
use row::FromRow;
use transaction::Transaction;

/// A store on SQLite or Postgres. Clones share their connections.
///
/// Create one with [`Store::open_sqlite`] or [`Store::open_postgres`].
#[derive(Clone)]
pub struct Store {
    backend: Arc<dyn Backend>,
    /// The middleware that wraps every operation, innermost first.
    middleware: Vec<Arc<dyn Middleware>>,
    maintenance_lock: Arc<RwLock<()>>,
    backup_batches: Arc<backup_batch::BackupBatchQueue>,
    /// The lease that every write of this handle checks. `None` unless [`Store::fenced`] or
    /// [`Store::fenced_by`] created the handle.
    fence: Option<Lease>,
    /// The clock that replaces the database's clock, if [`Store::with_clock`] has set one.
    clock: Option<fn() -> u64>,
}

impl Store {
    pub(crate) fn new(backend: impl Backend + 'static) -> Store {
        Store {
            backend: Arc::new(backend),
            middleware: Vec::new(),
            maintenance_lock: Arc::default(),
            backup_batches: Arc::default(),
            fence: None,
            clock: None,
        }
    }

    /// Replaces the database's clock for billing and retention, so that a simulation can control
    /// the time. `clock` returns seconds since 1970. Leases keep the database's own clock.
    #[must_use]
    pub fn with_clock(self, clock: fn() -> u64) -> Store {
        Store {
            clock: Some(clock),
            ..self
        }
    }

    /// Returns how many operations can run at once without waiting for a connection.
    pub fn concurrent_operations(&self) -> usize {
        self.backend.concurrent_operations()
    }

    /// Runs the body of an operation under the backend's timeout and the middleware.
    pub(crate) fn run<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        body: impl Future<Output = StoreResult<T>> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        self.run_boxed(operation, Box::pin(body))
    }

    /// The body of [`Store::run`]. It takes a boxed future, so that it is compiled once per result
    /// type instead of once per operation.
    fn run_boxed<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        body: StoreFuture<'a, T>,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            let mut output = None;
            let body = Box::pin(async {
                output = Some(body.await?);
                Ok(())
            });
            self.wrap(operation, body).await?;
            output.ok_or_else(|| unavailable("a middleware skipped the operation"))
        })
    }

    fn wrap<'a>(&'a self, operation: Operation, body: Next<'a>) -> Next<'a> {
        let innermost = self.backend.supervise(operation, body);
        let layers = self.middleware.iter();
        layers.fold(innermost, |next, layer| layer.call(operation, next))
    }

    // Single statements, each in its own transaction.

    async fn read_all<T: FromRow>(
        &self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<Vec<T>> {
        let sql = sql.into();
        row::all(self.backend.fetch(Access::Read, sql, params).await?)
    }

    /// Like [`Store::read_all`], but leaves out the rows that cannot be decoded, so that one
    /// damaged row does not fail a list. Do not use this method to decide what to delete, because a
    /// skipped row would look like a missing one.
    async fn read_intact<T: FromRow>(
        &self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<Vec<T>> {
        let rows: Vec<row::Row> = self.read_all(sql, params).await?;
        let log = |error: &crate::StoreError| tracing::error!(%error, "skipping a damaged row");
        Ok(rows
            .into_iter()
            .filter_map(|row| T::from_row(row).inspect_err(log).ok())
            .collect())
    }

    async fn read_optional<T: FromRow>(
        &self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<Option<T>> {
        Ok(self.read_all(sql, params).await?.pop())
    }

    pub(crate) async fn read_one<T: FromRow>(
        &self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<T> {
        row::required(self.read_optional(sql, params).await?)
    }

    /// Runs a statement that writes, and returns the number of affected rows.
    async fn write(&self, sql: impl Into<Sql>, params: Params<'_>) -> StoreResult<u64> {
        let sql = sql.into();
        if self.fence.is_none() {
            return self.backend.execute(sql, params).await;
        }
        let tx = self.begin(TransactionKind::Plain).await?;
        tx.execute_and_commit(sql, params).await
    }

    async fn write_returning<T: FromRow>(
        &self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<Vec<T>> {
        let sql = sql.into();
        if self.fence.is_none() {
            return row::all(self.backend.fetch(Access::Write, sql, params).await?);
        }
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let rows = tx.fetch_all(sql, params).await?;
        tx.commit().await?;
        Ok(rows)
    }

    // Transactions.

    /// Begins a transaction that needs no lease besides the handle's own.
    async fn begin(&self, kind: TransactionKind) -> StoreResult<Transaction<'_>> {
        Transaction::begin(self, kind, None).await
    }

    /// Begins a transaction during which `lease` stays current, and locks the rows of `spaces`.
    async fn begin_fenced(
        &self,
        kind: TransactionKind,
        lease: &Lease,
        spaces: &[ContentId],
    ) -> StoreResult<Transaction<'_>> {
        let fence = Fence {
            leases: &[*lease],
            spaces,
            lock_policy: LockPolicy::Wait,
        };
        Transaction::begin(self, kind, Some(fence)).await
    }

    /// Begins a fenced write to one space of the lease's shard. Also returns the space's number.
    async fn begin_for_space(
        &self,
        lease: &Lease,
        space: &ContentId,
    ) -> StoreResult<(Transaction<'_>, i64)> {
        self.begin_for_space_as(TransactionKind::Plain, lease, space)
            .await
    }

    async fn begin_for_space_as(
        &self,
        kind: TransactionKind,
        lease: &Lease,
        space: &ContentId,
    ) -> StoreResult<(Transaction<'_>, i64)> {
        let mut tx = self.begin_fenced(kind, lease, &[*space]).await?;
        let error = match tx.fenced_spaces(&[*space]).await?.remove(space) {
            None => StoreError::NotHosted,
            Some(row) if row.shard != lease.shard => StoreError::Fenced,
            Some(row) => return Ok((tx, row.space)),
        };
        tx.roll_back().await?;
        Err(error)
    }

    /// Begins a transaction that may change references to spaces, such as subscriptions and passes.
    async fn begin_hosting(&self) -> StoreResult<Transaction<'_>> {
        self.begin(TransactionKind::ChangeReferences).await
    }
}
