//! Subscriptions and the signed requests that change them.

use async_trait::async_trait;
use minca_hosting::request::ReplayKey;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_hosting::sweep::OverdueFilter;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::{
    AcceptedRequest, NewSpace, OverdueSubscription, SubscriptionChange, WriteOutcome,
};

/// Subscriptions and their backups (08 §4 to §8). They belong to no shard and need no lease: writes
/// use optimistic concurrency on the revision.
#[async_trait]
pub trait SubscriptionStore: Send + Sync {
    /// Looks up a subscription.
    async fn subscription(&self, id: &SubscriptionId) -> StoreResult<Option<Subscription>>;

    /// Atomically writes a subscription, its request, and the resulting hosting states. A carry
    /// space that loses its last subscription also loses its passes.
    ///
    /// # Errors
    /// [`StoreError::NotHosted`](crate::StoreError::NotHosted) if [`SubscriptionChange::space`] is
    /// required but missing, and no other subscription has attached that carry space.
    async fn write_subscription(
        &self,
        change: &SubscriptionChange<'_>,
    ) -> StoreResult<WriteOutcome>;

    /// Deletes a subscription, detaches its carry space, and queues its backup for deletion. False
    /// if it is not at `revision`.
    async fn delete_subscription(
        &self,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> StoreResult<bool>;

    /// At most `limit` subscriptions with ids after `after`, ordered by id.
    async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>>;

    /// The subscriptions that have attached a carry space, ordered by id.
    async fn subscriptions_for(&self, carry_space: &ContentId) -> StoreResult<Vec<Subscription>>;

    /// Atomically inserts subscriptions from their backups, each with the space that it references
    /// directly. That space is scheduled for restore unless it has a row. Skips a subscription that
    /// exists, or that was swept at the same or a later revision. Returns the number inserted.
    async fn restore_subscriptions(
        &self,
        backups: &[(Subscription, Option<NewSpace>)],
    ) -> StoreResult<u64>;

    /// Records a request that changed nothing. An existing entry is left unchanged.
    async fn accept_request(&self, request: &AcceptedRequest) -> StoreResult<()>;

    /// Whether a request was accepted and its entry has not expired at `now` (seconds since 1970).
    async fn has_accepted(&self, request: &ReplayKey, now: u64) -> StoreResult<bool>;

    /// At most `limit` subscriptions for the sweep to process, after `after`, ordered by
    /// `paid_until` and id.
    async fn overdue_subscriptions(
        &self,
        overdue: &OverdueFilter,
        after: Option<&OverdueSubscription>,
        limit: usize,
    ) -> StoreResult<Vec<OverdueSubscription>>;

    /// At most `limit` subscriptions whose backups may be out of date, after `after`, ordered by
    /// creation time and id.
    async fn subscriptions_to_back_up(
        &self,
        after: Option<&Subscription>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>>;

    /// Records the revision of a subscription's backup. A slow process may report an earlier
    /// revision than the recorded one, which queues the backup again.
    async fn mark_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<()>;

    /// Whether a subscription's backup is known to have `revision` or a later one.
    async fn is_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<bool>;

    /// At most `limit` deleted subscriptions whose backups must be deleted, with their last
    /// revisions. Excludes any that were created again.
    async fn subscription_backups_to_delete(
        &self,
        limit: usize,
    ) -> StoreResult<Vec<(SubscriptionId, u64)>>;

    /// The last revision of a deleted subscription whose backup must still be deleted.
    async fn deleted_revision(&self, id: &SubscriptionId) -> StoreResult<Option<u64>>;

    /// Records that the backup of a subscription swept at `revision` no longer needs to be deleted.
    async fn mark_subscription_backup_deleted(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<()>;

    /// Records whether the host is free. Returns when it began to charge, or 0 if it is free or has
    /// always charged. Times are in seconds since 1970.
    async fn record_billing_mode(&self, is_free: bool, now: u64) -> StoreResult<u64>;

    /// Records whether the free tier is on. Returns when it was turned off, or 0 if it is on or
    /// never was. Times are in seconds since 1970.
    async fn record_free_tier(&self, is_enabled: bool, now: u64) -> StoreResult<u64>;

    /// The database's time, in seconds since 1970.
    async fn database_clock(&self) -> StoreResult<u64>;
}
