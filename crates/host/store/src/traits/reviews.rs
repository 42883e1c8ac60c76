//! The queue of usage reviews, and their results: usage history and idle deadlines (08 §17).

use async_trait::async_trait;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::DueReview;

/// Reviews of subscriptions. Every write to a subscription, its ledger or its passes requests one
/// in the same transaction. Times are in seconds since 1970.
#[async_trait]
pub trait ReviewStore: Send + Sync {
    /// Requests a review of one subscription.
    async fn request_review(&self, id: &SubscriptionId) -> StoreResult<()>;

    /// Requests a review of every account that has a pass for `space`.
    async fn request_reviews_for_space(&self, space: &ContentId) -> StoreResult<()>;

    /// Examines one page of spaces, and requests reviews of all subscriptions that reference one
    /// whose size has changed since the previous call. Returns the next `cursor`, or `None` after
    /// the last page. The first is 0.
    async fn request_reviews_for_resized(&self, cursor: u64) -> StoreResult<Option<u64>>;

    /// Requests low-priority reviews of at most `limit` subscriptions after `after`, and postpones
    /// their idle deadlines to at least `idle_at`. Returns the last id, or `None` if there were no
    /// more, in which case `policy` becomes the [`reviewed_policy`](Self::reviewed_policy).
    async fn request_all_reviews(
        &self,
        policy: &str,
        idle_at: Option<u64>,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Option<SubscriptionId>>;

    /// The policy for which reviews of all subscriptions were last requested.
    async fn reviewed_policy(&self) -> StoreResult<Option<String>>;

    /// Clears the reviewed policy, all quota notices and all lines. After a rollback their dates, and
    /// the idle deadlines, may be earlier than those that users were given.
    async fn reset_reviews(&self) -> StoreResult<()>;

    /// At most `limit` reviews that are due at `now`: requested ones first, then by deadline.
    async fn due_reviews(&self, now: u64, limit: usize) -> StoreResult<Vec<DueReview>>;

    /// Dequeues a review or moves it to `next_at`, unless it was requested again in the meantime.
    async fn finish_review(&self, review: &DueReview, next_at: Option<u64>) -> StoreResult<()>;

    /// Records a subscription's size at `now`, and gives it the idle deadline `idle_at` unless it
    /// has one. If the subscription was deleted, deletes its history instead.
    async fn record_usage(
        &self,
        id: &SubscriptionId,
        bytes: u64,
        idle_at: Option<u64>,
        now: u64,
    ) -> StoreResult<()>;

    /// The start of each UTC day on which a subscription's size changed, with its last size that
    /// day in bytes. Oldest first, for the last 400 days.
    async fn usage_history(&self, id: &SubscriptionId) -> StoreResult<Vec<(u64, u64)>>;

    /// Deletes a batch of expired history, and the quota notices that have cleared at `now` unless
    /// their account has a review due.
    async fn prune_reviews(&self, now: u64) -> StoreResult<()>;

    /// When an account expires unless it signs another request. `None` if it has no such deadline.
    async fn idle_deadline(&self, id: &SubscriptionId) -> StoreResult<Option<u64>>;

    /// Moves an existing idle deadline to `idle_at`, if that is later.
    async fn postpone_idle_deadline(&self, id: &SubscriptionId, idle_at: u64) -> StoreResult<()>;

    /// At most `limit` idle deadlines up to `now` that follow `after`, ordered by time and id.
    async fn idle_subscriptions(
        &self,
        now: u64,
        after: Option<&(u64, SubscriptionId)>,
        limit: usize,
    ) -> StoreResult<Vec<(u64, SubscriptionId)>>;
}
