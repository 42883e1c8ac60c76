//! The SQLite backend: one file, used by one process.
//!
//! A single connection writes, so transactions never wait for each other inside SQLite. Several
//! connections read concurrently, each statement from its own WAL snapshot.

mod cluster;
mod disk;
mod error;
mod files;
#[cfg(test)]
mod full_disk_tests;
mod holders;
mod list;
mod migrate;
mod observe;
mod open;
#[cfg(test)]
mod plans;
mod pool;
mod query;
mod read;
mod row;
mod transaction;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::error::{StoreError, StoreResult};
use crate::middleware::{Next, Operation};
use crate::model::{IntegrityCheck, Notifier, RollbackDetector};
use crate::sql::backend::{
    Access, Backend, BackendTransaction, BulkReads, Commit, Fence, TransactionKind,
};
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::param::Params;
use crate::sql::row::Row;
use pool::Pool;
use query::{Output, Query};
use transaction::SqliteTransaction;

pub use holders::{LongTransaction, find_long_transaction};
pub use observe::is_sqlite_intact;
pub use open::{
    DATABASE_FILE, LOCK_FILE, OpenError, has_sqlite_database, is_folder_locked, lock_folder,
};
pub(crate) use row::SqliteRow;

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

/// The longest list that is looked up on the writing connection, if that is free.
const MAX_WRITER_LIST: usize = 64;

struct SqliteBackend {
    /// The pool with the single connection that writes.
    writer: Pool,
    /// A single connection that does not check foreign keys, for deleting versions. The `records`
    /// table has no index on the columns that refer to versions, so each foreign key check would
    /// scan that table.
    unchecked_writer: Pool,
    readers: Pool,
    /// The data folder's lock. `None` if the store only reads.
    lock: Option<durable_fs::FileLock>,
    files: Arc<files::DatabaseFiles>,
    /// The expiry times of renewed leases and reports are rounded up to a multiple of this
    /// duration, which is at least a millisecond. See
    /// [`Store::open_sqlite_quiet`](crate::Store::open_sqlite_quiet).
    expiry_step: Duration,
    disk: disk::DiskState,
    detector: RollbackDetector,
    notifier: Notifier,
}

impl SqliteBackend {
    /// Runs a statement that writes, as a transaction of its own.
    async fn write(&self, query: Query<'_>) -> StoreResult<Output> {
        self.files.check()?;
        let output = self.writer.run(query).await;
        let output = output.map_err(|error| self.with_lock_holder(error))?;
        self.files.check()?;
        Ok(output)
    }

    /// Adds the other process that is writing, if any, to the cause of a failed write.
    fn with_lock_holder(&self, error: StoreError) -> StoreError {
        if let StoreError::Unavailable(cause) = &error
            && let Some(holder) = holders::find_holder(&self.files.database, &holders::WRITE_LOCK)
        {
            return StoreError::Unavailable(format!("{cause}. The lock belongs to {holder}"));
        }
        error
    }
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
    /// After the files were moved, reads fail too. A read could find the rows of a commit that was
    /// under way during the move, and they would then be acknowledged as duplicates.
    fn supervise<'a>(&'a self, _: Operation, body: Next<'a>) -> Next<'a> {
        let Err(moved) = self.files.check_again() else {
            return body;
        };
        Box::pin(async move {
            self.complete_moved_file().await;
            Err(moved)
        })
    }

    /// Does nothing, because SQLite syncs a commit to the disk before the commit becomes visible.
    async fn confirm_durable(&self) -> StoreResult<()> {
        Ok(())
    }

    async fn fetch(&self, access: Access, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
        let output = match access {
            Access::Read | Access::Coordination => self.readers.run(Query::new(sql, params)).await,
            Access::Write => {
                self.protect_reserve().await;
                self.write(Query::new(sql, params)).await
            }
        };
        Ok(output?.rows)
    }

    async fn execute(&self, sql: Sql, params: Params<'_>) -> StoreResult<u64> {
        self.protect_reserve().await;
        Ok(self.write(Query::new(sql, params)).await?.affected)
    }

    async fn begin<'a>(
        &'a self,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<Box<dyn BackendTransaction + 'a>> {
        self.protect_reserve().await;
        let leases = fence.unwrap_or_default().leases;
        let transaction = SqliteTransaction::begin(self, kind, leases).await?;
        self.disk.record_change();
        Ok(transaction)
    }

    fn drive(&self, commit: Commit<'static>) -> Commit<'_> {
        Box::pin(self.writer.poll(commit))
    }

    async fn ensure_room(&self, bytes: u64) -> StoreResult<()> {
        if self.has_room_after_reclaim(bytes).await {
            return Ok(());
        }
        Err(self.explain_lack_of_room(bytes))
    }

    async fn reclaim_disk(&self) -> StoreResult<()> {
        self.reclaim_if_due().await
    }

    async fn is_file_intact(&self, depth: IntegrityCheck) -> StoreResult<bool> {
        // The argument 1 makes either check stop at the first fault.
        let check = match depth {
            IntegrityCheck::Pages => "PRAGMA quick_check(1)",
            IntegrityCheck::PagesAndIndexes => "PRAGMA integrity_check(1)",
        };
        let verdict = self.readers.call(move |connection| {
            Ok(connection.query_row(check, (), |row| row.get::<_, String>(0))?)
        });
        match verdict.await {
            Err(StoreError::Corrupt(_)) => Ok(false),
            verdict => Ok(verdict? == "ok"),
        }
    }

    async fn fetch_list(&self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>> {
        // A commit empties the page cache of every other connection, so a write's own lookup is
        // cheapest on the writer. A long list would delay the next commit.
        let writer = (statement.len <= MAX_WRITER_LIST).then(|| self.writer.try_acquire());
        let connection = match writer.flatten() {
            Some(writer) => writer,
            None => self.readers.acquire().await?,
        };
        Ok(connection.run_once(Query::list(statement)).await?.rows)
    }

    fn bulk_reads(&self) -> &dyn BulkReads {
        &self.readers
    }

    async fn probe(&self) -> StoreResult<()> {
        for sql in PROBE {
            self.write(Query::new(sql, &[])).await?;
        }
        Ok(())
    }

    async fn close(&self) {
        // Ignore a failure or a timeout: the next process finishes reclaiming the disk.
        let _ = tokio::time::timeout(RECLAIM_TIMEOUT_AT_CLOSE, self.reclaim_if_due()).await;
        if self.files.check().is_err() {
            self.complete_moved_file().await;
        }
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

/// The rows of a statement that needs no schema.
#[cfg(test)]
pub(crate) fn select(sql: impl Into<Sql>) -> Vec<Row> {
    let connection = rusqlite::Connection::open_in_memory().unwrap();
    Query::new(sql, &[]).run(&connection).unwrap().rows
}
