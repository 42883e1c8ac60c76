//! [`BackendTransaction`] on Postgres, with its row and carry space locks.

use std::collections::HashSet;

use async_trait::async_trait;
use engine::rows::Batch;
use minca_record::content_id::ContentId;

use super::fence::{self, LockedSpaces};
use super::pool::{Pool, PooledTransaction};
use super::{commit, query};
use crate::error::StoreResult;
use crate::model::{Lease, Shard, SpaceBatch};
use crate::sql::backend::{BackendTransaction, Fence, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row};

/// Every transaction locks spaces in id order, to avoid deadlocks.
const LOCK_SPACES: &str = "SELECT s.id FROM unnest($1::bytea[]) AS requested (id)
    JOIN spaces s USING (id) ORDER BY s.id FOR UPDATE OF s";

const LOCK_CARRY_SPACES: &str =
    "SELECT pg_advisory_xact_lock(key) FROM unnest($1::bigint[]) AS key";

pub(super) struct PgTransaction<'a> {
    inner: PooledTransaction<'a>,
    fenced_spaces: LockedSpaces,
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
        })
    }
}

#[async_trait]
impl BackendTransaction for PgTransaction<'_> {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        query::fetch(&mut self.inner, sql, params).await
    }

    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        query::execute(&mut self.inner, sql, params).await
    }

    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        self.execute(sql, params).await
    }

    async fn fenced_space(&mut self, space: &ContentId) -> StoreResult<Option<(i64, Shard)>> {
        Ok(self
            .fenced_spaces
            .get(space)
            .map(|row| (row.space, row.shard)))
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

    async fn write_batch(
        &mut self,
        lease: &Lease,
        space: &ContentId,
        batch: Batch,
    ) -> StoreResult<()> {
        let batch = SpaceBatch {
            space: *space,
            batch: batch.into(),
        };
        commit::write_in_transaction(&mut self.inner, lease, &mut self.fenced_spaces, batch).await
    }

    async fn commit(self: Box<Self>) -> StoreResult<()> {
        self.inner.commit().await
    }

    async fn increment_and_commit(self: Box<Self>, increment: &'static str) -> StoreResult<i64> {
        self.inner.increment_and_commit(increment).await
    }

    async fn roll_back(self: Box<Self>) -> StoreResult<()> {
        self.inner.roll_back().await
    }
}
