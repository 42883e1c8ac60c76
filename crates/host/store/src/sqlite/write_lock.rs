//! An open write transaction on a pooled connection.
//!
//! Each call to a connection wakes the connection's thread. sqlx's own transactions spend one call
//! on `BEGIN` and another on `COMMIT`. Here, both can share a call with other statements.

use std::ops::{Deref, DerefMut};

use sqlx::pool::PoolConnection;
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

use super::error::{extended_code, store_error};
use crate::error::StoreResult;

/// The result code of a `ROLLBACK` outside a transaction. SQLite rolls back by itself on a full or
/// failing disk.
const NO_TRANSACTION: i32 = 1;

/// A connection on which a transaction may be open. Dropping it rolls that transaction back.
pub(super) struct WriteLock {
    /// `None` only during the drop.
    connection: Option<PoolConnection<Sqlite>>,
    has_ended: bool,
}

impl WriteLock {
    /// Begins a transaction and takes the write lock at once. Upgrading a read transaction later
    /// would fail if another connection had written in the meantime.
    pub(super) async fn begin(writer: &SqlitePool) -> StoreResult<WriteLock> {
        let mut lock = WriteLock::prepare(writer).await?;
        lock.run("BEGIN IMMEDIATE").await?;
        Ok(lock)
    }

    /// Like [`WriteLock::begin`], but the caller's first call must start with `BEGIN IMMEDIATE`.
    pub(super) async fn prepare(writer: &SqlitePool) -> StoreResult<WriteLock> {
        Ok(WriteLock {
            connection: Some(writer.acquire().await.map_err(store_error)?),
            has_ended: false,
        })
    }

    /// Records that the caller's last call ended with `COMMIT`, and succeeded.
    pub(super) fn set_committed(&mut self) {
        self.has_ended = true;
    }

    pub(super) async fn commit(self) -> StoreResult<()> {
        self.end("COMMIT").await
    }

    pub(super) async fn roll_back(self) -> StoreResult<()> {
        self.end("ROLLBACK").await
    }

    async fn end(mut self, sql: &'static str) -> StoreResult<()> {
        if !self.has_ended {
            self.run(sql).await?;
            self.has_ended = true;
        }
        Ok(())
    }

    async fn run(&mut self, sql: &'static str) -> StoreResult<()> {
        let result = sqlx::query(sql).execute(&mut **self).await;
        result.map(drop).map_err(store_error)
    }
}

impl Drop for WriteLock {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take().filter(|_| !self.has_ended) else {
            return;
        };
        tokio::spawn(async move {
            if let Err(error) = sqlx::query("ROLLBACK").execute(&mut *connection).await
                && extended_code(&error) != Some(NO_TRANSACTION)
            {
                connection.close_on_drop();
            }
        });
    }
}

#[allow(
    clippy::expect_used,
    reason = "the connection is present until the drop"
)]
impl Deref for WriteLock {
    type Target = SqliteConnection;

    fn deref(&self) -> &SqliteConnection {
        self.connection.as_ref().expect("only the drop takes it")
    }
}

#[allow(
    clippy::expect_used,
    reason = "the connection is present until the drop"
)]
impl DerefMut for WriteLock {
    fn deref_mut(&mut self) -> &mut SqliteConnection {
        self.connection.as_mut().expect("only the drop takes it")
    }
}
