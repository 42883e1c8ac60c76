//! [`BackendTransaction`] on Postgres, including the locks on spaces' rows and the advisory locks
//! on carry spaces.

use std::collections::HashSet;

use async_trait::async_trait;
use minca_record::content_id::ContentId;

use super::pool::{Pool, PooledTransaction};
use super::{fence, list, query};
use crate::error::StoreResult;
use crate::model::{Lease, RollbackDetector};
use crate::sql::backend::{BackendTransaction, Fence, LockedSpaces, TransactionKind, WriteError};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::{Params, column};
use crate::sql::row::{self, FromRow, Row};

/// Locks the rows of the spaces `$1`. Every transaction locks spaces in id order, to avoid
/// deadlocks.
const LOCK_SPACES: &str = "SELECT s.id FROM unnest($1::bytea[]) AS requested (id)
    JOIN spaces s USING (id) ORDER BY s.id FOR UPDATE OF s";

const LOCK_CARRY_SPACES: &str =
    "SELECT pg_advisory_xact_lock(key) FROM unnest($1::bigint[]) AS key";

pub(super) struct PgTransaction<'a> {
    inner: PooledTransaction<'a>,
    fenced_spaces: LockedSpaces,
    detector: &'a RollbackDetector,
}

impl<'a> PgTransaction<'a> {
    pub(super) async fn begin(
        pool: &'a Pool,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<PgTransaction<'a>> {
        let (inner, fenced_spaces) = fence::begin(pool, kind, fence).await?;
        Ok(PgTransaction {
            inner,
            fenced_spaces,
            detector: pool.detector(),
        })
    }
}

#[async_trait]
impl BackendTransaction for PgTransaction<'_> {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        self.inner
            .run(async move |connection| query::fetch(connection, sql, params).await)
            .await
    }

    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        self.inner
            .run(async move |connection| query::execute(connection, sql, params).await)
            .await
    }

    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        self.execute(sql, params).await
    }

    async fn fetch_list(&mut self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>> {
        self.inner
            .run(async move |connection| list::fetch(connection, statement).await)
            .await
    }

    async fn write_lists(&mut self, statements: &[ListStatement<'_>]) -> Result<(), WriteError> {
        self.inner
            .run(async move |connection| list::write(connection, statements).await)
            .await
    }

    async fn fenced_spaces(&mut self, _: &[ContentId]) -> StoreResult<LockedSpaces> {
        Ok(self.fenced_spaces.clone())
    }

    async fn lock_spaces(&mut self, spaces: &[ContentId]) -> StoreResult<HashSet<ContentId>> {
        if spaces.is_empty() {
            return Ok(HashSet::new());
        }
        let rows = self.fetch(LOCK_SPACES.into(), &[&spaces]).await?;
        rows.into_iter().map(ContentId::from_row).collect()
    }

    async fn lock_carry_spaces(&mut self, carry_spaces: &[ContentId]) -> StoreResult<()> {
        let mut keys = column(carry_spaces, |id| {
            let [a, b, c, d, e, f, g, h, ..] = *id.digest();
            i64::from_be_bytes([a, b, c, d, e, f, g, h])
        });
        keys.sort_unstable();
        if !keys.is_empty() {
            self.execute(LOCK_CARRY_SPACES.into(), &[&keys]).await?;
        }
        Ok(())
    }

    async fn commit(self: Box<Self>) -> StoreResult<()> {
        self.inner.commit().await
    }

    async fn commit_counted(self: Box<Self>, leases: &[Lease]) -> StoreResult<()> {
        let increment = fence::count_write(leases)?;
        for (shard, writes) in row::all(self.inner.commit_after(&increment).await?)? {
            self.detector.record_writes(shard, writes);
        }
        Ok(())
    }

    async fn increment_and_commit(self: Box<Self>, increment: &'static str) -> StoreResult<i64> {
        row::required(self.inner.commit_after(increment).await?.pop())?.get(0)
    }

    async fn roll_back(self: Box<Self>) -> StoreResult<()> {
        self.inner.roll_back().await
    }
}
