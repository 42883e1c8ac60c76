//! The transaction type that operations use: typed queries on top of a [`BackendTransaction`].

use std::ops::{Deref, DerefMut};

use minca_record::content_id::ContentId;

use super::Store;
use super::backend::{BackendTransaction, Fence, TransactionKind, shard_of};
use super::dialect::Sql;
use super::list::ListStatement;
use super::param::Params;
use super::row::{self, FromRow, Row};
use crate::error::StoreResult;
use crate::model::{Lease, Shard};

/// An open transaction. Commit it or roll it back explicitly, unless an error occurred. Dropping
/// the transaction also rolls it back, but on Postgres the connection is then lost. The methods
/// that take locks are available through `Deref`.
pub(super) struct Transaction<'a> {
    inner: Box<dyn BackendTransaction + 'a>,
    shards: u32,
    /// The clock that replaces the database's clock, if [`Store::with_clock`] has set one.
    pub(super) clock: Option<fn() -> u64>,
}

impl<'a> Transaction<'a> {
    /// Begins a transaction that checks the leases of `fence`, and the lease of `store` if that
    /// handle is fenced. This is the only constructor, so no transaction can omit the handle's
    /// lease.
    pub(super) async fn begin(
        store: &'a Store,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<Transaction<'a>> {
        let leases;
        let fence = match store.fence {
            None => fence,
            Some(own) => {
                let fence = fence.unwrap_or_default();
                leases = [fence.leases, &[own]].concat();
                Some(Fence {
                    leases: &leases,
                    ..fence
                })
            }
        };
        Ok(Transaction {
            inner: store.backend.begin(kind, fence).await?,
            shards: store.backend.shards(),
            clock: store.clock,
        })
    }

    pub(super) fn shard_of(&self, space: &ContentId) -> Shard {
        shard_of(space, self.shards)
    }

    pub(super) async fn fetch_all<T: FromRow>(
        &mut self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<Vec<T>> {
        row::all(self.inner.fetch(sql.into(), params).await?)
    }

    pub(super) async fn fetch_optional<T: FromRow>(
        &mut self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<Option<T>> {
        Ok(self.fetch_all(sql, params).await?.pop())
    }

    pub(super) async fn fetch_one<T: FromRow>(
        &mut self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<T> {
        row::required(self.fetch_optional(sql, params).await?)
    }

    /// Runs a statement that takes a list of input rows, and returns the result rows. If the input
    /// list is empty, the database is not called.
    pub(super) async fn fetch_rows(
        &mut self,
        statement: &ListStatement<'_>,
    ) -> StoreResult<Vec<Row>> {
        match statement.len {
            0 => Ok(Vec::new()),
            _ => self.inner.fetch_list(statement).await,
        }
    }

    /// Runs a statement, and returns the number of affected rows.
    pub(super) async fn execute(
        &mut self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<u64> {
        self.inner.execute(sql.into(), params).await
    }

    /// Runs one last statement and commits. Returns the number of affected rows.
    pub(super) async fn execute_and_commit(
        mut self,
        sql: impl Into<Sql>,
        params: Params<'_>,
    ) -> StoreResult<u64> {
        let affected = self.execute(sql, params).await?;
        self.commit().await?;
        Ok(affected)
    }

    pub(super) async fn commit(self) -> StoreResult<()> {
        self.inner.commit().await
    }

    pub(super) async fn commit_counted(self, leases: &[Lease]) -> StoreResult<()> {
        self.inner.commit_counted(leases).await
    }

    pub(super) async fn increment_and_commit(self, increment: &'static str) -> StoreResult<i64> {
        self.inner.increment_and_commit(increment).await
    }

    pub(super) async fn roll_back(self) -> StoreResult<()> {
        self.inner.roll_back().await
    }
}

impl<'a> Deref for Transaction<'a> {
    type Target = dyn BackendTransaction + 'a;

    fn deref(&self) -> &Self::Target {
        &*self.inner
    }
}

impl DerefMut for Transaction<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut *self.inner
    }
}
