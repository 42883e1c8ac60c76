//! [`SpaceRefStore`] in the same database as the entries.

use async_trait::async_trait;
use hosting::quota::QuotaLevel;
use hosting::subscription::Subscription;
use minca_record::content_id::ContentId;

use super::{PostgresStore, giving_up, narrowing, passes, room, subscriptions, suspending};
use crate::{
    ChangedPass, HostingState, Lease, NewSpace, PassTarget, Shard, SpaceRefStore, SpaceReferences,
    StoreError, SuspensionTarget, Usage,
};

#[async_trait]
impl SpaceRefStore for PostgresStore {
    async fn changed_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError> {
        self.within(passes::changed(&self.pool, shard, limit)).await
    }

    async fn changed_passes_in(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError> {
        self.within(passes::changed_of(&self.pool, carry_space, limit))
            .await
    }

    async fn apply_pass(
        &self,
        lease: &Lease,
        changed: &ChangedPass,
        asked: Option<&PassTarget>,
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

    async fn subscriptions_for(
        &self,
        carry_space: &ContentId,
    ) -> Result<Vec<Subscription>, StoreError> {
        self.within(subscriptions::of_carry_space(&self.pool, carry_space))
            .await
    }

    async fn usage(&self, carry_space: &ContentId) -> Result<Usage, StoreError> {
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

    async fn set_quota_state(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        frozen: &[ContentId],
        fullness: QuotaLevel,
    ) -> Result<(), StoreError> {
        self.within(room::write(self, carry_space, waiting, frozen, fullness))
            .await
    }

    async fn track_quota_reached(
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

    async fn has_unclaimed_spaces(&self) -> Result<bool, StoreError> {
        self.within(giving_up::has_unexplained(&self.pool)).await
    }

    async fn hosting_states(
        &self,
        spaces: &[ContentId],
    ) -> Result<Vec<Option<HostingState>>, StoreError> {
        self.within(giving_up::held_as(&self.pool, spaces)).await
    }

    async fn carry_spaces_under_quota(
        &self,
        space: &ContentId,
    ) -> Result<Vec<ContentId>, StoreError> {
        room::with_room(&self.pool, space).await
    }

    async fn references(&self, space: &ContentId) -> Result<Option<SpaceReferences>, StoreError> {
        self.within(giving_up::why(&self.pool, space)).await
    }

    async fn orphaned_spaces(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(giving_up::given_up(&self.pool, shard, now, limit))
            .await
    }

    async fn begin_deleting_orphan(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> Result<bool, StoreError> {
        self.within(giving_up::begin_deleting(&self.pool, lease, space, now))
            .await
    }

    async fn spaces_to_prune(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(narrowing::spaces_to_narrow(&self.pool, shard, now, limit))
            .await
    }

    async fn prune(&self, lease: &Lease, space: &ContentId, now: u64) -> Result<bool, StoreError> {
        self.within(narrowing::narrow(&self.pool, lease, space, now))
            .await
    }

    async fn is_restore_complete(&self) -> Result<bool, StoreError> {
        self.within(giving_up::is_restored(&self.pool)).await
    }

    async fn are_references_current(&self) -> Result<bool, StoreError> {
        self.within(giving_up::knows_all(&self.pool)).await
    }

    async fn orphan_unclaimed_spaces(
        &self,
        delete_at: u64,
        limit: usize,
    ) -> Result<u64, StoreError> {
        self.within(giving_up::give_up_unexplained(self, delete_at, limit))
            .await
    }

    async fn set_suspended(
        &self,
        whom: &SuspensionTarget,
        is_suspended: bool,
    ) -> Result<bool, StoreError> {
        self.within(suspending::suspend(
            &self.pool,
            self.shards,
            whom,
            is_suspended,
        ))
        .await
    }

    async fn is_suspended(&self, whom: &SuspensionTarget) -> Result<bool, StoreError> {
        self.within(suspending::is_suspended(&self.pool, whom))
            .await
    }

    async fn suspensions(
        &self,
        after: Option<&SuspensionTarget>,
        limit: usize,
    ) -> Result<Vec<SuspensionTarget>, StoreError> {
        self.within(suspending::suspended(&self.pool, after, limit))
            .await
    }
}
