//! The interface that each database implements: connections, locks, and the few operations whose
//! algorithms differ.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use rows::StoredVersion;

use super::dialect::Sql;
use super::list::ListStatement;
use super::param::Params;
use super::row::{FromRow, Row};
use crate::error::{BatchError, StoreError, StoreFuture, StoreResult};
use crate::middleware::{Next, Operation};
use crate::model::{
    Holder, IntegrityCheck, Lease, Listener, RollbackDetector, Shard, Topic, WorkerInfo, WorkerLoad,
};

/// The kind of connection on which a statement outside a transaction runs.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    Write,
    /// A read of the cluster's state, which client traffic must not be able to starve.
    Coordination,
}

/// The purpose of a transaction, which determines its locks and connection.
///
/// SQLite runs one transaction at a time. On Postgres, a transaction that changes references takes
/// its locks in this order:
///
/// 1. the reference lock, which keeps the set of suspensions stable;
/// 2. the row of the subscription that it writes;
/// 3. the carry spaces ([`BackendTransaction::lock_carry_spaces`]), which covers their passes;
/// 4. the rows of the affected spaces ([`BackendTransaction::lock_spaces`]);
/// 5. the rows of the reviews that it requests.
///
/// Everything that the transaction reads after taking these locks stays current until it ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionKind {
    Plain,
    /// Changes some references to spaces. On Postgres, the transaction takes the host-wide advisory
    /// lock on references in shared mode.
    ChangeReferences,
    /// May change the references to any space. On Postgres, the transaction takes the host-wide
    /// advisory lock on references exclusively, so it needs no locks on carry spaces.
    ChangeAllReferences,
    /// Deletes versions. SQLite does not check foreign keys in such a transaction, so the caller
    /// must first delete the rows that refer to the versions.
    DeleteVersions,
}

/// The leases that a transaction depends on, and the spaces whose rows it locks.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fence<'a> {
    pub(crate) leases: &'a [Lease],
    pub(crate) spaces: &'a [ContentId],
    pub(crate) lock_policy: LockPolicy,
}

/// How a [`Fence`] treats a space whose row another transaction has locked.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LockPolicy {
    #[default]
    Wait,
    /// Treats the space as if it had no row, instead of waiting for the lock.
    Skip,
}

/// A space's row, locked for the rest of the transaction.
#[derive(Clone, Debug)]
pub(crate) struct LockedSpace {
    pub(crate) id: ContentId,
    pub(crate) space: i64,
    pub(crate) shard: Shard,
    /// Whether the space may be opened: it is hosted, or it is a kept space that is being restored.
    pub(crate) may_open: bool,
    pub(crate) is_carry_space: bool,
    /// An upper bound on the row numbers of the space's versions. `last_collection`, `last_account`
    /// and `last_note` are the same bound for the space's collections, accounts and notes.
    pub(crate) last_version: i64,
    pub(crate) last_collection: i32,
    pub(crate) last_account: i32,
    pub(crate) last_note: i32,
    /// The number of the space's rows in `file_refs`.
    pub(crate) file_refs: i64,
}

/// The locked rows, by space id. Spaces without a row are absent.
pub(crate) type LockedSpaces = HashMap<ContentId, LockedSpace>;

impl FromRow for LockedSpace {
    fn from_row(row: Row) -> StoreResult<LockedSpace> {
        Ok(LockedSpace {
            // sqlx cannot borrow bytes from the result of an unprepared statement.
            id: crate::codec::id(&row.get::<Vec<u8>>(0)?)?,
            space: row.get(1)?,
            shard: row.get(2)?,
            may_open: row.get(3)?,
            is_carry_space: row.get(4)?,
            last_version: row.get(5)?,
            last_collection: row.get(6)?,
            last_account: row.get(7)?,
            last_note: row.get(8)?,
            file_refs: row.get(9)?,
        })
    }
}

/// The failure of [`BackendTransaction::write_lists`].
pub(crate) enum WriteError {
    /// The database rejected one of the rows. The text gives the reason.
    Rejected(&'static str),
    Store(StoreError),
}

impl WriteError {
    /// The text of `WriteError::Rejected` when a row violates a unique constraint.
    pub(crate) const ALREADY_STORED: &str = "an inserted version already exists";
    /// The text of `WriteError::Rejected` when the database rejects a row for a reason other than a
    /// unique constraint.
    pub(crate) const VALUE_REJECTED: &str = "the database rejected a value in the batch";
}

impl From<StoreError> for WriteError {
    fn from(error: StoreError) -> WriteError {
        WriteError::Store(error)
    }
}

/// A group commit in progress, with the result of each batch.
pub(crate) type Commit<'a> = StoreFuture<'a, Vec<Result<(), BatchError>>>;

/// The connections, transactions and bulk reads of one database, SQLite or Postgres.
#[async_trait]
pub(crate) trait Backend: Coordinator + Send + Sync {
    fn shards(&self) -> u32;
    /// See [`Store::concurrent_operations`](crate::Store::concurrent_operations). The default suits
    /// SQLite, which has one writer.
    fn concurrent_operations(&self) -> usize {
        1
    }
    fn detector(&self) -> &RollbackDetector;
    /// Wraps an operation in the backend's time limit. If the operation may have read a write of
    /// this process that is not durable yet, its result is delayed until that write is durable.
    fn supervise<'a>(&'a self, operation: Operation, body: Next<'a>) -> Next<'a>;
    /// See [`Store::confirm_durable`](crate::Store::confirm_durable).
    async fn confirm_durable(&self) -> StoreResult<()>;

    fn bulk_reads(&self) -> &dyn BulkReads;
    async fn fetch(&self, access: Access, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>>;
    async fn execute(&self, sql: Sql, params: Params<'_>) -> StoreResult<u64>;
    async fn fetch_list(&self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>>;
    /// Fails with [`StoreError::Fenced`] unless all of the fence's leases are current.
    async fn begin<'a>(
        &'a self,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<Box<dyn BackendTransaction + 'a>>;

    /// Drives a group commit to its end. SQLite does that on the writing connection's thread, where
    /// the commit may finish although its caller has stopped waiting.
    fn drive(&self, commit: Commit<'static>) -> Commit<'_> {
        commit
    }

    /// Fails unless the database's disk has room for `bytes` of new data without using the space
    /// that is kept in reserve. Only a local disk can be measured, so the default never fails.
    async fn ensure_room(&self, _bytes: u64) -> StoreResult<()> {
        Ok(())
    }

    // The remaining methods implement the `Store` methods of the same names.

    async fn reclaim_disk(&self) -> StoreResult<()> {
        Ok(())
    }

    async fn is_file_intact(&self, _depth: IntegrityCheck) -> StoreResult<bool> {
        Ok(true)
    }

    async fn probe(&self) -> StoreResult<()>;
    async fn close(&self);
}

/// A database's reads of many runs, items or versions. See the [`Store`](crate::Store) methods of
/// the same names for the contract.
#[async_trait]
pub(crate) trait BulkReads: Sync {
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>>;
    async fn items(
        &self,
        space: &ContentId,
        spans: &[(String, Vec<Span>)],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Item>>>;
    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>>;
    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> StoreResult<Vec<(i64, StoredVersion)>>;
}

/// Whether the next owner of a released shard may continue with the previous owner's store writers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReleaseKind {
    /// The shard's previous owner may still send requests to the bucket, so the next owner creates
    /// new store writers.
    Plain,
    /// The shard's previous owner sends no further request to the bucket, so the next owner
    /// inherits its store writers.
    Handover,
}

/// A database's leases, worker registry and notifications. See
/// the [`Store`](crate::Store) methods of the same names for the contract.
#[async_trait]
pub(crate) trait Coordinator {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>>;
    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>>;
    /// Extends `lease` so that it expires in `ttl`. Returns false, and extends nothing, if the
    /// caller no longer holds the lease.
    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<bool>;
    /// Releases the leases that the caller still holds. Returns whether it held any of them.
    async fn release_leases(&self, leases: &[Lease], kind: ReleaseKind) -> StoreResult<bool>;
    /// Runs a statement on `workers`, and notifies [`Topic::Cluster`] if it changes a row. Returns
    /// whether a row changed.
    async fn update_registry(&self, sql: &'static str, params: Params<'_>) -> StoreResult<bool>;
    /// An SQL expression for the milliseconds until a row of `leases` or `workers` expires.
    fn remaining_ttl_sql(&self) -> &'static str;
    /// Returns the statement that inserts or updates a row of `processes`. `$1` is the process's
    /// id, `$2` its report and `$3` its settings. The row expires in `$4` milliseconds.
    fn report_sql(&self) -> Sql;
    async fn notify(&self, topic: Topic) -> StoreResult<()>;
    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener;
}

/// An open transaction. Dropping it rolls it back, and on Postgres also closes its connection.
#[async_trait]
pub(crate) trait BackendTransaction: Send {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>>;
    /// Returns the number of affected rows.
    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64>;
    /// Writes many rows, given as one array parameter per column. Postgres runs its statement once,
    /// with the arrays. SQLite runs its statement once per row, with one element of each array.
    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64>;
    async fn fetch_list(&mut self, statement: &ListStatement<'_>) -> StoreResult<Vec<Row>>;
    /// Runs the statements whose lists are not empty. SQLite runs them in order, but Postgres runs
    /// them all at once, so no statement may read or change a row that another statement writes.
    async fn write_lists(&mut self, statements: &[ListStatement<'_>]) -> Result<(), WriteError>;

    /// Returns the rows of the spaces that the transaction's [`Fence`] names. Call this method
    /// before changing those rows, because Postgres returns them as they were when the transaction
    /// began.
    async fn fenced_spaces(&mut self, spaces: &[ContentId]) -> StoreResult<LockedSpaces>;
    /// Locks the rows of spaces in id order, and returns those that were locked. SQLite locks none.
    async fn lock_spaces(&mut self, spaces: &[ContentId]) -> StoreResult<HashSet<ContentId>>;
    /// Locks `carry_spaces` until the transaction ends. A carry space is locked even if no account
    /// has attached it.
    async fn lock_carry_spaces(&mut self, carry_spaces: &[ContentId]) -> StoreResult<()>;

    /// Commits the transaction. After an error, the transaction may still have been committed.
    async fn commit(self: Box<Self>) -> StoreResult<()>;
    /// Increments the write counter of each lease's shard, and commits. The rollback detector uses
    /// these counters to notice lost commits.
    async fn commit_counted(self: Box<Self>, leases: &[Lease]) -> StoreResult<()>;
    /// Runs the statement `increment`, which must return a counter's new value, and commits.
    /// Returns that value. The statement and the commit are sent together, so the counter's row
    /// does not stay locked for a round trip.
    async fn increment_and_commit(self: Box<Self>, increment: &'static str) -> StoreResult<i64>;
    async fn roll_back(self: Box<Self>) -> StoreResult<()>;
}

/// The shard of a space: the first 8 bytes of its id, which is a hash, modulo the shard count.
pub(crate) fn shard_of(space: &ContentId, shards: u32) -> Shard {
    let [a, b, c, d, e, f, g, h, ..] = *space.digest();
    let number = u64::from_be_bytes([a, b, c, d, e, f, g, h]) % u64::from(shards.max(1));
    Shard(u32::try_from(number).unwrap_or_default())
}
