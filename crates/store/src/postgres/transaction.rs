//! A transaction whose connection is never used again unless it ended.

use std::ops::{Deref, DerefMut};

use sqlx::{AssertSqlSafe, Executor, PgConnection, Row};

use super::error::store_error;
use super::pool::{Pool, PoolConnection};
use crate::{RollbackDetector, Shard, StoreError};

/// An open transaction. Where it is dropped before it ended, its connection is closed, which
/// takes it back.
///
/// The driver's own takes a dropped one back too, but not one that is dropped while it
/// begins: the connection would be used again in the midst of it, and what the next one
/// writes would never be committed.
pub(super) struct Transaction<'pool> {
    connection: PoolConnection<'pool>,
    detector: &'pool RollbackDetector,
}

impl Transaction<'_> {
    /// Begins one, in one round trip with the statement `then`, which nobody outside may
    /// have a word in. A default of another isolation would have one snapshot for all of
    /// it, older than the locks it waits for.
    pub(super) async fn begin<'pool>(
        pool: &'pool Pool,
        then: &str,
    ) -> Result<Transaction<'pool>, StoreError> {
        let connection = pool.get().await?;
        let mut transaction = Transaction {
            connection,
            detector: pool.detector(),
        };
        // No READ WRITE: it would override the setting that fences a demoted primary.
        let sql = format!("BEGIN ISOLATION LEVEL READ COMMITTED; {then}");
        transaction.run(AssertSqlSafe(sql)).await?;
        Ok(transaction)
    }

    /// Commits it. An error doesn't tell that it did not land.
    pub(super) async fn commit(self) -> Result<(), StoreError> {
        self.end("COMMIT").await
    }

    /// Increments the shard's write count and commits.
    pub(super) async fn commit_counted(self, shard: Shard) -> Result<(), StoreError> {
        let sql = format!(
            "UPDATE shard_writes SET writes = writes + 1 WHERE shard = {} RETURNING writes",
            shard.0
        );
        let detector = self.detector;
        detector.record_writes(shard, self.commit_with(&sql).await?);
        Ok(())
    }

    /// Runs the trusted statement `increment`, commits, and returns the counter's new value. It all
    /// takes one round trip, so a stalled client cannot keep the counter's row locked.
    pub(super) async fn commit_with(mut self, increment: &str) -> Result<i64, StoreError> {
        let sql = sqlx::raw_sql(AssertSqlSafe(format!("{increment}; COMMIT")));
        let rows = self.connection.fetch_all(sql).await.map_err(store_error)?;
        self.connection.done();
        let row = rows.first().ok_or(sqlx::Error::RowNotFound);
        row.and_then(|row| row.try_get(0)).map_err(store_error)
    }

    /// Rolls back.
    pub(super) async fn roll_back(self) -> Result<(), StoreError> {
        self.end("ROLLBACK").await
    }

    async fn end(mut self, how: &'static str) -> Result<(), StoreError> {
        self.run(how).await?;
        self.connection.done();
        Ok(())
    }

    /// Runs what gives nothing back, as it is.
    pub(super) async fn run(
        &mut self,
        sql: impl sqlx::SqlSafeStr + Send,
    ) -> Result<(), StoreError> {
        let sql = sqlx::raw_sql(sql);
        self.connection.execute(sql).await.map_err(store_error)?;
        Ok(())
    }
}

impl Deref for Transaction<'_> {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.connection
    }
}

impl DerefMut for Transaction<'_> {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.connection
    }
}
