//! Write transactions on SQLite, and the fence that checks their leases. SQLite runs one write
//! transaction at a time, so a transaction need not lock individual spaces.

use std::collections::HashSet;

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use sqlx::pool::PoolConnection;
use sqlx::{Row as _, Sqlite};

use super::error::store_error;
use super::write_lock::WriteLock;
use super::{SqliteBackend, list, query};
use crate::error::{StoreError, StoreResult};
use crate::model::{Lease, RollbackDetector, Shard};
use crate::sql::backend::{
    BackendTransaction, Fence, LockedSpace, LockedSpaces, TransactionKind, WriteError,
};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::Params;
use crate::sql::row::{self, Row};

/// Selects the [`LockedSpace`]s with the ids `$1`.
macro_rules! select_spaces {
    () => {
        "SELECT s.id, space, shard, may_open, is_carry_space,
            (SELECT coalesce(max(no), 0) FROM versions), last_collection, last_account, last_note, file_refs
        FROM unnest($1::bytea[]) AS requested (id) INNER JOIN spaces s ON s.id = requested.id"
    };
}

pub(super) const SPACES: &str = select_spaces!();

/// The statements that begin a commit. After `BEGIN`, the first is [`SPACES`]. The second increments
/// and returns the write count of the shard `$2`, but only if the holder `$3` still has the shard's
/// lease with the term `$4`.
pub(super) const BEGIN_COMMIT: &str = concat!(
    "BEGIN IMMEDIATE; ",
    select_spaces!(),
    "; INSERT INTO shard_writes (shard, writes)
    SELECT shard, 1 FROM leases WHERE shard = $2 AND holder = $3 AND term = $4
    ON CONFLICT (shard) DO UPDATE SET writes = writes + 1 RETURNING writes"
);

/// Increments the shard's write count and commits. Fails without committing if the count shows that
/// the database has lost transactions that were committed earlier.
pub(super) async fn commit_counted(
    mut transaction: WriteLock,
    detector: &RollbackDetector,
    shard: Shard,
) -> StoreResult<()> {
    let sql = "INSERT INTO shard_writes (shard, writes) VALUES ($1, 1)
        ON CONFLICT (shard) DO UPDATE SET writes = writes + 1 RETURNING writes";
    let writes = sqlx::query_scalar(sql)
        .bind(shard.0)
        .fetch_one(&mut *transaction);
    let writes = writes.await.map_err(store_error)?;
    commit_with_count(transaction, detector, shard, writes).await
}

/// Commits a transaction that has raised the shard's write count to `writes`.
async fn commit_with_count(
    transaction: WriteLock,
    detector: &RollbackDetector,
    shard: Shard,
    writes: i64,
) -> StoreResult<()> {
    detector.ensure(writes > detector.writes(shard))?;
    transaction.commit().await?;
    detector.record_writes(shard, writes);
    Ok(())
}

pub(super) struct SqliteTransaction<'a> {
    inner: WriteLock,
    detector: &'a RollbackDetector,
    /// The rows of the spaces that the transaction writes, if `begin` already read them when it
    /// checked the lease.
    fenced_spaces: Option<Vec<Row>>,
    /// The shard and its new write count, if `begin` already incremented that when it checked the
    /// lease.
    writes: Option<(Shard, i64)>,
    /// The regular writer connection. It is held unused while `inner` runs on the connection
    /// without foreign key checks, so that no other write runs at the same time.
    _idle_writer: Option<PoolConnection<Sqlite>>,
}

impl<'a> SqliteTransaction<'a> {
    /// Begins a write transaction. Fails with `StoreError::Fenced` unless all leases in `fence` are
    /// current. The leases then stay current until the transaction ends, because SQLite runs one
    /// writer at a time.
    pub(super) async fn begin(
        backend: &'a SqliteBackend,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<SqliteTransaction<'a>> {
        let (pool, _idle_writer) = match kind {
            TransactionKind::DeleteVersions => {
                let writer = backend.writer.acquire().await.map_err(store_error)?;
                (&backend.unchecked_writer, Some(writer))
            }
            _ => (&backend.writer, None),
        };

        let mut inner;
        let mut fenced_spaces = None;
        let mut writes = None;
        let mut leases = fence.map_or(&[][..], |fence| fence.leases);
        // Begin, check the lease, read the spaces and increment the shard's write count in one call
        // to SQLite.
        if let (TransactionKind::Commit, Some(fence), [lease]) = (kind, fence, leases) {
            inner = WriteLock::prepare(pool).await?;
            let params: Params = &[&fence.spaces, &lease.shard, &lease.holder, &lease.term];
            let mut rows = query::fetch(&mut *inner, BEGIN_COMMIT.into(), params).await?;
            let count = rows.pop_if(|row| matches!(row, Row::Sqlite(row) if row.len() == 1));
            writes = Some((lease.shard, count.ok_or(StoreError::Fenced)?.get(0)?));
            fenced_spaces = Some(rows);
            leases = &[];
        } else {
            inner = WriteLock::begin(pool).await?;
        }

        for lease in leases {
            let sql = "SELECT term FROM leases WHERE shard = $1 AND holder = $2 AND term = $3";
            let params: Params = &[&lease.shard, &lease.holder, &lease.term];
            if query::fetch(&mut *inner, sql.into(), params)
                .await?
                .is_empty()
            {
                return Err(StoreError::Fenced);
            }
        }

        Ok(SqliteTransaction {
            inner,
            detector: &backend.detector,
            fenced_spaces,
            writes,
            _idle_writer,
        })
    }
}

#[async_trait]
impl BackendTransaction for SqliteTransaction<'_> {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        query::fetch(&mut *self.inner, sql, params).await
    }

    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        query::execute(&mut *self.inner, sql, params).await
    }

    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        query::execute_batch(&mut self.inner, sql, params).await
    }

    async fn fetch_list(&mut self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>> {
        list::fetch(&mut *self.inner, statement).await
    }

    async fn write_lists(&mut self, statements: &[ListStatement<'_>]) -> Result<(), WriteError> {
        list::write(&mut self.inner, statements, None).await
    }

    async fn write_last_lists(
        &mut self,
        statements: &[ListStatement<'_>],
    ) -> Result<(), WriteError> {
        let Some((shard, writes)) = self.writes else {
            return self.write_lists(statements).await;
        };
        self.detector.ensure(writes > self.detector.writes(shard))?;
        list::write(&mut self.inner, statements, Some("COMMIT")).await?;
        self.inner.set_committed();
        Ok(())
    }

    async fn fenced_spaces(&mut self, spaces: &[ContentId]) -> StoreResult<LockedSpaces> {
        let rows = match self.fenced_spaces.take() {
            Some(rows) => rows,
            None => self.fetch(SPACES.into(), &[&spaces]).await?,
        };
        let rows: Vec<LockedSpace> = row::all(rows)?;
        Ok(rows.into_iter().map(|row| (row.id, row)).collect())
    }

    async fn lock_spaces(&mut self, _: &[ContentId]) -> StoreResult<HashSet<ContentId>> {
        Ok(HashSet::new())
    }

    async fn lock_carry_spaces(&mut self, _: &[ContentId]) -> StoreResult<()> {
        Ok(())
    }

    /// Increments only the first lease's write count, because SQLite has one shard.
    async fn commit_counted(self: Box<Self>, leases: &[Lease]) -> StoreResult<()> {
        let detector = self.detector;
        match (leases.first(), self.writes) {
            (_, Some((shard, writes))) => {
                commit_with_count(self.inner, detector, shard, writes).await
            }
            (Some(lease), None) => commit_counted(self.inner, detector, lease.shard).await,
            (None, None) => self.commit().await,
        }
    }

    async fn commit(self: Box<Self>) -> StoreResult<()> {
        self.inner.commit().await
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
        self.inner.roll_back().await
    }
}
