//! Evaluates the shared-space limit for shared spaces (08 §17).

use billing::shared_space_limit::{day_of, evaluate, first_day};
use store::StoreError;

use super::DeferredError;
use crate::billing::{PAGE_SIZE, SubscriptionService};

impl SubscriptionService {
    /// Expires old counts of writers and readers, and evaluates the shared-space limit for every
    /// space that is over the limit or has several writers. On a host without a free tier, or that is
    /// closing, deletes all counts and limits.
    ///
    /// # Errors
    /// If a database operation fails. The next run repeats the unfinished work.
    pub async fn review_shared_spaces(&self) -> Result<(), StoreError> {
        if !self.policy.is_price_known() {
            return Ok(());
        }

        let store = &self.store;
        let policy = self.policy();
        let tier = policy.schedule().enforced_free_tier();
        let raised_at = policy.price_changes.limit_raised_at;
        let clock = self.retention.read().await?;
        let now = clock.latest();
        let trusted = clock.trusted();
        // Also delete the counts of writers and readers that are dated later than tomorrow, because
        // only a wrong clock can have recorded them.
        let last_day = day_of(now) + 1;
        let first_day = tier.map_or(last_day + 1, |tier| first_day(&tier, now));
        while store.expire_users(first_day..=last_day, PAGE_SIZE).await? > 0 {}

        let mut after = None;
        let mut deferred = DeferredError::default();
        loop {
            let page = store
                .shared_space_candidates(after.as_ref(), PAGE_SIZE)
                .await?;
            for status in store.shared_space_statuses(&page, first_day).await? {
                let limit = status.limit;
                let activity = &status.activity;
                let next = tier.and_then(|tier| {
                    let limit = limit.filter(|limit| !limit.is_lifted(activity, &tier, raised_at));
                    evaluate(limit, activity, &tier, now, trusted)
                });
                if next != limit {
                    deferred.defer(
                        store
                            .write_shared_space_limit(&status.space, next.as_ref())
                            .await,
                    )?;
                }
            }
            if page.len() < PAGE_SIZE {
                return deferred.into_result();
            }
            after = page.last().copied();
        }
    }
}
