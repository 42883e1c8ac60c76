//! The SQLite backend: one file, used by one process.
//!
//! A single connection writes, so transactions never wait for each other inside SQLite. Several
//! connections read concurrently, each statement from its own WAL snapshot.

mod cluster;
mod disk;
mod error;
#[cfg(test)]
mod full_disk_tests;
mod json;
mod list;
mod open;
#[cfg(test)]
mod plans;
mod query;
mod read;
mod reader;
mod transaction;
mod write_lock;

use std::time::Duration;

use async_trait::async_trait;
use sqlx::SqlitePool;

use crate::error::{StoreError, StoreResult};
use crate::middleware::{Next, Operation};
use crate::model::{IntegrityCheck, Notifier, RollbackDetector};
use crate::sql::backend::{Access, Backend, BackendTransaction, BulkReads, Fence, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::Params;
use crate::sql::row::Row;
use error::store_error;
use transaction::SqliteTransaction;

pub use open::{DATABASE_FILE, LOCK_FILE, OpenError, is_folder_locked, lock_folder};
pub use reader::SqliteReader;

/// The statements that test whether a commit would succeed. The test row is committed before it is
/// deleted, so that its pages must reach the disk. A row left by a crash is replaced by the next
/// probe.
const PROBE: [&str; 3] = [
    "SELECT 1 FROM versions LIMIT 1",
    "REPLACE INTO host_properties (name, value) VALUES ('probe', hex(randomblob(64 * 1024)))",
    "DELETE FROM host_properties WHERE name = 'probe'",
];

/// How long a statement waits for a lock. The store's own connections never block each other for
/// long, but a backup tool may.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

const RECLAIM_TIMEOUT_AT_CLOSE: Duration = Duration::from_secs(2);

struct SqliteBackend {
    /// The pool with the single connection that writes.
    writer: SqlitePool,
    /// A single connection that does not check foreign keys, for deleting versions. The `records`
    /// table has no index on the columns that refer to versions, so each foreign key check would
    /// scan that table.
    unchecked_writer: SqlitePool,
    readers: SqlitePool,
    /// The data folder's lock. `None` in a [`SqliteReader`].
    lock: Option<durable_fs::FileLock>,
    /// The expiry times of renewed leases and reports are rounded up to a multiple of this
    /// duration, which is at least a millisecond. See
    /// [`Store::open_sqlite_quiet`](crate::Store::open_sqlite_quiet).
    expiry_step: Duration,
    disk: disk::DiskState,
    detector: RollbackDetector,
    notifier: Notifier,
}

#[async_trait]
impl Backend for SqliteBackend {
    fn shards(&self) -> u32 {
        1
    }

    fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    /// Runs `body` without a time limit, because SQLite has no server that could be unreachable.
    fn supervise<'a>(&'a self, _: Operation, body: Next<'a>) -> Next<'a> {
        body
    }

    /// Does nothing, because SQLite syncs a commit to the disk before the commit becomes visible.
    async fn confirm_durable(&self) -> StoreResult<()> {
        Ok(())
    }

    async fn fetch(&self, access: Access, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        let pool = match access {
            Access::Read | Access::Coordination => &self.readers,
            Access::Write => {
                self.protect_reserve().await;
                &self.writer
            }
        };
        query::fetch(pool, sql, params).await
    }

    async fn execute(&self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        self.protect_reserve().await;
        query::execute(&self.writer, sql, params).await
    }

    async fn begin<'a>(
        &'a self,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<Box<dyn BackendTransaction + 'a>> {
        self.protect_reserve().await;
        let transaction = SqliteTransaction::begin(self, kind, fence).await?;
        self.disk.record_change();
        Ok(Box::new(transaction))
    }

    async fn has_room(&self, bytes: u64) -> bool {
        self.has_room_after_reclaim(bytes).await
    }

    async fn reclaim_disk(&self) -> StoreResult<()> {
        self.reclaim_if_due().await
    }

    async fn is_file_intact(&self, depth: IntegrityCheck) -> StoreResult<bool> {
        // The argument 1 makes either check stop at the first fault.
        let check = sqlx::query_scalar::<_, String>(match depth {
            IntegrityCheck::Pages => "PRAGMA quick_check(1)",
            IntegrityCheck::PagesAndIndexes => "PRAGMA integrity_check(1)",
        });
        match check.fetch_one(&self.readers).await.map_err(store_error) {
            Err(StoreError::Corrupt(_)) => Ok(false),
            verdict => Ok(verdict? == "ok"),
        }
    }

    async fn fetch_list(&self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>> {
        list::fetch(&self.readers, statement).await
    }

    fn bulk_reads(&self) -> &dyn BulkReads {
        &self.readers
    }

    async fn probe(&self) -> StoreResult<()> {
        for sql in PROBE {
            sqlx::query(sql)
                .execute(&self.writer)
                .await
                .map_err(store_error)?;
        }
        Ok(())
    }

    async fn close(&self) {
        // Ignore a failure or a timeout: the next process finishes reclaiming the disk.
        let _ = tokio::time::timeout(RECLAIM_TIMEOUT_AT_CLOSE, self.reclaim_if_due()).await;
        // Close the readers first, so that the writer is the last connection to close. SQLite
        // checkpoints the WAL on the last connection, and a checkpoint has to write.
        self.readers.close().await;
        self.unchecked_writer.close().await;
        self.writer.close().await;
        // Release the data folder's lock now, even if handles to the store remain.
        if let Some(Err(error)) = self.lock.as_ref().map(|lock| lock.file().unlock()) {
            tracing::warn!(%error, "cannot unlock the data folder; the lock is released when the process exits");
        }
    }
}
