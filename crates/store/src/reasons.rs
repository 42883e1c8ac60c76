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
use engine::rows::Terms;
use hosting::reasons::Reason;
use hosting::room::{Fullness, PassedSpace};
use hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MESSAGE_DEPTH};

use crate::codec::{count, did, id};
use crate::holding::terms;
use crate::subscriptions::id as subscription_id;
use crate::{Lease, MaintenanceStore, NewSpace, RateLimitStore, Shard, StoreError, Subscriptions};

/// A record of a carry space that may be a pass, and was written since it was last read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedPass {
    /// The carry space.
    pub carry_space: ContentId,
    /// The record's key.
    pub key: String,
    /// The record's current version.
    pub version: ContentId,
}

/// What a pass that was read asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AskedSpace {
    /// The space, with its constitution's read key.
    pub space: NewSpace,
    /// Whether there is no room for it, so that it is held only once there is. What is held for the pass
    /// already stays, and so does what is held since a restore.
    pub waits: bool,
}

/// What a carry space and the spaces its passes name take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoomTaken {
    /// Bytes of the carry space.
    pub carry_space_bytes: u64,
    /// The spaces that its passes name, in the order they were first seen.
    pub passed: Vec<PassedSpace>,
}

/// Why one space is held, or isn't.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WhyHeld {
    /// Whether it is held.
    pub is_held: bool,
    /// Whether the operator says that it is.
    pub by_operator: bool,
    /// The subscriptions that ask for it, and whether each waits for room.
    pub asked: Vec<(Reason, bool)>,
    /// Whether the operator suspended it.
    pub is_suspended: bool,
    /// Whether only the space's own records are taken in.
    pub is_frozen: bool,
    /// Whether no more files are begun for it, since nobody who asks for it has room.
    pub do_files_wait: bool,
    /// When it may be deleted, in seconds since 1970, if nobody asks for it until then.
    pub delete_at: Option<u64>,
}

/// How a space is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldAs {
    /// The current read key of a private space.
    pub read_key: Option<Did>,
    /// What is taken in of it.
    pub terms: Terms,
}

impl HeldAs {
    /// Whether it is held alike, however much there is of it.
    pub fn is_like(&self, other: &HeldAs) -> bool {
        self.read_key == other.read_key && self.terms.are_like(&other.terms)
    }
}

/// Whom an operator shuts out. What is stored stays, and comes back with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Suspended {
    /// An account: nothing is held for its carry spaces, and it can attach none.
    Account(Did),
    /// A space: it is as if it weren't held.
    Space(ContentId),
    /// An address: nobody is served there.
    Address(IpAddr),
}

/// See the module's documentation. One conformance suite runs against every kind of store.
#[async_trait]
pub trait Reasons: Send + Sync + 'static {
    /// Passes that were written to a shard's carry spaces and not read since, the longest ago
    /// first; those of carry spaces that are held. A commit notes them, and all that a carry space has
    /// where it changes who may write there; so does attaching a space that has some.
    async fn changed_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError>;

    /// As [`Reasons::changed_passes`], for one carry space.
    async fn changed_passes_of(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError>;

    /// Notes what a pass asks for, or that there is none that counts at that key (any more), and that
    /// it was read: unless the record has another version by now, which is yet to be read.
    /// `lease` is the carry space's. What is held no more for it may be deleted from `delete_at` on,
    /// in seconds since 1970. Does nothing where the carry space isn't attached.
    async fn write_pass(
        &self,
        lease: &Lease,
        changed: &ChangedPass,
        asked: Option<&AskedSpace>,
        delete_at: u64,
    ) -> Result<(), StoreError>;

    /// The subscriptions that have a carry space attached, by id.
    async fn subscriptions_of(
        &self,
        carry_space: &ContentId,
    ) -> Result<Vec<Subscription>, StoreError>;

    /// What a carry space and its passes' spaces take, from counters that commits keep.
    async fn room_taken(&self, carry_space: &ContentId) -> Result<RoomTaken, StoreError>;

    /// Attached carry spaces, by id, after `after`, that take all they may with what they have carried,
    /// or for which something waits or is frozen. What one may take is the greatest
    /// [`Subscription::quota`] of those that have it attached; `quota` for one where none is set, and
    /// `None` for any. Looks at `limit` carry spaces at most, and gives the last it looked at beside
    /// them; `None` where there are no more. Costs next to nothing where no quota is set at all.
    async fn carry_spaces_to_measure(
        &self,
        quota: Option<u64>,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<(Vec<ContentId>, Option<ContentId>), StoreError>;

    /// Notes which spaces passed by a carry space wait for room, which are frozen on its account, and
    /// how much it takes of what it may. All others neither wait nor are frozen. What is held already
    /// doesn't come to wait. A space is frozen while that is so for every carry space that has it held
    /// by a pass, and the operator doesn't hold it; its files wait while none of these has room.
    async fn write_room(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        frozen: &[ContentId],
        fullness: Fullness,
    ) -> Result<(), StoreError>;

    /// Records whether a carry space is at its quota at `now`, and returns since when it has been
    /// recorded as such; `None` if it is not. Times are in seconds since 1970.
    async fn track_full(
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
    async fn has_unexplained(&self) -> Result<bool, StoreError>;

    /// How each of these spaces is held now, in their order; `None` for one that isn't. For each it
    /// costs about what [`Store::door`](crate::Store::door) does.
    async fn held_as(&self, spaces: &[ContentId]) -> Result<Vec<Option<HeldAs>>, StoreError>;

    /// Those that have a space carried, by what they ask by, and aren't full: at most a few. None where
    /// the operator has it held.
    async fn with_room(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError>;

    /// Why a space is held, or isn't; `None` where the host knows nothing of it.
    async fn why_held(&self, space: &ContentId) -> Result<Option<WhyHeld>, StoreError>;

    /// Spaces of a shard that are held no more and may be deleted at `now`, the longest first.
    async fn spaces_given_up(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;

    /// Has everything of such a space deleted, as [`Store::begin_deleting`](crate::Store::begin_deleting)
    /// does. False where it is asked for again by now, or is to be kept for longer.
    async fn begin_deleting_given_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> Result<bool, StoreError>;

    /// Spaces of a shard that are held for their `sys.*` alone, and have others that needn't be kept
    /// any longer at `now`; the longest first.
    async fn spaces_to_narrow(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError>;
    /// Removes some thousand versions from such a space (05 §10.1), none of `sys.*`. True once it has
    /// no others, or is to keep them.
    async fn narrow(&self, lease: &Lease, space: &ContentId, now: u64) -> Result<bool, StoreError>;

    /// Whether all that is known of subscriptions is read: no space held is yet to be read back from
    /// the bucket, and no pass to be read. Until then nobody can tell what is asked for by none.
    async fn knows_all_reasons(&self) -> Result<bool, StoreError>;

    /// Whether no space held is yet to be read back from the bucket.
    async fn is_restored(&self) -> Result<bool, StoreError>;

    /// Stops holding spaces that are held since they were restored, and that nobody turned out to ask
    /// for; at most `limit`. Says how many. None while a carry space is yet to be read, also that of
    /// somebody suspended, which [`Reasons::knows_all_reasons`] doesn't wait for.
    async fn give_up_unexplained(&self, delete_at: u64, limit: usize) -> Result<u64, StoreError>;

    /// Suspends somebody, or resumes. False where it is so already. What an account or a space had
    /// held isn't held meanwhile, and isn't deleted.
    async fn suspend(&self, whom: &Suspended, is_suspended: bool) -> Result<bool, StoreError>;

    /// Whether somebody is suspended.
    async fn is_suspended(&self, whom: &Suspended) -> Result<bool, StoreError>;

    /// Everybody suspended, in order; after `after`, at most `limit`.
    async fn suspended(
        &self,
        after: Option<&Suspended>,
        limit: usize,
    ) -> Result<Vec<Suspended>, StoreError>;
}

/// All that hosting keeps.
pub trait HostingStore: Subscriptions + Reasons + MaintenanceStore + RateLimitStore {}

impl<T: Subscriptions + Reasons + MaintenanceStore + RateLimitStore> HostingStore for T {}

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
    let members = json::read(&constitution, MESSAGE_DEPTH).ok();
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
) -> Result<Vec<Option<HeldAs>>, StoreError> {
    let held = rows.into_iter().map(|row| {
        let held = HeldAs {
            read_key: row.read_key.as_deref().map(did).transpose()?,
            terms: terms(row.is_carry_space, row.takes, count(row.bytes)?),
        };
        Ok::<_, StoreError>((id(&row.id)?, held))
    });
    let held: HashMap<ContentId, HeldAs> = held.collect::<Result<_, _>>()?;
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
) -> Result<Option<WhyHeld>, StoreError> {
    let (mut why, mut is_known) = (WhyHeld::default(), false);
    for row in rows {
        is_known |= row.is_known || row.is_suspended || row.subscription.is_some();
        let Some(id) = row.subscription else {
            why.is_held = row.is_held;
            why.by_operator = row.by_operator;
            why.is_suspended = row.is_suspended;
            why.is_frozen = row.is_held && row.is_frozen;
            why.do_files_wait = row.is_held && row.do_files_wait;
            why.delete_at = row.delete_at.map(count).transpose()?;
            continue;
        };
        let id = subscription_id(&id)?;
        let reason = match row.is_carry_space {
            true => Reason::CarrySpace(id),
            false if id == SubscriptionId::Space(*space) => Reason::Own,
            false => Reason::Pass(id),
        };
        why.asked.push((reason, row.waits));
    }
    why.asked.sort_unstable();
    Ok(is_known.then_some(why))
}

/// The subscription that a reason to hold `space` is of, if it is of one.
pub fn subscription_of(reason: &Reason, space: &ContentId) -> Option<SubscriptionId> {
    match reason {
        Reason::CarrySpace(id) | Reason::Pass(id) => Some(*id),
        Reason::Own => Some(SubscriptionId::Space(*space)),
        Reason::Operator => None,
    }
}
