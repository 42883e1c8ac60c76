//! The references that keep spaces hosted (08 §11).
//!
//! A space is hosted while the operator references it, a subscription has attached it as its carry
//! space, or a pass within the quota names it, unless the space or the account is suspended. A
//! self-funded space has a synthetic carry space, [`Subscription::referrer_id`], with a single
//! pass.
//!
//! Every change to a reference updates the hosting state in the same transaction. A space that
//! loses its last reference is *orphaned*, and is deleted after a retention period. A restored
//! space is *unclaimed* until a subscription references it. A *withheld* pass hosts nothing, but
//! retains its space for a while.
//!
//! [`Subscription::referrer_id`]: minca_hosting::subscription::Subscription::referrer_id

use async_trait::async_trait;
use minca_hosting::link::HostedLink;
use minca_hosting::review::PassChange;
use minca_hosting::status::QuotaNotice;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::error::StoreResult;
use crate::model::{
    ChangedPass, HostingState, Lease, NewSpace, PassTarget, Shard, SpaceReferences,
    SuspensionTarget, Usage,
};

/// The references to spaces, and the cleanup of spaces that have lost them.
#[async_trait]
pub trait SpaceRefStore: Send + Sync {
    /// The state of each space, in order, or `None` for one that is not hosted. Costs one index
    /// lookup per space.
    async fn hosting_states(&self, spaces: &[ContentId]) -> StoreResult<Vec<Option<HostingState>>>;

    /// The references to a space, or `None` if the host knows nothing about it.
    async fn references(&self, space: &ContentId) -> StoreResult<Option<SpaceReferences>>;

    /// Whether no hosted space needs a restore or has unprocessed passes. Until then, a space that
    /// looks unreferenced may still have a reference.
    async fn are_references_current(&self) -> StoreResult<bool>;

    /// Whether no hosted space needs a restore.
    async fn is_restore_complete(&self) -> StoreResult<bool>;

    /// Whether any restored space is still hosted without a subscription that references it.
    async fn has_unclaimed_spaces(&self) -> StoreResult<bool>;

    /// Stops hosting at most `limit` restored spaces that no subscription has claimed, and returns
    /// their number. Does nothing while any carry space needs a restore or has unprocessed passes.
    /// Unlike [`Self::are_references_current`], that includes suspended accounts.
    async fn orphan_unclaimed_spaces(&self, delete_at: u64, limit: usize) -> StoreResult<u64>;

    /// At most `limit` unreferenced spaces whose retention has ended at `now`, oldest first.
    async fn orphaned_spaces(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>>;

    /// Marks an orphaned space for deletion, like
    /// [`SpaceStore::begin_deleting`](crate::SpaceStore::begin_deleting). False if it is referenced
    /// again or its retention has not ended.
    async fn begin_deleting_orphan(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> StoreResult<bool>;

    /// At most `limit` spaces that are hosted only as carry spaces and have collections outside
    /// `sys.*` whose retention has ended at `now`, oldest first.
    async fn spaces_to_prune(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>>;

    /// Removes a few thousand versions outside `sys.*` from such a space (05 §10.1). True once none
    /// are left, or if they must be kept.
    async fn prune(&self, lease: &Lease, space: &ContentId, now: u64) -> StoreResult<bool>;
}

/// The passes in attached carry spaces.
#[async_trait]
pub trait PassStore: Send + Sync {
    /// At most `limit` unprocessed passes in a shard's hosted carry spaces, oldest first. A commit
    /// queues the passes it changes. An access change or attaching a carry space queues all of that
    /// space's passes.
    async fn changed_passes(&self, shard: Shard, limit: usize) -> StoreResult<Vec<ChangedPass>>;

    /// Like [`Self::changed_passes`], for one carry space.
    async fn changed_passes_in(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> StoreResult<Vec<ChangedPass>>;

    /// Records the `target` of a processed pass, or `None` if the key has no valid pass, and
    /// dequeues it. `lease` is the carry space's. A space that loses its last reference may be
    /// deleted from `delete_at` (seconds since 1970). Does nothing if the record has a newer
    /// version or the carry space is not attached.
    async fn apply_pass(
        &self,
        lease: &Lease,
        changed: &ChangedPass,
        target: Option<&PassTarget>,
        delete_at: u64,
    ) -> StoreResult<()>;

    /// Like [`Self::apply_pass`], for records of one carry space at short links' keys, in one
    /// transaction. Those share the queue of passes. Only the newest links that have not expired by
    /// `now` (seconds since 1970) are kept, and unchanged ones are not rewritten.
    async fn apply_links(
        &self,
        lease: &Lease,
        carry_space: &ContentId,
        links: &[(ChangedPass, Option<HostedLink>)],
        now: u64,
    ) -> StoreResult<()>;

    /// The space that a pass at record key `key` names, for when the pass itself is unreadable.
    /// Finds only spaces that have a pass in `carry_space`, were restored, or once lost a pass.
    async fn space_by_pass_key(
        &self,
        carry_space: &ContentId,
        key: &str,
    ) -> StoreResult<Option<NewSpace>>;
}

/// The storage usage and quota state of carry spaces (08 §17.1).
#[async_trait]
pub trait QuotaStore: Send + Sync {
    /// The usage of a carry space, from the counters that commits maintain.
    async fn usage(&self, carry_space: &ContentId) -> StoreResult<Usage>;

    /// Admits the waiting passes of a carry space, except those for `waiting`, and records whether
    /// its quota blocks new files. A space's files are paused while that holds for every carry
    /// space with a pass for it, unless the operator references it.
    async fn set_quota_state(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        are_files_paused: bool,
    ) -> StoreResult<()>;

    /// Withholds, releases or resumes the passes for the given spaces, and requests another review.
    /// A space that loses its last reference may be deleted from `delete_at` (seconds since 1970).
    async fn change_passes(
        &self,
        carry_space: &ContentId,
        changes: &[(ContentId, PassChange)],
        delete_at: u64,
    ) -> StoreResult<()>;

    /// Stores an account's notice unless it has one, and keeps it until at least `clears_at`
    /// (seconds since 1970).
    async fn renew_quota_notice(
        &self,
        account: &Did,
        notice: QuotaNotice,
        clears_at: u64,
    ) -> StoreResult<()>;

    /// Records whether a carry space is at its quota at `now`, and returns when that was first
    /// recorded; `None` if it is not. Times are in seconds since 1970.
    async fn track_quota_reached(
        &self,
        carry_space: &ContentId,
        is_full: bool,
        now: u64,
    ) -> StoreResult<Option<u64>>;

    /// A few of the carry spaces that reference `space` and accept new files. Empty if the
    /// operator references the space.
    async fn carry_spaces_under_quota(&self, space: &ContentId) -> StoreResult<Vec<ContentId>>;
}

/// Suspended accounts, spaces and client addresses.
#[async_trait]
pub trait SuspensionStore: Send + Sync {
    /// Starts or ends a suspension. False if nothing changed. The affected spaces are neither
    /// hosted nor deleted while it lasts.
    async fn set_suspended(
        &self,
        target: &SuspensionTarget,
        is_suspended: bool,
    ) -> StoreResult<bool>;

    /// Whether `target` is suspended.
    async fn is_suspended(&self, target: &SuspensionTarget) -> StoreResult<bool>;

    /// At most `limit` suspensions after `after`, in order.
    async fn suspensions(
        &self,
        after: Option<&SuspensionTarget>,
        limit: usize,
    ) -> StoreResult<Vec<SuspensionTarget>>;
}
