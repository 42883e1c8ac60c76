//! The billing round, which meters subscriptions and applies their quotas (08 §17, §18).
//!
//! Only subscriptions that changed or reached a deadline are reviewed. Commits request no reviews,
//! so a read-only scan finds the spaces whose size has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use jobs::{Job, Next, Queue, Runner};
use minca_hosting::quota::Limits;
use minca_hosting::references::EndReason;
use minca_hosting::review::{Review, ReviewTime};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_hosting::sweep::renewed_idle_deadline;
use minca_record::content_id::ContentId;
use store::{DueReview, StoreError};

use super::DeferredError;
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

/// Reviews per query, and queries before the next round gets its turn.
const BATCH_SIZE: usize = 100;
const BATCHES_PER_RUN: usize = 50;

const CONCURRENT_REVIEWS: usize = 4;

/// The delay before a failed review is retried.
const RETRY_SECONDS: u64 = 5 * 60;

/// The two kinds of run share a job, so that they never overlap.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Run {
    /// A whole round.
    Round,
    /// Only the queued reviews, so that a payment need not wait for the next round.
    Queued,
}

/// Returns the queue that triggers runs.
pub(super) fn spawn(runner: &Runner, service: Arc<SubscriptionService>) -> Queue<Run> {
    let runs = Queue::default();
    runs.trigger(Run::Round);
    let job = Job::new("quota").backoff(Duration::from_secs(2), Duration::from_secs(60));
    runner.spawn(job, &runs, service, |service, run| async move {
        Ok(match run {
            Run::Round => {
                service.billing_round().await?;
                Next::After(service.review_interval)
            }
            Run::Queued if service.review_queued().await? => Next::Done,
            Run::Queued => Next::Continue,
        })
    });
    runs
}

impl SubscriptionService {
    /// Runs one billing round, and returns whether it left no review due. Rounds must not overlap.
    ///
    /// # Errors
    /// If a database operation fails. Unfinished reviews stay queued.
    pub async fn billing_round(&self) -> Result<bool, StoreError> {
        let store = &self.store;
        if !self.is_policy_reviewed().await? {
            let policy = self.policy_fingerprint();
            let idle_at = self.idle_deadline_from(self.latest_time().await?);
            let mut last = None;
            while let Some(id) = store
                .request_all_reviews(&policy, idle_at, last.as_ref(), PAGE_SIZE)
                .await?
            {
                last = Some(id);
            }
        }
        let mut cursor = Some(0);
        while let Some(page) = cursor {
            cursor = store.request_reviews_for_resized(page).await?;
        }
        let now = self.billing_time().await?;
        let is_drained = self.review_queued().await;
        // Neither a backlog nor a failing review may keep notices from clearing.
        let pruned = store.prune_reviews(now).await;
        is_drained.and_then(|is_drained| pruned.map(|()| is_drained))
    }

    /// Reviews a subscription in this process, so that a change takes effect before it is reported.
    pub(crate) async fn review_now(&self, id: &SubscriptionId) -> Result<(), StoreError> {
        self.review(id, self.read_clocks().await?).await?;
        // This review may have overwritten a newer one by the leader.
        self.store.request_review(id).await
    }

    /// Whether the queue and the idle deadlines reflect the current settings and the last restore.
    pub(super) async fn is_policy_reviewed(&self) -> Result<bool, StoreError> {
        Ok(self.store.reviewed_policy().await? == Some(self.policy_fingerprint()))
    }

    /// The settings that a review depends on.
    fn policy_fingerprint(&self) -> String {
        let policy = &self.policy;
        let settings = (
            policy.pricing,
            policy.free_tier,
            policy.quota,
            policy.grace_seconds,
        );
        format!("{settings:?}")
    }

    fn idle_deadline_from(&self, now: u64) -> Option<u64> {
        renewed_idle_deadline(0, self.policy.idle_seconds()?, now)
    }

    /// Runs a bounded number of due reviews. Returns whether none are left.
    async fn review_queued(&self) -> Result<bool, StoreError> {
        let mut deferred = DeferredError::default();
        for _ in 0..BATCHES_PER_RUN {
            let now = self.billing_time().await?;
            let due = self.store.due_reviews(now, BATCH_SIZE).await?;
            if due.is_empty() {
                return deferred.into_result().map(|()| true);
            }
            let clocks = self.read_clocks().await?;
            let reviews = stream::iter(due).map(|due| self.run_review(due, clocks));
            let results: Vec<_> = reviews.buffer_unordered(CONCURRENT_REVIEWS).collect().await;
            self.control.notify().await;
            results
                .into_iter()
                .try_for_each(|result| deferred.defer(result))?;
        }
        deferred.into_result().map(|()| false)
    }

    /// The billing time, and the times for deadlines.
    async fn read_clocks(&self) -> Result<(u64, ReviewTime), StoreError> {
        let now = self.billing_time().await?;
        let clock = self.retention.read().await?;
        let time = ReviewTime {
            trusted: clock.trusted(),
            latest: clock.latest().max((self.clock)()),
        };
        Ok((now, time))
    }

    async fn run_review(
        &self,
        due: DueReview,
        clocks: (u64, ReviewTime),
    ) -> Result<(), StoreError> {
        let result = self.review(&due.id, clocks).await;
        let next_at = match &result {
            Ok(next_at) => *next_at,
            Err(StoreError::Unavailable(_) | StoreError::Fenced) => return result.map(drop),
            // It must not block the reviews behind it.
            Err(_) => Some(clocks.0 + RETRY_SECONDS),
        };
        self.store.finish_review(&due, next_at).await?;
        result.map(drop)
    }

    /// Measures, meters and restricts one subscription. Returns its next deadline.
    async fn review(
        &self,
        id: &SubscriptionId,
        (now, time): (u64, ReviewTime),
    ) -> Result<Option<u64>, StoreError> {
        let (mut bytes, mut deadlines) = (0, Vec::new());
        if let Some(subscription) = self.store.subscription(id).await? {
            if let Some(referrer) = subscription.referrer_id() {
                let review = self
                    .apply_quota(&subscription, &referrer, now, time)
                    .await?;
                bytes = review.report.bytes;
                deadlines.extend(review.next_at);
            }
            // A new ledger entry requests another review, which sees the new date of depletion.
            deadlines.extend(self.meter(&subscription, bytes, now).await?);
            let unpaid_from = Some(subscription.unpaid_from());
            deadlines.extend(unpaid_from.filter(|at| (now + 1..u64::MAX).contains(at)));
        }
        let tier = self.policy.free_tier_for(id);
        let idle_at = tier.and(self.idle_deadline_from(time.latest));
        self.store.record_usage(id, bytes, idle_at, now).await?;
        if let SubscriptionId::Space(space) = id {
            // The space counts for its members' accounts unless it pays for itself.
            self.store.request_reviews_for_space(space).await?;
        }
        Ok(deadlines.into_iter().min())
    }

    async fn apply_quota(
        &self,
        subscription: &Subscription,
        referrer: &ContentId,
        now: u64,
        time: ReviewTime,
    ) -> Result<Review, StoreError> {
        let (store, policy) = (&self.store, &self.policy);
        let limits = Limits::new(&store.subscriptions_for(referrer).await?, policy, now);
        let usage = store.usage(referrer).await?;
        let mut served_until = BTreeMap::new();
        for passed in &usage.passed {
            let own = SubscriptionId::Space(passed.space);
            if (1..=now).contains(&passed.self_funded_until)
                && let Some(own) = store.subscription(&own).await?
            {
                served_until.insert(passed.space, own.lapses_at(policy));
            }
        }
        let review = Review::decide(&usage, &limits, policy.free_tier, &served_until, time);
        if let (Some((notice, clears_at)), Some(carry)) = (review.notice, &subscription.carry) {
            store
                .renew_quota_notice(&carry.account, notice, clears_at)
                .await?;
        }
        if !review.changes.is_empty() {
            let delete_at = time.latest + EndReason::Swept.retention_seconds();
            store
                .change_passes(referrer, &review.changes, delete_at)
                .await?;
        }
        let report = &review.report;
        let waiting: Vec<_> = report.waiting.iter().map(|(space, _)| *space).collect();
        store
            .set_quota_state(referrer, &waiting, report.are_files_paused)
            .await?;
        Ok(review)
    }
}
