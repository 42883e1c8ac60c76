//! The database operations behind [`Control`](super::Control), and their records.

use async_trait::async_trait;
use hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use tokio::sync::RwLock;

use crate::{Holder, HostedSpace, HostingState, NewSpace, Shard, StoreError};

/// The spaces whose changes a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// One space.
    Space(ContentId),
    /// An account's carry spaces and the spaces that their passes name.
    Account(Did),
    /// The spaces that a subscription references or has just detached.
    Subscription(SubscriptionId),
}

/// The kind of an outbox row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The space's hosting state or its pending passes may have changed.
    Hosting = 0,
    /// The operator may have replaced the read key.
    ReadKey = 1,
    /// The space is scheduled for restore or deletion, which invalidates its state in memory.
    Reset = 2,
}

/// An outbox row, with the current state of its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceChange {
    /// Identifies the row. Never reused.
    pub id: i64,
    /// The changed space.
    pub space: ContentId,
    /// How it changed.
    pub kind: ChangeKind,
    /// `None` if the space is not hosted.
    pub state: Option<HostingState>,
}

/// The progress of a shard's flush requests, which are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushStatus {
    /// The shard.
    pub shard: Shard,
    /// The latest request.
    pub requested: i64,
    /// The latest request that an owner has finished, successfully or not.
    pub attempted: i64,
    /// The latest request that succeeded.
    pub succeeded: i64,
}

/// The state of `holdfast bucket pause`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, sqlx::FromRow)]
pub struct PauseState {
    /// Whether bucket maintenance is paused.
    pub is_paused: bool,
    /// Incremented by every pause and resume.
    pub version: i64,
}

/// Atomic operations that need no lease, send no notification and wait for no worker.
#[async_trait]
pub trait ControlStore: Send + Sync {
    /// [`SpaceStore::host_space`](crate::SpaceStore::host_space) without a lease.
    async fn add_space(&self, space: &NewSpace) -> Result<HostedSpace, StoreError>;
    /// [`SpaceStore::unhost_space`](crate::SpaceStore::unhost_space) without a lease.
    async fn remove_space(&self, space: &ContentId) -> Result<bool, StoreError>;
    /// Removes a space and marks it for deletion. False if it is unknown or still hosted.
    async fn delete_space(&self, space: &ContentId) -> Result<bool, StoreError>;
    /// Adds a space unless it is hosted, and schedules it for restore. False if it already was
    /// scheduled. `now` is in seconds since 1970.
    async fn import_space(&self, space: &NewSpace, now: u64) -> Result<bool, StoreError>;

    /// At most `limit` outbox rows of the shards that `owner` has leased, optionally of one space only.
    async fn pending_changes(
        &self,
        owner: Holder,
        space: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<SpaceChange>, StoreError>;
    /// Deletes outbox rows. This needs no fence: the caller owned the shard when it read them, so any
    /// later owner opens the spaces in their changed state.
    async fn complete_changes(&self, ids: &[i64]) -> Result<(), StoreError>;
    /// Whether `scope` has outbox rows. Ignores released shards, which have no peers.
    async fn has_pending(&self, scope: Scope) -> Result<bool, StoreError>;

    /// Requests a flush of every shard that has data to back up, and returns those shards.
    async fn request_flush(&self) -> Result<Vec<FlushStatus>, StoreError>;
    /// The status of every shard for which a flush was ever requested.
    async fn flush_status(&self) -> Result<Vec<FlushStatus>, StoreError>;
    /// Records the outcome of a flush that began after `request` was read.
    async fn finish_flush(&self, request: &FlushStatus, is_flushed: bool)
    -> Result<(), StoreError>;

    /// Reads the pause state.
    async fn pause_state(&self) -> Result<PauseState, StoreError>;
    /// Pauses or resumes, and returns the new version.
    async fn set_paused(&self, is_paused: bool) -> Result<i64, StoreError>;
    /// Records that a worker has applied this version of the pause state.
    async fn acknowledge_pause(&self, worker: Holder, version: i64) -> Result<(), StoreError>;
    /// The registered workers, live or not, that have yet to acknowledge `version`.
    async fn workers_behind(&self, version: i64) -> Result<Vec<Holder>, StoreError>;
    /// The lock that this process's maintenance steps hold for reading.
    fn maintenance_lock(&self) -> &RwLock<()>;
}
