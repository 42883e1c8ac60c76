//! [`SpaceRefStore`] over the same file as the entries.

use async_trait::async_trait;
use hosting::quota::QuotaLevel;
use hosting::subscription::Subscription;
use minca_record::content_id::ContentId;

use super::error::store_error;
use super::{SHARD, SqliteStore, giving_up, narrowing, passes, room, subscriptions, suspending};
use crate::subscriptions::Columns;
use crate::{
    ChangedPass, HostingState, Lease, NewSpace, PassTarget, Shard, SpaceRefStore, SpaceReferences,
    StoreError, SuspensionTarget, Usage,
};

#[async_trait]
impl SpaceRefStore for SqliteStore {
    async fn changed_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError> {
        if shard != SHARD {
            return Ok(Vec::new());
        }
        passes::changed(&self.readers, limit).await
    }

    async fn changed_passes_in(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> Result<Vec<ChangedPass>, StoreError> {
        passes::changed_of(&self.readers, carry_space, limit).await
    }

    async fn apply_pass(
        &self,
        lease: &Lease,
        changed: &ChangedPass,
        asked: Option<&PassTarget>,
        delete_at: u64,
    ) -> Result<(), StoreError> {
        passes::write(&self.writer, lease, changed, asked, delete_at).await
    }

    async fn subscriptions_for(
        &self,
        carry_space: &ContentId,
    ) -> Result<Vec<Subscription>, StoreError> {
        let found: Vec<Columns> = sqlx::query_as(subscriptions::OF_CARRY_SPACE)
            .bind(carry_space.digest().as_slice())
            .fetch_all(&self.readers)
            .await
            .map_err(store_error)?;
        found.into_iter().map(Columns::read).collect()
    }

    async fn usage(&self, carry_space: &ContentId) -> Result<Usage, StoreError> {
        room::taken(&self.readers, carry_space).await
    }

    async fn carry_spaces_to_measure(
        &self,
        quota: Option<u64>,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<(Vec<ContentId>, Option<ContentId>), StoreError> {
        room::to_measure(&self.readers, quota, after, limit).await
    }

    async fn set_quota_state(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        frozen: &[ContentId],
        fullness: QuotaLevel,
    ) -> Result<(), StoreError> {
        room::write(self, carry_space, waiting, frozen, fullness).await
    }

    async fn track_quota_reached(
        &self,
        carry_space: &ContentId,
        is_full: bool,
        now: u64,
    ) -> Result<Option<u64>, StoreError> {
        room::track_full(&self.readers, &self.writer, carry_space, is_full, now).await
    }

    async fn space_by_pass_key(
        &self,
        carry_space: &ContentId,
        key: &str,
    ) -> Result<Option<NewSpace>, StoreError> {
        passes::space_by_key(&self.readers, carry_space, key).await
    }

    async fn has_unclaimed_spaces(&self) -> Result<bool, StoreError> {
        giving_up::has_unexplained(&self.readers).await
    }

    async fn hosting_states(
        &self,
        spaces: &[ContentId],
    ) -> Result<Vec<Option<HostingState>>, StoreError> {
        giving_up::held_as(&self.readers, spaces).await
    }

    async fn carry_spaces_under_quota(
        &self,
        space: &ContentId,
    ) -> Result<Vec<ContentId>, StoreError> {
        room::with_room(&self.readers, space).await
    }

    async fn references(&self, space: &ContentId) -> Result<Option<SpaceReferences>, StoreError> {
        giving_up::why(&self.readers, space).await
    }

    async fn orphaned_spaces(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        giving_up::given_up(&self.readers, shard, now, limit).await
    }

    async fn begin_deleting_orphan(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> Result<bool, StoreError> {
        giving_up::begin_deleting(&self.writer, lease, space, now).await
    }

    async fn spaces_to_prune(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        narrowing::spaces_to_narrow(&self.readers, shard, now, limit).await
    }

    async fn prune(&self, lease: &Lease, space: &ContentId, now: u64) -> Result<bool, StoreError> {
        narrowing::narrow(&self.writer, &self.remover, lease, space, now).await
    }

    async fn is_restore_complete(&self) -> Result<bool, StoreError> {
        giving_up::is_restored(&self.readers).await
    }

    async fn are_references_current(&self) -> Result<bool, StoreError> {
        giving_up::knows_all(&self.readers).await
    }

    async fn orphan_unclaimed_spaces(
        &self,
        delete_at: u64,
        limit: usize,
    ) -> Result<u64, StoreError> {
        giving_up::give_up_unexplained(self, delete_at, limit).await
    }

    async fn set_suspended(
        &self,
        whom: &SuspensionTarget,
        is_suspended: bool,
    ) -> Result<bool, StoreError> {
        suspending::suspend(&self.writer, whom, is_suspended).await
    }

    async fn is_suspended(&self, whom: &SuspensionTarget) -> Result<bool, StoreError> {
        suspending::is_suspended(&self.readers, whom).await
    }

    async fn suspensions(
        &self,
        after: Option<&SuspensionTarget>,
        limit: usize,
    ) -> Result<Vec<SuspensionTarget>, StoreError> {
        suspending::suspended(&self.readers, after, limit).await
    }
}
