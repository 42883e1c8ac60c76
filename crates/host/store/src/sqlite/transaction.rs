//! Write transactions on SQLite, and the fence that checks their leases. SQLite runs one write
//! transaction at a time, so a transaction need not lock individual spaces.

use std::collections::HashSet;

use async_trait::async_trait;
use minca_record::content_id::ContentId;

use super::SqliteBackend;
use super::pool::Handle;
use super::query::Query;
use crate::error::{StoreError, StoreResult};
use crate::model::Lease;
use crate::sql::backend::{
    BackendTransaction, LockedSpace, LockedSpaces, TransactionKind, WriteError,
};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::Params;
use crate::sql::row::{self, Row};

/// Selects the [`LockedSpace`] with the id `$1`.
pub(super) const SPACE: &str = "SELECT id, space, shard, may_open, is_carry_space,
        (SELECT coalesce(max(no), 0) FROM versions), last_collection, last_account, last_note, file_refs
    FROM spaces WHERE id = $1";

/// Returns a row if the lease is current.
pub(super) const LEASE: &str =
    "SELECT 1 FROM leases WHERE shard = $1 AND holder = $2 AND term = $3";

/// Increments and selects the write count of the shard `$1`. `RETURNING` would cost a temporary table.
pub(super) const COUNT_WRITE: &str = "INSERT INTO shard_writes (shard, writes) VALUES ($1, 1)
    ON CONFLICT (shard) DO UPDATE SET writes = writes + 1;
    SELECT writes FROM shard_writes WHERE shard = $1";

/// Dropping it rolls it back.
pub(super) struct SqliteTransaction<'a> {
    connection: Handle,
    has_ended: bool,
    backend: &'a SqliteBackend,
    /// The regular writer connection. It is held unused while the transaction runs on the
    /// connection without foreign key checks, so that no other write runs at the same time.
    _idle_writer: Option<Handle>,
}

impl<'a> SqliteTransaction<'a> {
    /// Begins a write transaction. Fails with `StoreError::Fenced` unless all `leases` are current.
    /// They then stay current until the transaction ends, because SQLite runs one writer at a time.
    pub(super) async fn begin(
        backend: &'a SqliteBackend,
        kind: TransactionKind,
        leases: &[Lease],
    ) -> StoreResult<Box<SqliteTransaction<'a>>> {
        backend.files.check()?;
        let with_holder = |error| backend.with_lock_holder(error);
        let writer = backend.writer.acquire().await.map_err(with_holder)?;
        let (connection, _idle_writer) = match kind {
            TransactionKind::DeleteVersions => {
                (backend.unchecked_writer.acquire().await?, Some(writer))
            }
            _ => (writer, None),
        };
        let transaction = Box::new(SqliteTransaction {
            connection,
            has_ended: false,
            backend,
            _idle_writer,
        });

        // Upgrading a read transaction later would fail if another connection had written meanwhile.
        let mut queries = vec![Query::new("BEGIN IMMEDIATE", &[])];
        for lease in leases {
            let params: Params = &[&lease.shard, &lease.holder, &lease.term];
            queries.push(Query::new(LEASE, params).into_owned());
        }
        let current = transaction
            .connection
            .run_all::<StoreError>(queries)
            .await
            .map_err(with_holder)?;
        if current.rows.len() < leases.len() {
            return Err(StoreError::Fenced);
        }
        Ok(transaction)
    }

    async fn end(&mut self, sql: &'static str) -> StoreResult<()> {
        self.connection.run(Query::new(sql, &[])).await?;
        self.has_ended = true;
        self.backend.files.check()
    }
}

impl Drop for SqliteTransaction<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.connection.abandon_transaction();
        }
    }
}

#[async_trait]
impl BackendTransaction for SqliteTransaction<'_> {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        Ok(self.connection.run(Query::new(sql, params)).await?.rows)
    }

    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        Ok(self.connection.run(Query::new(sql, params)).await?.affected)
    }

    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        Ok(self
            .connection
            .run(Query::batch(sql, params))
            .await?
            .affected)
    }

    async fn fetch_list(&mut self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>> {
        Ok(self.connection.run(Query::list(statement)).await?.rows)
    }

    async fn write_lists(&mut self, statements: &[ListStatement<'_>]) -> Result<(), WriteError> {
        let statements = statements.iter().filter(|statement| statement.len > 0);
        let queries: Vec<_> = statements.map(Query::list).collect();
        if !queries.is_empty() {
            self.connection.run_all::<WriteError>(queries).await?;
        }
        Ok(())
    }

    async fn fenced_spaces(&mut self, spaces: &[ContentId]) -> StoreResult<LockedSpaces> {
        let params: Params = &[&spaces];
        let found = self.connection.run(Query::batch(SPACE.into(), params));
        let rows: Vec<LockedSpace> = row::all(found.await?.rows)?;
        Ok(rows.into_iter().map(|row| (row.id, row)).collect())
    }

    async fn lock_spaces(&mut self, _: &[ContentId]) -> StoreResult<HashSet<ContentId>> {
        Ok(HashSet::new())
    }

    async fn lock_carry_spaces(&mut self, _: &[ContentId]) -> StoreResult<()> {
        Ok(())
    }

    /// Increments only the first lease's write count, because SQLite has one shard. Fails without
    /// committing if the count shows that the database has lost earlier commits.
    async fn commit_counted(mut self: Box<Self>, leases: &[Lease]) -> StoreResult<()> {
        let Some(&Lease { shard, .. }) = leases.first() else {
            return self.commit().await;
        };
        let count = self.fetch(COUNT_WRITE.into(), &[&shard]).await?.pop();
        let writes: i64 = row::required(count)?.get(0)?;
        let detector = &self.backend.detector;
        detector.ensure(writes > detector.writes(shard))?;
        self.end("COMMIT").await?;
        detector.record_writes(shard, writes);
        Ok(())
    }

    async fn commit(mut self: Box<Self>) -> StoreResult<()> {
        self.end("COMMIT").await
    }

    async fn increment_and_commit(
        mut self: Box<Self>,
        increment: &'static str,
    ) -> StoreResult<i64> {
        let counter = row::required(self.fetch(increment.into(), &[]).await?.pop())?.get(0)?;
        self.commit().await?;
        Ok(counter)
    }

    async fn roll_back(mut self: Box<Self>) -> StoreResult<()> {
        self.end("ROLLBACK").await
    }
}
