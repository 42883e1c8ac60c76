//! Runs the review of one subscription, which [`billing::review`] plans (08 §8.3, §11.2, §17).

use billing::review::{Evidence, MAX_ROUNDS, Next, Plan, Reviewed, review};
use billing::service::idle_deadline;
use billing::shared_policy::SharedPolicy;
use billing::time::Clocks;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde_json::json;
use store::{Control, Doubt, Purpose, RetentionClock, Store, StoreError, are_references_known};

use super::{BillingClock, Ledgers, PAGE_SIZE, RecordBackups};

/// Brings a subscription up to date with its balance, its usage and the policy.
pub struct Reviewer<'a> {
    pub(super) store: &'a Store,
    pub(super) control: &'a Control,
    pub(super) policy: &'a SharedPolicy,
    pub(super) clock: fn() -> u64,
    pub(super) retention: &'a RetentionClock,
    pub(super) time: BillingClock<'a>,
    pub(super) backups: RecordBackups<'a>,
    pub(super) ledgers: Ledgers<'a>,
}

impl Reviewer<'_> {
    /// Reviews a subscription immediately in this process, without waiting for a billing round.
    /// Call this after changing the subscription, so that the change takes effect before a response
    /// reports it.
    pub async fn review_now(&self, id: &SubscriptionId) -> Result<(), StoreError> {
        self.review(id, self.time.read_clocks().await?).await?;
        self.control.notify().await;
        // Queue another review. The review above may have run concurrently with a queued review
        // that saw newer data, and may have overwritten that review's result.
        self.store.request_review(id).await
    }

    /// Postpones the time at which an account counts as idle, which would lead to its deletion.
    /// Call this when the account has signed a request. Writes to the database at most once a day
    /// for each account.
    pub(crate) async fn record_activity(&self, id: &SubscriptionId) -> Result<(), StoreError> {
        if let Some(idle_at) = self.idle_deadline_from((self.clock)())
            && self
                .store
                .idle_deadline(id)
                .await?
                .is_some_and(|current| current < idle_at)
        {
            self.store.postpone_idle_deadline(id, idle_at).await?;
            self.review_now(id).await?;
        }
        Ok(())
    }

    fn idle_deadline_from(&self, now: u64) -> Option<u64> {
        Some(idle_deadline(self.policy.get().idle_seconds()?, now))
    }

    /// Reviews a subscription, retrying if it changes concurrently. Returns `None` if the
    /// subscription does not exist.
    pub(crate) async fn review(
        &self,
        id: &SubscriptionId,
        clocks: Clocks,
    ) -> Result<Option<Box<Reviewed>>, StoreError> {
        // Check for a restore first. If it ended between the reads, an old row would count as
        // complete.
        let purpose = Purpose::UseSubscription(*id);
        let mut evidence = match self.store.permit(Purpose::Notify(*id)).await? {
            Ok(_) => Evidence::Complete,
            Err(_) if self.store.permit(purpose).await?.is_ok() => Evidence::Unmerged,
            Err(_) => Evidence::Unavailable,
        };

        for _ in 0..MAX_ROUNDS {
            let mut facts = Box::new(self.ledgers.facts(*id, clocks));
            let Plan { writes, next } = loop {
                let plan = review(&facts, evidence);
                let Next::Read(need) = plan.next else {
                    break plan;
                };
                Box::pin(self.ledgers.read(need, &mut facts)).await?;
            };

            let is_applied = Box::pin(self.ledgers.apply(id, writes, clocks.now)).await?;
            match next {
                Next::Done(reviewed) if is_applied => return Ok(reviewed),
                Next::MergeBackup => evidence = self.merge_before_stopping(id).await,
                Next::Done(_) | Next::Again | Next::Read(_) => {}
            }
        }
        let message = "a subscription kept changing during its review";
        Err(StoreError::Unavailable(message.to_owned()))
    }

    async fn merge_before_stopping(&self, id: &SubscriptionId) -> Evidence {
        match self.backups.merge_backup_promptly(id).await {
            Ok(_) => Evidence::Merged,
            Err(error) => {
                tracing::warn!(%error, "continuing a subscription's service until its backup can be read");
                Evidence::Unavailable
            }
        }
    }

    /// Marks a restore of the database as finished if it is complete. Also queues a review of every
    /// subscription if the billing settings have changed since the last such review.
    pub(crate) async fn apply_settings(&self) -> Result<(), StoreError> {
        let store = self.store;
        if store.restore_phases().await?.contains(&Doubt::Restoring)
            && are_references_known(store, self.retention.read().await?.trusted()).await?
        {
            store.finish_restoring().await?;
        }
        let policy = self.policy_fingerprint();
        if self.policy.is_price_known() && store.reviewed_policy().await?.as_ref() != Some(&policy)
        {
            let idle_at = self.idle_deadline_from(self.time.latest_time().await?);
            let mut last = None;
            while let Some(id) = store
                .request_all_reviews(&policy, idle_at, last.as_ref(), PAGE_SIZE)
                .await?
            {
                last = Some(id);
            }
        }
        Ok(())
    }

    /// Returns a hash of the settings that a review depends on.
    fn policy_fingerprint(&self) -> String {
        let policy = &self.policy.get();
        let allowlist: Option<Vec<String>> = policy
            .allowlist
            .as_ref()
            .map(|accounts| accounts.iter().map(ToString::to_string).collect());
        let settings = json!([
            policy.pricing,
            policy.free_tier,
            policy.quota,
            policy.grace_seconds,
            policy.is_free,
            allowlist,
            policy.price_changes.announced,
            policy.closing,
        ]);
        ContentId::of(settings.to_string().as_bytes()).to_string()
    }
}
