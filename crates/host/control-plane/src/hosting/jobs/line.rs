//! Evaluates the free line for shared spaces (08 §17).

use minca_hosting::line::{day_of, evaluate, first_day};
use store::StoreError;

use super::DeferredError;
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

impl SubscriptionService {
    /// Expires old counts, and updates the line of every space that has one or has several writers.
    /// Without a free tier it deletes all counts and lines.
    ///
    /// # Errors
    /// If a database operation fails. The next run repeats the unfinished work.
    pub async fn review_lines(&self) -> Result<(), StoreError> {
        let (store, tier) = (&self.store, self.policy.free_tier);
        let clock = self.retention.read().await?;
        let (now, trusted) = (clock.latest(), clock.trusted());
        // A later day was recorded by a wrong clock.
        let last_day = day_of(now) + 1;
        let first_day = tier.map_or(last_day + 1, |tier| first_day(&tier, now));
        while store.expire_users(first_day..=last_day, PAGE_SIZE).await? > 0 {}

        let (mut after, mut deferred) = (None, DeferredError::default());
        loop {
            let page = store.line_candidates(after.as_ref(), PAGE_SIZE).await?;
            for status in store.line_statuses(&page, first_day).await? {
                let (line, activity) = (status.line, &status.activity);
                let next = tier.and_then(|tier| evaluate(line, activity, &tier, now, trusted));
                if next != line {
                    deferred.defer(store.write_line(&status.space, next.as_ref()).await)?;
                }
            }
            if page.len() < PAGE_SIZE {
                return deferred.into_result();
            }
            after = page.last().copied();
        }
    }
}
