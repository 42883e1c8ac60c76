//! [`Reasons`] in the same database as the entries.

use async_trait::async_trait;
use hosting::room::Fullness;
use hosting::subscription::Subscription;
use minca_record::content_id::ContentId;

use super::{PostgresStore, giving_up, narrowing, passes, room, subscriptions, suspending};
use crate::{
    AskedSpace, ChangedPass, HeldAs, Lease, NewSpace, Reasons, RoomTaken, Shard, StoreError,
    Suspended, WhyHeld,
};

#[async_trait]
impl Reasons for PostgresStore {
    async fn changed_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError> {
        self.within(passes::changed(&self.pool, shard, limit)).await
    }

    async fn changed_passes_of(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError> {
        self.within(passes::changed_of(&self.pool, carry_space, limit))
            .await
    }

    async fn write_pass(
        &self,
        lease: &Lease,
        changed: &ChangedPass,
        asked: Option<&AskedSpace>,
        delete_at: u64,
    ) -> Result<(), StoreError> {
        self.within(passes::write(
            &self.pool,
            self.shards,
            lease,
            changed,
            asked,
            delete_at,
        ))
        .await
    }

    async fn subscriptions_of(
        &self,
        carry_space: &ContentId,
    ) -> Result<Vec<Subscription>, StoreError> {
        self.within(subscriptions::of_carry_space(&self.pool, carry_space))
            .await
    }

    async fn room_taken(&self, carry_space: &ContentId) -> Result<RoomTaken, StoreError> {
        self.within(room::taken(&self.pool, carry_space)).await
    }

    async fn carry_spaces_to_measure(
        &self,
        quota: Option<u64>,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<(Vec<ContentId>, Option<ContentId>), StoreError> {
        self.within(room::to_measure(&self.pool, quota, after, limit))
            .await
    }

    async fn write_room(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        frozen: &[ContentId],
        fullness: Fullness,
    ) -> Result<(), StoreError> {
        self.within(room::write(self, carry_space, waiting, frozen, fullness))
            .await
    }

    async fn track_full(
        &self,
        carry_space: &ContentId,
        is_full: bool,
        now: u64,
    ) -> Result<Option<u64>, StoreError> {
        self.within(room::track_full(&self.pool, carry_space, is_full, now))
            .await
    }

    async fn space_by_pass_key(
        &self,
        carry_space: &ContentId,
        key: &str,
    ) -> Result<Option<NewSpace>, StoreError> {
        self.within(passes::space_by_key(&self.pool, carry_space, key))
            .await
    }

    async fn has_unexplained(&self) -> Result<bool, StoreError> {
        self.within(giving_up::has_unexplained(&self.pool)).await
    }

    async fn held_as(&self, spaces: &[ContentId]) -> Result<Vec<Option<HeldAs>>, StoreError> {
        self.within(giving_up::held_as(&self.pool, spaces)).await
    }

    async fn with_room(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError> {
        room::with_room(&self.pool, space).await
    }

    async fn why_held(&self, space: &ContentId) -> Result<Option<WhyHeld>, StoreError> {
        self.within(giving_up::why(&self.pool, space)).await
    }

    async fn spaces_given_up(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(giving_up::given_up(&self.pool, shard, now, limit))
            .await
    }

    async fn begin_deleting_given_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> Result<bool, StoreError> {
        self.within(giving_up::begin_deleting(&self.pool, lease, space, now))
            .await
    }

    async fn spaces_to_narrow(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(narrowing::spaces_to_narrow(&self.pool, shard, now, limit))
            .await
    }

    async fn narrow(&self, lease: &Lease, space: &ContentId, now: u64) -> Result<bool, StoreError> {
        self.within(narrowing::narrow(&self.pool, lease, space, now))
            .await
    }

    async fn is_restored(&self) -> Result<bool, StoreError> {
        self.within(giving_up::is_restored(&self.pool)).await
    }

    async fn knows_all_reasons(&self) -> Result<bool, StoreError> {
        self.within(giving_up::knows_all(&self.pool)).await
    }

    async fn give_up_unexplained(&self, delete_at: u64, limit: usize) -> Result<u64, StoreError> {
        self.within(giving_up::give_up_unexplained(self, delete_at, limit))
            .await
    }

    async fn suspend(&self, whom: &Suspended, is_suspended: bool) -> Result<bool, StoreError> {
        self.within(suspending::suspend(
            &self.pool,
            self.shards,
            whom,
            is_suspended,
        ))
        .await
    }

    async fn is_suspended(&self, whom: &Suspended) -> Result<bool, StoreError> {
        self.within(suspending::is_suspended(&self.pool, whom))
            .await
    }

    async fn suspended(
        &self,
        after: Option<&Suspended>,
        limit: usize,
    ) -> Result<Vec<Suspended>, StoreError> {
        self.within(suspending::suspended(&self.pool, after, limit))
            .await
    }
}
