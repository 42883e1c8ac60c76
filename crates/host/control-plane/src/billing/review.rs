//! Reviews one subscription: stops or resumes its service, applies its quota, meters it and updates
//! its notices (08 §8.3, §11.2, §17). A review deletes nothing, so any process may run one.

use minca_hosting::billing::Money;
use minca_hosting::lifecycle::idle_deadline;
use minca_hosting::pass::pass_body;
use minca_hosting::policy::SharedPolicy;
use minca_hosting::retention::{Cause, Clocks, Ending};
use minca_hosting::review::{Outlook, PassChange, QuotaReview, poll};
use minca_hosting::subscription::{JsonText, State, Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use serde_json::json;
use store::{
    Control, Doubt, NewSpace, Purpose, RetentionClock, Store, StoreError, SubscriptionChange,
    Topic, Usage, are_references_known,
};

use super::ledger::Measurement;
use super::{
    BillingClock, Ledgers, MAX_ATTEMPTS, Notices, OfflineCharges, PAGE_SIZE, RecordBackups,
    Settlement,
};

/// How often a subscription is reviewed while one of its spaces waits for a payment.
const UNPAID_POLL_SECONDS: u64 = 60 * 60;

/// The delay before a review is repeated, if the stored price was unreadable.
const UNKNOWN_PRICE_RETRY_SECONDS: u64 = 60 * 60;

/// The delay, in seconds, before a review tries again to merge a backup that it could not read.
const MERGE_RETRY_SECONDS: u64 = 5 * 60;

/// Whether a review may trust the database enough to stop a subscription's service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// No restore is in progress, or the review has merged the subscription's backup.
    Complete,
    /// The ledger may lack an entry, so the review merges the backup before it stops the service.
    Unmerged,
    /// The subscription is deferred, or the review has failed to merge its backup.
    Unavailable,
}

/// A subscription after its review.
pub(crate) struct ReviewOutcome {
    pub(crate) subscription: Subscription,
    pub(crate) usage: Usage,
    /// The time at which the sweep may delete the subscription, in seconds since 1970. It is set
    /// only for a subscription that references no data.
    pub(crate) expires_at: Option<u64>,
    /// When the subscription must be reviewed again even if nothing changes. In seconds since 1970.
    pub(crate) next_at: Option<u64>,
}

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
    pub(super) offline: OfflineCharges<'a>,
    pub(super) notices: Notices<'a>,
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
    ) -> Result<Option<ReviewOutcome>, StoreError> {
        // Check for a restore first. If it ended between the reads, an old row would count as
        // complete.
        let purpose = Purpose::UseSubscription(*id);
        let mut evidence = match self.store.permit(Purpose::Notify(*id)).await? {
            Ok(_) => Evidence::Complete,
            Err(_) if self.store.permit(purpose).await?.is_ok() => Evidence::Unmerged,
            Err(_) => Evidence::Unavailable,
        };
        let is_restoring = evidence != Evidence::Complete;

        for _ in 0..MAX_ATTEMPTS {
            let Some(subscription) = self.store.subscription(id).await? else {
                self.store
                    .record_usage(id, 0, None, None, clocks.now)
                    .await?;
                self.ledgers.stop_charges(id, clocks.now).await?;
                return Ok(None);
            };
            let attempt = self.try_review(subscription, clocks, is_restoring, &mut evidence);
            if let Some(reviewed) = Box::pin(attempt).await? {
                return Ok(Some(reviewed));
            }
        }
        let message = "a subscription kept changing during its review";
        Err(StoreError::Unavailable(message.to_owned()))
    }

    /// Makes one attempt at a review. Returns `None` if the subscription has changed, concurrently,
    /// by a charge or by a merge of its backup, and must be read again.
    ///
    /// During a restore, this review neither withholds or resumes passes nor updates notices. The
    /// end of the restore requests another review, which does both.
    async fn try_review(
        &self,
        mut subscription: Subscription,
        clocks: Clocks,
        is_restoring: bool,
        evidence: &mut Evidence,
    ) -> Result<Option<ReviewOutcome>, StoreError> {
        let store = self.store;
        let policy = &self.policy.get();
        let id = subscription.id;
        let mut deadlines = Vec::new();
        if subscription.lifecycle.is_pass_requested
            && !is_restoring
            && Box::pin(self.submit_requested_pass(&subscription, clocks.now)).await?
        {
            return Ok(None);
        }

        let before = subscription.lifecycle.clone();
        let ledgers = &self.ledgers;
        Box::pin(ledgers.update_pool(&mut subscription, clocks.now, is_restoring)).await?;
        let is_pooled = before.pool.or(subscription.lifecycle.pool).is_some();
        if subscription.can_resume(policy, clocks.now) {
            match Box::pin(self.offline.settle_service(&subscription, None, clocks.now)).await? {
                Settlement::Settled => subscription.lifecycle.resume(clocks.latest),
                Settlement::Changed => return Ok(None),
                Settlement::InsufficientBalance => {}
            }
        }
        let was_stopped = subscription.lifecycle.stopped.is_some();
        subscription.update_service(policy, clocks);
        if !self.policy.is_price_known() {
            subscription.lifecycle.stopped.take_if(|_| !was_stopped);
            deadlines.push(clocks.now + UNKNOWN_PRICE_RETRY_SECONDS);
        }
        let stopped = subscription.lifecycle.stopped;
        if !was_stopped && stopped.is_some_and(|ending| ending.cause == Cause::Lapsed) {
            match *evidence {
                Evidence::Complete => {}
                Evidence::Unmerged => {
                    *evidence = self.merge_before_stopping(&id).await;
                    return Ok(None);
                }
                Evidence::Unavailable => {
                    subscription.lifecycle.stopped = None;
                    deadlines.push(clocks.now + MERGE_RETRY_SECONDS);
                }
            }
        }
        if subscription.lifecycle != before
            && !self.ledgers.save_subscription(&mut subscription).await?
        {
            return Ok(None);
        }
        let mut measured = self.ledgers.measure(&subscription, clocks.now).await?;
        if subscription.is_served() {
            match Box::pin(
                self.offline
                    .settle_passes(&subscription, &measured, clocks.trusted),
            )
            .await?
            {
                Settlement::Settled if subscription.lifecycle.accepted_charge > Money::ZERO => {
                    // No space is waiting for a payment any more. Clear the amount that the
                    // subscriber agreed to pay for the time offline of new spaces, so that this
                    // consent does not extend to spaces that need a payment later.
                    subscription.lifecycle.accepted_charge = Money::ZERO;
                    return self
                        .ledgers
                        .save_subscription(&mut subscription)
                        .await
                        .map(|_| None);
                }
                Settlement::Settled => {}
                Settlement::Changed => return Ok(None),
                // A space stays offline because the balance does not cover its time offline.
                // Schedule another review, because none is requested if another subscriber pays for
                // that space or its data is deleted.
                Settlement::InsufficientBalance => deadlines.push(clocks.now + UNPAID_POLL_SECONDS),
            }
            let applied = self.apply_quota(&subscription, &mut measured, clocks, is_restoring);
            deadlines.extend(applied.await?);
        } else if let Some(referrer) = subscription.referrer_id() {
            store.apply_pause(&referrer).await?;
        }
        deadlines.extend(self.ledgers.meter(&mut subscription, &measured).await?);
        let mut ends = vec![subscription.unpaid_from()];
        if is_pooled {
            store.copy_pool_dates(&id).await?;
            // Review again when this balance runs out, because another member of the pool must
            // then start paying.
            ends.push(subscription.ledger.balance().depleted_at());
        }
        ends.retain(|at| (clocks.now + 1..u64::MAX).contains(at));
        deadlines.extend(ends);

        // The monthly payments are cancelled on the closing date, whatever the service's state.
        let closes_at = policy.closing.date();
        let closes_at = closes_at.filter(|_| !policy.closing.has_passed(clocks));
        deadlines.extend(closes_at.map(|date| poll(date.saturating_add(1), clocks)));

        for renewal in &subscription.lifecycle.renewals {
            let waits_until = subscription.cancellation_waits_until(renewal, clocks);
            deadlines.extend(waits_until.map(|until| poll(until, clocks)));
        }

        let mut idle_at = None;
        if policy.free_tier_for(&id).is_some() {
            let stored = store.idle_deadline(&id).await?;
            idle_at = stored.or(self.idle_deadline_from(clocks.latest));
        }
        if !is_restoring {
            let before = subscription.lifecycle.clone();
            if let Some(carry) = &subscription.carry {
                let lifecycle = &mut subscription.lifecycle;
                lifecycle.forget_spaces(&carry.account, &measured.usage);
            }
            let updated = self.update_notices(&mut subscription, &measured, idle_at, clocks);
            deadlines.extend(updated.await?);
            if subscription.lifecycle != before
                && !self.ledgers.save_subscription(&mut subscription).await?
            {
                return Ok(None);
            }
        }

        let expires_at = subscription.expires_at(idle_at, policy);
        let sweep_at = subscription.lifecycle.retention.due_at().or(expires_at);
        let Measurement { usage, limits } = measured;
        // Leave deleted spaces out of the size that staff see, although their passes remain.
        let deleted = self.notices.deleted_spaces(&usage, clocks.now).await?;
        let mut stored = usage.clone();
        stored
            .passed
            .retain(|passed| !deleted.contains(&passed.space));
        let bytes = if subscription.payer() == id {
            stored.evaluate(&limits, clocks.trusted).bytes
        } else {
            0
        };
        store
            .record_usage(&id, bytes, idle_at, sweep_at, clocks.now)
            .await?;
        if let SubscriptionId::Space(space) = &id {
            // Also request reviews of the accounts that host this self-funded space. The space
            // counts toward their usage only while its own subscription does not pay for it, so
            // their usage may have changed.
            store.request_reviews_for_space(space).await?;
        }
        Ok(Some(ReviewOutcome {
            subscription,
            usage,
            expires_at,
            next_at: deadlines.into_iter().min(),
        }))
    }

    /// Starts to host a space that someone paid for on the payment page, where no app submits its
    /// pass. Waits until the balance covers the time offline. Returns whether the subscription has
    /// changed.
    async fn submit_requested_pass(
        &self,
        subscription: &Subscription,
        now: u64,
    ) -> Result<bool, StoreError> {
        let policy = self.policy.get();
        let SubscriptionId::Space(space) = subscription.id else {
            return Ok(false);
        };
        if subscription.state(&policy, now) == State::Lapsed
            || subscription.lifecycle.is_on_hold()
            || !subscription.is_allowed(&policy)
        {
            return Ok(false);
        }

        let mut next = subscription.clone();
        next.lifecycle.is_pass_requested = false;
        let constitution = self.store.passed_constitution(&space).await?;
        let Some(constitution) = constitution.filter(|_| next.pass.is_none()) else {
            self.ledgers.save_subscription(&mut next).await?;
            return Ok(true);
        };

        next.pass = Some(JsonText::from(&Value::from(pass_body(&constitution, None))));
        match self
            .offline
            .settle_service(&next, Some(&space), now)
            .await?
        {
            Settlement::Settled => {}
            Settlement::Changed => return Ok(true),
            Settlement::InsufficientBalance => return Ok(false),
        }

        next.revision += 1;
        let new_space = NewSpace::from(&constitution);
        let change = SubscriptionChange {
            space: Some(&new_space),
            ..SubscriptionChange::new(&next, Some(subscription.revision))
        };
        self.store.write_subscription(&change).await?;
        self.control.publish(Topic::Subscriptions).await;
        Ok(true)
    }

    async fn merge_before_stopping(&self, id: &SubscriptionId) -> Evidence {
        match self.backups.merge_backup_promptly(id).await {
            Ok(_) => Evidence::Complete,
            Err(error) => {
                tracing::warn!(%error, "continuing a subscription's service until its backup can be read");
                Evidence::Unavailable
            }
        }
    }

    /// Applies the subscription's quota to its passes: starts hosting the spaces that fit,
    /// withholds those that do not, and resumes withheld spaces that fit again. Updates `measured`
    /// to match. Returns when the quota must be applied again, in seconds since 1970, or `None` if
    /// no such time is known.
    async fn apply_quota(
        &self,
        subscription: &Subscription,
        measured: &mut Measurement,
        clocks: Clocks,
        is_restoring: bool,
    ) -> Result<Option<u64>, StoreError> {
        let store = self.store;
        let tier = self.policy.get().free_tier;
        let Some(referrer) = subscription.referrer_id() else {
            return Ok(None);
        };
        let mut review = QuotaReview::decide(&measured.usage, &measured.limits, tier, clocks);
        if !self.policy.is_price_known() {
            review.notice.take_if(|_| measured.usage.notice.is_none());
            review
                .changes
                .retain(|(_, change)| !matches!(change, PassChange::Withhold { .. }));
        }
        let purpose = Purpose::UseSubscription(subscription.id);
        // Anyone with an invite to a space can attach that space as a carry space in its founder's
        // name. To keep a stranger from causing a quota notice for the founder's account in this
        // way, give the notice only if the carry space contains a pass, which shows that the
        // account really uses it.
        if let (Some((notice, clears_at)), Some(carry)) = (review.notice, &subscription.carry)
            && !measured.usage.passed.is_empty()
            && store.permit(purpose).await?.is_ok()
        {
            store
                .renew_quota_notice(&carry.account, notice, clears_at)
                .await?;
            measured.usage.notice = Some(notice);
        }
        let report = &review.report;
        let waiting: Vec<_> = report.waiting.iter().map(|(space, _)| *space).collect();
        store.admit_passes(&referrer, &waiting).await?;
        if !review.changes.is_empty() && !is_restoring {
            store.change_passes(&referrer, &review.changes, 0).await?;
            measured.usage = store.usage(&referrer).await?;
        }
        Ok(review.next_at)
    }

    /// Opens, postpones and withdraws the notices in `subscription`, without saving it. Returns
    /// when the notices must be updated again, in seconds since 1970, or `None` if no such time is
    /// known.
    async fn update_notices(
        &self,
        subscription: &mut Subscription,
        measured: &Measurement,
        idle_at: Option<u64>,
        clocks: Clocks,
    ) -> Result<Option<u64>, StoreError> {
        let shared_limits = self.notices.shared_limits_of(subscription).await?;
        let outlook = Outlook {
            subscription,
            usage: &measured.usage,
            limits: &measured.limits,
            shared_limits: &shared_limits,
            idle_at,
            policy: &self.policy.get(),
            clocks,
        };
        let (mut endings, next_at) = outlook.endings();
        let retention = &mut subscription.lifecycle.retention;
        if !self.policy.is_price_known() {
            endings.retain(|ending| retention.notice_for(*ending).is_some());
        }
        // No payment brings data back any more, so what has left or was denied is kept as long as
        // the rest.
        let policy = self.policy.get();
        let is_whole = |ending: &Ending| ending.cause.affects_all_spaces();
        if let Some(date) = policy
            .closing
            .date()
            .filter(|_| endings.iter().any(is_whole))
        {
            retention.keep_until(policy.deletion_date(date));
        }
        retention.update(endings, policy.retention_days, clocks.latest);
        if retention.needs_final_warning(clocks.now) {
            let addresses = self.notices.progress_of_addresses(&subscription.id).await?;
            retention.wait_for_warnings(
                |notice| addresses.iter().all(|address| address.is_warned_of(notice)),
                clocks,
            );
        }
        Ok(next_at)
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
