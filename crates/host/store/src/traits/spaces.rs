//! Hosted spaces and their versions.

use async_trait::async_trait;
use engine::rows::{OpenedSpace, RowQuery, RowSet, StoredVersion};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use crate::error::{BatchError, StoreResult};
use crate::model::{HostedSpace, Lease, NewSpace, ReadPolicy, Shard, SpaceBatch};

/// The set of hosted spaces, and the deletion of their rows.
#[async_trait]
pub trait SpaceStore: Send + Sync {
    /// The number of shards.
    fn shards(&self) -> u32;

    /// The shard that contains a space.
    fn shard_of(&self, space: &ContentId) -> Shard;

    /// Adds the operator's reference to a space, or changes its read key if that reference exists.
    /// A space that has versions and is hosted only for subscriptions keeps the read key from its
    /// access history. Returns the updated row.
    async fn host_space(&self, lease: &Lease, space: &NewSpace) -> StoreResult<HostedSpace>;

    /// Removes the operator's reference to a space, which stays hosted if a subscription references
    /// it. Its data is kept either way. False if there was no such reference.
    async fn unhost_space(&self, lease: &Lease, space: &ContentId) -> StoreResult<bool>;

    /// At most `limit` hosted spaces with ids after `after`, ordered by digest.
    async fn hosted_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<HostedSpace>>;

    /// A space's read policy, or `None` if it is not hosted. Takes the same time in both cases.
    async fn read_policy(&self, space: &ContentId) -> StoreResult<Option<ReadPolicy>>;

    /// One of `keys` that a commit has listed for the space, if any is.
    async fn listed_read_key(&self, space: &ContentId, keys: &[Did]) -> StoreResult<Option<Did>>;

    /// Marks a space for deletion. It cannot be hosted again until the deletion has finished. False
    /// if it is still hosted.
    async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> StoreResult<bool>;

    /// At most `limit` spaces that are being deleted, oldest first.
    async fn spaces_to_delete(&self, shard: Shard, limit: usize) -> StoreResult<Vec<ContentId>>;

    /// Deletes a few thousand rows of a space that is being deleted. True if only its row in
    /// `spaces` was left.
    async fn delete_rows(&self, lease: &Lease, space: &ContentId) -> StoreResult<bool>;

    /// Deletes the space's row in `spaces`.
    async fn finish_deleting(&self, lease: &Lease, space: &ContentId) -> StoreResult<()>;
}

/// Reads and commits of a space's versions.
#[async_trait]
pub trait VersionStore: Send + Sync {
    /// The state that the engine needs to open a space, or `None` if it is not hosted.
    async fn open_space(&self, space: &ContentId) -> StoreResult<Option<OpenedSpace>>;

    /// Looks up the stored versions, record heads and bodies that an inbound batch refers to.
    async fn read(&self, space: &ContentId, query: &RowQuery) -> StoreResult<RowSet> {
        let mut found = self.read_many(&[(*space, query)]).await?;
        Ok(found.pop().unwrap_or_default())
    }

    /// Like [`VersionStore::read`] for several spaces, with a result for each query, in order. All
    /// versions and heads are read in one statement.
    async fn read_many(&self, queries: &[(ContentId, &RowQuery)]) -> StoreResult<Vec<RowSet>>;

    /// The runs of each collection, in order and from one snapshot. Both depths have the same
    /// boundaries, so a shallow run may be empty.
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>>;

    /// The items of a collection within each span, in sync order.
    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
    ) -> StoreResult<Vec<Vec<Item>>>;

    /// The stored versions among `ids`, in the order requested. Stops before exceeding `max_bytes`,
    /// but always returns the first stored one.
    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>>;

    /// The bytes that count toward a space's size limit: those of all versions, or only those of
    /// `sys.*` if it is hosted just as a carry space. 0 if it is not hosted.
    async fn bytes_used(&self, space: &ContentId) -> StoreResult<u64>;

    /// Commits batches for spaces of the leases' shards in one transaction, and returns a result
    /// for each, in order. A rejected batch does not affect the others. The outer error applies to
    /// all batches, and is [`Fenced`](crate::StoreError::Fenced) unless every lease is current.
    async fn commit(
        &self,
        leases: &[Lease],
        batches: &[SpaceBatch],
    ) -> StoreResult<Vec<Result<(), BatchError>>>;

    /// Like [`VersionStore::commit`], but rejects a batch with [`BatchError::Busy`] instead of
    /// making the others wait for a lock on its space.
    async fn try_commit(
        &self,
        leases: &[Lease],
        batches: &[SpaceBatch],
    ) -> StoreResult<Vec<Result<(), BatchError>>>;
}
