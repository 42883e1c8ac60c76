//! Why spaces are held for subscriptions (08 §11): the carry spaces attached to them, the passes in
//! those, and the passes of spaces that pay for themselves.
//!
//! A space is held while the operator says so, a subscription has it attached as its carry space, or
//! a pass that there is room for names it; and none of them is suspended. The pass of a space that pays
//! for itself is kept like one in a carry space: [`Subscription::asks_by`] is the id that stands for
//! that, here and in what takes a carry space. Whatever changes one of
//! these changes in the same transaction whether the space is held, so that no start, no take-over
//! and no crash finds the two apart. What isn't held any more may be deleted some time later.

use std::collections::HashMap;
use std::net::IpAddr;

use async_trait::async_trait;
use engine::rows::IngestPolicy;
use hosting::quota::{QuotaLevel, RequestedSpace};
use hosting::references::Reference;
use hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH};

use crate::codec::{count, did, id};
use crate::holding::terms;
use crate::subscriptions::id as subscription_id;
use crate::{
    Lease, MaintenanceStore, NewSpace, RateLimitStore, Shard, StoreError, SubscriptionStore,
};

/// A record of a carry space that may be a pass and has changed since it was last processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedPass {
    /// The carry space.
    pub carry_space: ContentId,
    /// The record's key.
    pub key: String,
    /// The record's current version.
    pub version: ContentId,
}

/// The space that a valid pass references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassTarget {
    /// The space, with its constitution's read key.
    pub space: NewSpace,
    /// Whether the pass must wait for free quota. Ignored if the pass is already active, or if the
    /// space was restored and is still unclaimed.
    pub is_waiting: bool,
}

/// The storage used by a carry space and the spaces that its passes reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of the carry space itself, in bytes.
    pub carry_space_bytes: u64,
    /// The spaces that its passes reference, in the order they were first seen.
    pub passed: Vec<RequestedSpace>,
}

/// The references to a space, and their effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceReferences {
    /// Whether the space is hosted.
    pub is_hosted: bool,
    /// Whether the operator references the space.
    pub by_operator: bool,
    /// The references by subscriptions, each with whether it is waiting for quota.
    pub by_subscriptions: Vec<(Reference, bool)>,
    /// Whether the operator suspended the space.
    pub is_suspended: bool,
    /// Whether only `sys.*` records are accepted.
    pub is_frozen: bool,
    /// Whether new files are refused because every referencing subscription is at its quota.
    pub are_files_paused: bool,
    /// When the space may be deleted unless it is referenced again, in seconds since 1970.
    pub delete_at: Option<u64>,
}

/// The conditions under which a space is hosted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostingState {
    /// The current read key of a private space.
    pub read_key: Option<Did>,
    /// The writes that the space accepts.
    pub policy: IngestPolicy,
}

impl HostingState {
    /// Whether two states are equal apart from the space's size.
    pub fn is_equivalent(&self, other: &HostingState) -> bool {
        self.read_key == other.read_key && self.policy.is_same_kind(&other.policy)
    }
}

/// The target of a suspension. Its data is kept, and is served again when the suspension ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SuspensionTarget {
    /// An account: its carry spaces reference nothing, and it cannot attach one.
    Account(Did),
    /// A space: it is treated as not hosted.
    Space(ContentId),
    /// A client address: its connections are refused.
    Address(IpAddr),
}

/// See the module's documentation. One conformance suite runs against every kind of store.
#[async_trait]
pub trait SpaceRefStore: Send + Sync + 'static {
    /// At most `limit` unprocessed passes in a shard's hosted carry spaces, oldest first. A commit
    /// queues the passes it changes. An access change or attaching a carry space queues all of that
    /// space's passes.
    async fn changed_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError>;

    /// Like [`Self::changed_passes`], for one carry space.
    async fn changed_passes_in(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError>;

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
    ) -> Result<(), StoreError>;

    /// The subscriptions that have attached a carry space, ordered by id.
    async fn subscriptions_for(
        &self,
        carry_space: &ContentId,
    ) -> Result<Vec<Subscription>, StoreError>;

    /// The usage of a carry space, from the counters that commits maintain.
    async fn usage(&self, carry_space: &ContentId) -> Result<Usage, StoreError>;

    /// Finds the attached carry spaces that are at their quota or have waiting or frozen passes.
    /// The quota is the largest [`Subscription::quota`] among the attaching subscriptions, with
    /// `quota` as the default; `None` is unlimited.
    ///
    /// Examines at most `limit` carry spaces after `after`, in id order. Also returns the cursor
    /// for the next call, or `None` at the end. Very cheap if no quota is set at all.
    async fn carry_spaces_to_measure(
        &self,
        quota: Option<u64>,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<(Vec<ContentId>, Option<ContentId>), StoreError>;

    /// Records a carry space's quota state, and the complete lists of its waiting and frozen
    /// spaces. An active pass never returns to waiting.
    ///
    /// A space is frozen while all carry spaces that pass it freeze it and the operator does not
    /// reference it. Its files are paused while none of them is under its quota.
    async fn set_quota_state(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        frozen: &[ContentId],
        fullness: QuotaLevel,
    ) -> Result<(), StoreError>;

    /// Records whether a carry space is at its quota at `now`, and returns since when it has been
    /// recorded as such; `None` if it is not. Times are in seconds since 1970.
    async fn track_quota_reached(
        &self,
        carry_space: &ContentId,
        is_full: bool,
        now: u64,
    ) -> Result<Option<u64>, StoreError>;

    /// The space that a pass at record key `key` names, for when the pass itself is unreadable. Finds
    /// only spaces that have a pass in `carry_space`, were restored, or once lost a pass.
    async fn space_by_pass_key(
        &self,
        carry_space: &ContentId,
        key: &str,
    ) -> Result<Option<NewSpace>, StoreError>;

    /// Whether any restored space is still hosted without a subscription that references it.
    async fn has_unclaimed_spaces(&self) -> Result<bool, StoreError>;

    /// The state of each space, in order, or `None` for one that is not hosted. Costs one index
    /// lookup per space.
    async fn hosting_states(
        &self,
        spaces: &[ContentId],
    ) -> Result<Vec<Option<HostingState>>, StoreError>;

    /// A few of the carry spaces that reference `space` and are under their quota. Empty if the
    /// operator references the space.
    async fn carry_spaces_under_quota(
        &self,
        space: &ContentId,
    ) -> Result<Vec<ContentId>, StoreError>;

    /// The references to a space, or `None` if the host knows nothing about it.
    async fn references(&self, space: &ContentId) -> Result<Option<SpaceReferences>, StoreError>;

    /// At most `limit` unreferenced spaces whose retention has ended at `now`, oldest first.
    async fn orphaned_spaces(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;

    /// Marks an orphaned space for deletion, like
    /// [`SpaceStore::begin_deleting`](crate::SpaceStore::begin_deleting). False if it is referenced
    /// again or its retention has not ended.
    async fn begin_deleting_orphan(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> Result<bool, StoreError>;

    /// At most `limit` spaces that are hosted only as carry spaces and have collections outside
    /// `sys.*` whose retention has ended at `now`, oldest first.
    async fn spaces_to_prune(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Removes a few thousand versions outside `sys.*` from such a space (05 §10.1). True once none
    /// are left, or if they must be kept.
    async fn prune(&self, lease: &Lease, space: &ContentId, now: u64) -> Result<bool, StoreError>;

    /// Whether no hosted space needs a restore or has unprocessed passes. Until then, a space that
    /// looks unreferenced may still have a reference.
    async fn are_references_current(&self) -> Result<bool, StoreError>;

    /// Whether no hosted space needs a restore.
    async fn is_restore_complete(&self) -> Result<bool, StoreError>;

    /// Stops hosting at most `limit` restored spaces that no subscription has claimed, and returns
    /// their number. Does nothing while any carry space needs a restore or has unprocessed passes.
    /// Unlike [`Self::are_references_current`], that includes suspended accounts.
    async fn orphan_unclaimed_spaces(
        &self,
        delete_at: u64,
        limit: usize,
    ) -> Result<u64, StoreError>;

    /// Starts or ends a suspension. False if nothing changed. The affected spaces are neither
    /// hosted nor deleted while it lasts.
    async fn set_suspended(
        &self,
        target: &SuspensionTarget,
        is_suspended: bool,
    ) -> Result<bool, StoreError>;

    /// Whether `target` is suspended.
    async fn is_suspended(&self, target: &SuspensionTarget) -> Result<bool, StoreError>;

    /// At most `limit` suspensions after `after`, in order.
    async fn suspensions(
        &self,
        after: Option<&SuspensionTarget>,
        limit: usize,
    ) -> Result<Vec<SuspensionTarget>, StoreError>;
}

/// All that hosting keeps.
pub trait HostingStore:
    SubscriptionStore + SpaceRefStore + MaintenanceStore + RateLimitStore
{
}

impl<T: SubscriptionStore + SpaceRefStore + MaintenanceStore + RateLimitStore> HostingStore for T {}

/// Decodes a row of `changed_passes`.
pub(crate) fn changed_pass(
    (carry, key, version): (Vec<u8>, String, Vec<u8>),
) -> Result<ChangedPass, StoreError> {
    Ok(ChangedPass {
        carry_space: id(&carry)?,
        key,
        version: id(&version)?,
    })
}

/// Decodes a space from its id and constitution. The read key is the constitution's.
pub(crate) fn new_space((space, constitution): (Vec<u8>, Vec<u8>)) -> Result<NewSpace, StoreError> {
    let members = json::from_slice(&constitution, MAX_MESSAGE_DEPTH).ok();
    let read_key = members
        .as_ref()
        .and_then(|it| it.as_object()?.get("readKey")?.as_str());
    Ok(NewSpace {
        space: id(&space)?,
        read_key: read_key.map(did).transpose()?,
        constitution,
    })
}

/// What the row of a space says that is held.
#[derive(sqlx::FromRow)]
pub(crate) struct HeldRow {
    id: Vec<u8>,
    read_key: Option<String>,
    is_carry_space: bool,
    takes: i16,
    bytes: i64,
}

/// How spaces are held, by the rows of those that are.
pub(crate) fn held_as(
    spaces: &[ContentId],
    rows: Vec<HeldRow>,
) -> Result<Vec<Option<HostingState>>, StoreError> {
    let held = rows.into_iter().map(|row| {
        let held = HostingState {
            read_key: row.read_key.as_deref().map(did).transpose()?,
            policy: terms(row.is_carry_space, row.takes, count(row.bytes)?),
        };
        Ok::<_, StoreError>((id(&row.id)?, held))
    });
    let held: HashMap<ContentId, HostingState> = held.collect::<Result<_, _>>()?;
    Ok(spaces
        .iter()
        .map(|space| held.get(space).copied())
        .collect())
}

/// Of those that have a space carried and aren't full, so many are looked at.
pub(crate) const WITH_ROOM: i64 = 8;

/// A row about a space: what the host knows of it, or a subscription that asks for it.
#[derive(sqlx::FromRow)]
pub(crate) struct WhyRow {
    /// `None` where the row is of the space itself.
    subscription: Option<String>,
    /// Whether the subscription has it attached as its carry space, and not a pass for it.
    is_carry_space: bool,
    waits: bool,
    /// Whether the host has a row of the space.
    is_known: bool,
    is_held: bool,
    by_operator: bool,
    is_suspended: bool,
    is_frozen: bool,
    do_files_wait: bool,
    delete_at: Option<i64>,
}

/// What the rows about `space` say.
pub(crate) fn why_held(
    space: &ContentId,
    rows: Vec<WhyRow>,
) -> Result<Option<SpaceReferences>, StoreError> {
    let (mut why, mut is_known) = (SpaceReferences::default(), false);
    for row in rows {
        is_known |= row.is_known || row.is_suspended || row.subscription.is_some();
        let Some(id) = row.subscription else {
            why.is_hosted = row.is_held;
            why.by_operator = row.by_operator;
            why.is_suspended = row.is_suspended;
            why.is_frozen = row.is_held && row.is_frozen;
            why.are_files_paused = row.is_held && row.do_files_wait;
            why.delete_at = row.delete_at.map(count).transpose()?;
            continue;
        };
        let id = subscription_id(&id)?;
        let reason = match row.is_carry_space {
            true => Reference::CarrySpace(id),
            false if id == SubscriptionId::Space(*space) => Reference::SelfFunded,
            false => Reference::Pass(id),
        };
        why.by_subscriptions.push((reason, row.waits));
    }
    why.by_subscriptions.sort_unstable();
    Ok(is_known.then_some(why))
}

/// The subscription that a reference to `space` belongs to, or `None` for the operator's.
pub fn referencing_subscription(
    reference: &Reference,
    space: &ContentId,
) -> Option<SubscriptionId> {
    match reference {
        Reference::CarrySpace(id) | Reference::Pass(id) => Some(*id),
        Reference::SelfFunded => Some(SubscriptionId::Space(*space)),
        Reference::Operator => None,
    }
}
