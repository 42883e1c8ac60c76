//! The facts about spaces and planned erasures that an operator reads to answer a user's support
//! request.

use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

/// The state of a space's data. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceFacts {
    /// Whether the space is private, so that reading it needs a key.
    pub is_private: bool,
    /// The number of stored versions.
    pub versions: u64,
    /// The size of the space's versions and files, in bytes.
    pub bytes: u64,
    /// When a device last added a version.
    pub written_at: Option<u64>,
    /// When a device last connected.
    pub connected_at: Option<u64>,
    /// The number of versions that wait for a dependency.
    pub waiting_versions: u64,
    /// Whether any of the waiting versions was written by a member.
    pub is_stalled: bool,
    /// Whether the bucket lacks some of the space's versions.
    pub is_backup_pending: bool,
    /// Whether the space references files that no device has uploaded.
    pub lacks_files: bool,
    /// Whether the space is being restored from the bucket, or rebuilt after damage.
    pub is_restoring: bool,
    /// Whether the space's data is being deleted.
    pub is_deleting: bool,
    /// Whether the space's last scrub found a difference between the database and the bucket.
    pub has_scrub_findings: bool,
    /// Whether nothing but an attachment hosts the space, so that only `sys.*` collections sync.
    pub is_only_carry_space: bool,
    /// Whether such a space also stores other collections. It is then an ordinary space that is
    /// offline.
    pub has_offline_records: bool,
}

/// A space's facts, and whether the host serves the space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceCondition {
    /// The space's id.
    pub space: ContentId,
    /// Whether the space is hosted, for any subscriber or for the operator.
    pub is_hosted: bool,
    /// Whether the operator suspended the space or took it down.
    pub is_suspended: bool,
    /// The space's size, activity and pending work.
    pub facts: SpaceFacts,
}

/// A hosted space in which members' versions wait for a dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StalledSpace {
    /// The space's id.
    pub space: ContentId,
    /// The number of waiting versions.
    pub versions: u64,
    /// When the oldest waiting version arrived, in seconds since 1970.
    pub since: u64,
    /// Whether the host has refused a version that the waiting versions depend on.
    pub is_behind_refusal: bool,
}

/// What the erasure of some subscriptions deletes and keeps.
#[derive(Clone, Debug, PartialEq)]
pub struct ErasurePlan {
    /// The ids of the subscriptions to erase, in order. An id may belong to a subscription that no
    /// longer exists, because a reminder address or a retained space can outlive its subscription.
    pub ids: Vec<SubscriptionId>,
    /// The subscriptions in `ids` that still exist.
    pub subscriptions: Vec<Subscription>,
    /// The ids of the subscriptions' reminder addresses.
    pub recipients: Vec<ContentId>,
    /// The spaces that the subscriptions host or retain, ordered by id.
    pub spaces: Vec<PlannedSpace>,
}

/// A space in an [`ErasurePlan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedSpace {
    /// The space's id.
    pub space: ContentId,
    /// The size of the space's versions and files, in bytes.
    pub bytes: u64,
    /// The time until which the host retains the space on behalf of references that have ended, in
    /// seconds since 1970. 0 if no reference to the space has ended.
    pub retain_until: u64,
    /// Why the erasure keeps the space. `None` if it deletes the space.
    pub kept_because: Option<KeepReason>,
}

/// Why the erasure of a subscription keeps one of its spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepReason {
    /// Another subscription hosts or retains the space.
    OtherSubscriber,
    /// The operator added the space with `carry add`.
    AddedByOperator,
    /// The space is suspended, and its data may be evidence.
    Suspended,
    /// Nothing shows that the subscriber is a member of the space.
    NotAMember,
    /// The space is shared, and the retention period of an earlier reference has not ended.
    Retained,
}

impl ErasurePlan {
    /// The spaces that the erasure deletes.
    pub fn deleted_spaces(&self) -> impl Iterator<Item = &PlannedSpace> {
        self.spaces
            .iter()
            .filter(|planned| planned.kept_because.is_none())
    }

    /// Returns a hash of the ids of the subscriptions and spaces that the erasure deletes. Two
    /// plans have the same hash only if they delete the same subscriptions and spaces.
    pub fn fingerprint(&self) -> ContentId {
        let subscriptions = self.ids.iter().map(ToString::to_string);
        let spaces = self
            .deleted_spaces()
            .map(|planned| planned.space.to_string());
        let names: Vec<_> = subscriptions.chain(spaces).collect();
        ContentId::of(names.join(" ").as_bytes())
    }
}
