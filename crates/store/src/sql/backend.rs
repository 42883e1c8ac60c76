//! The interface that each database implements: connections, locks, and the few operations whose
//! algorithms differ.

use std::collections::HashSet;
use std::time::Duration;

use async_trait::async_trait;
use engine::rows::{Batch, StoredVersion};
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use super::dialect::Sql;
use super::param::Params;
use super::row::Row;
use crate::error::{BatchError, StoreResult};
use crate::middleware::Next;
use crate::model::{
    Holder, Lease, Listener, RollbackDetector, Shard, SpaceBatch, Topic, WorkerInfo, WorkerLoad,
};

/// The connection that a single statement needs.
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
/// Everything that it reads afterwards stays current until the transaction ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionKind {
    Plain,
    /// Takes the reference lock in shared mode.
    ChangeReferences,
    /// Takes the reference lock exclusively, so it needs no locks on carry spaces.
    ChangeAllReferences,
    /// Deletes versions. SQLite does not check foreign keys then, so delete referring rows first.
    DeleteVersions,
}

/// The lease that a transaction depends on, and the spaces whose rows it locks.
#[derive(Clone, Copy)]
pub(crate) struct Fence<'a> {
    pub(crate) lease: &'a Lease,
    pub(crate) spaces: &'a [ContentId],
}

/// A database.
#[async_trait]
pub(crate) trait Backend: Coordinator + Send + Sync {
    fn shards(&self) -> u32;
    /// Whether several connections and processes write concurrently.
    fn has_concurrent_writers(&self) -> bool;
    fn detector(&self) -> &RollbackDetector;
    /// Applies the time limit for one operation, if the database needs one.
    fn with_timeout<'a>(&'a self, operation: Next<'a>) -> Next<'a>;

    async fn fetch(&self, access: Access, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>>;
    async fn execute(&self, sql: Sql, params: Params<'_>) -> StoreResult<u64>;
    /// Fails with [`StoreError::Fenced`](crate::StoreError::Fenced) unless the fence's lease is
    /// current.
    async fn begin<'a>(
        &'a self,
        kind: TransactionKind,
        fence: Option<Fence<'_>>,
    ) -> StoreResult<Box<dyn BackendTransaction + 'a>>;

    // These implement the store methods of the same names.

    async fn commit(
        &self,
        lease: &Lease,
        batches: &[SpaceBatch],
    ) -> StoreResult<Vec<Result<(), BatchError>>>;
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>>;
    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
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
    ) -> StoreResult<Vec<StoredVersion>>;
    async fn probe(&self) -> StoreResult<()>;
    async fn close(&self);
}

/// A database's leases, worker registry and notifications. See
/// [`ClusterStore`](crate::ClusterStore) for the contract.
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
    /// Returns whether the lease was current.
    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<bool>;
    /// Returns whether any of the leases was current.
    async fn release_leases(&self, leases: &[Lease]) -> StoreResult<bool>;
    /// Runs a statement on `workers`, and notifies [`Topic::Cluster`] if it changes a row. Returns
    /// whether it did.
    async fn update_registry(&self, sql: &'static str, params: Params<'_>) -> StoreResult<bool>;
    /// An SQL expression for the milliseconds until a row of `leases` or `workers` expires.
    fn remaining_ttl_sql(&self) -> &'static str;
    async fn notify(&self, topic: Topic) -> StoreResult<()>;
    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener;
}

/// An open transaction. Dropping it rolls it back, but on Postgres also closes its connection.
#[async_trait]
pub(crate) trait BackendTransaction: Send {
    async fn fetch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>>;
    /// Returns the number of affected rows.
    async fn execute(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64>;
    /// Writes many rows, given as one array parameter per column. Postgres runs its statement once,
    /// with the arrays. SQLite runs its statement once per row, with one element of each array.
    async fn execute_batch(&mut self, sql: Sql, params: Params<'_>) -> StoreResult<u64>;

    /// The number and shard of one of the [`Fence`]'s spaces, if it has a row.
    async fn fenced_space(&mut self, space: &ContentId) -> StoreResult<Option<(i64, Shard)>>;
    /// Locks the rows of spaces in id order, and returns those that were locked. SQLite locks none.
    async fn lock_spaces(&mut self, spaces: &[ContentId]) -> StoreResult<HashSet<ContentId>>;
    /// Locks carry spaces, whether or not they are attached.
    async fn lock_carry_spaces(&mut self, carry_spaces: &[ContentId]) -> StoreResult<()>;
    /// Writes a batch to one of the [`Fence`]'s spaces. A conflict is reported as corruption.
    async fn write_batch(
        &mut self,
        lease: &Lease,
        space: &ContentId,
        batch: Batch,
    ) -> StoreResult<()>;

    /// An error does not imply that the transaction was rolled back.
    async fn commit(self: Box<Self>) -> StoreResult<()>;
    /// Runs `increment`, which returns a counter's new value, and commits without a round trip in
    /// between.
    async fn increment_and_commit(self: Box<Self>, increment: &'static str) -> StoreResult<i64>;
    async fn roll_back(self: Box<Self>) -> StoreResult<()>;
}

/// The shard of a space: the first 8 bytes of its id, which is a hash, modulo the shard count.
pub(crate) fn shard_of(space: &ContentId, shards: u32) -> Shard {
    let [a, b, c, d, e, f, g, h, ..] = *space.digest();
    let number = u64::from_be_bytes([a, b, c, d, e, f, g, h]) % u64::from(shards.max(1));
    Shard(u32::try_from(number).unwrap_or_default())
}
