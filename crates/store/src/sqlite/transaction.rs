//! Transactions and the lease fence. There is a single writer, so no other locks are needed.

use std::collections::HashSet;

use async_trait::async_trait;
use engine::rows::Batch;
use minca_record::content_id::ContentId;
use sqlx::pool::PoolConnection;
use sqlx::{Sqlite, SqlitePool, Transaction};

use super::error::store_error;
use super::{SqliteBackend, commit, query};
use crate::error::{StoreError, StoreResult};
use crate::model::{Lease, RollbackDetector, Shard};
use crate::sql::backend::{BackendTransaction, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};

/// Takes the write lock at once. Upgrading a read transaction would fail after any other write.
pub(super) async fn begin(writer: &SqlitePool) -> StoreResult<Transaction<'static, Sqlite>> {
    writer
        .begin_with("BEGIN IMMEDIATE")
        .await
        .map_err(store_error)
}

/// Begins a transaction during which `lease` stays current.
pub(super) async fn begin_fenced(
    writer: &SqlitePool,
    lease: &Lease,
) -> StoreResult<Transaction<'static, Sqlite>> {
    let mut transaction = begin(writer).await?;
    let sql = "SELECT term FROM leases WHERE shard = $1 AND holder = $2 AND term = $3";
    let params: Params = &[&lease.shard, &lease.holder, &lease.term];
    match query::fetch(&mut *transaction, sql.into(), params)
        .await?
        .is_empty()
    {
        true => Err(StoreError::Fenced),
        false => Ok(transaction),
    }
}

/// Increments the shard's write count and commits, unless the database was rolled back.
pub(super) async fn commit_counted(
    mut transaction: Transaction<'_, Sqlite>,
    detector: &RollbackDetector,
    shard: Shard,
) -> StoreResult<()> {
    let sql = "INSERT INTO shard_writes (shard, writes) VALUES ($1, 1)
        ON CONFLICT (shard) DO UPDATE SET writes = writes + 1 RETURNING writes";
    let writes = sqlx::query_scalar(sql)
        .bind(shard.0)
        .fetch_one(&mut *transaction);
    let writes: i64 = writes.await.map_err(store_error)?;
    detector.ensure(writes > detector.writes(shard))?;
    transaction.commit().await.map_err(store_error)?;
    detector.record_writes(shard, writes);
    Ok(())
}

pub(super) struct SqliteTransaction {
    inner: Transaction<'static, Sqlite>,
    /// The regular writer, reserved while `inner` runs on the unchecked one.
    _idle_writer: Option<PoolConnection<Sqlite>>,
}

impl SqliteTransaction {
    pub(super) async fn begin(
        backend: &SqliteBackend,
        kind: TransactionKind,
        lease: Option<&Lease>,
    ) -> StoreResult<SqliteTransaction> {
        let (pool, _idle_writer) = match kind {
            TransactionKind::DeleteVersions => {
                let writer = backend.writer.acquire().await.map_err(store_error)?;
                (&backend.unchecked_writer, Some(writer))
            }
            _ => (&backend.writer, None),
        };
        let inner = match lease {
            Some(lease) => begin_fenced(pool, lease).await?,
            None => begin(pool).await?,
        };
        Ok(SqliteTransaction {
            inner,
            _idle_writer,
        })
    }
}

#[async_trait]
impl BackendTransaction for SqliteTransaction {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        query::fetch(&mut *self.inner, sql, params).await
    }

    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        query::execute(&mut *self.inner, sql, params).await
    }

    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        query::execute_batch(&mut self.inner, sql, params).await
    }

    async fn fenced_space(&mut self, space: &ContentId) -> StoreResult<Option<(i64, Shard)>> {
        let sql = "SELECT space, shard FROM spaces WHERE id = $1";
        let mut rows = self.fetch(sql.into(), &[space]).await?;
        rows.pop().map(FromRow::from_row).transpose()
    }

    async fn lock_spaces(&mut self, _: &[ContentId]) -> StoreResult<HashSet<ContentId>> {
        Ok(HashSet::new())
    }

    async fn lock_carry_spaces(&mut self, _: &[ContentId]) -> StoreResult<()> {
        Ok(())
    }

    async fn write_batch(
        &mut self,
        lease: &Lease,
        space: &ContentId,
        batch: Batch,
    ) -> StoreResult<()> {
        commit::write_in_transaction(&mut self.inner, lease, space, &batch).await
    }

    async fn commit(self: Box<Self>) -> StoreResult<()> {
        self.inner.commit().await.map_err(store_error)
    }

    async fn increment_and_commit(
        mut self: Box<Self>,
        increment: &'static str,
    ) -> StoreResult<i64> {
        let counter = sqlx::query_scalar(increment).fetch_one(&mut *self.inner);
        let counter = counter.await.map_err(store_error)?;
        self.commit().await?;
        Ok(counter)
    }

    async fn roll_back(self: Box<Self>) -> StoreResult<()> {
        self.inner.rollback().await.map_err(store_error)
    }
}
