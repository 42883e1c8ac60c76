//! The sweep, which is the only job that ends a subscription's references to its data (08 §8.3,
//! §15).
//!
//! Before it removes a subscription's data, the sweep merges the subscription's backup and the
//! payment provider's records into the database, because either may hold a payment that the
//! database lacks. The sweep then reviews the subscription again, and acts on a notice only if the
//! notice is still due.

use backup::{DeletionKind, HostBucket, StrayScope, are_names_checked, check_names};
use billing::customer::Customer;
use billing::document::BucketSecret;
use billing::review::Reviewed;
use billing::shared_policy::SharedPolicy;
use billing::subscription::Subscription;
use billing::sweep::{Due, Removal};
use billing::time::Clocks;
use billing::usage::PassChange;
use futures::StreamExt;
use jobs::Error;
use minca_hosting::retention::Notice;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{
    Control, Deletion, DeletionPermit, Purpose, Store, StoreError, SubscriptionChange, Topic,
    Usage, WriteOutcome, check_clock,
};
use utoipa::ToSchema;

use super::pending_payments::{PendingPaymentSearch, PendingPayments};
use super::review::BATCH_SIZE;
use super::{DeferredError, is_fatal};
use crate::billing::{
    BillingClock, Ledgers, PAGE_SIZE, Payments, RecordBackups, Reviewer, SubscriptionService,
};

/// The outcome of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SweepReport {
    /// False if the sweep was skipped because a restore or passes are being applied,
    /// or because the host and database clocks, or the processes' settings, disagree.
    pub ran: bool,
    /// Subscriptions deleted.
    pub deleted_subscriptions: u64,
    /// Subscriptions that were kept but lost their carry space or pass.
    pub detached_subscriptions: u64,
    /// Spaces that an account no longer keeps, or that nobody claimed after a restore.
    pub released_spaces: u64,
    /// True if the sweep kept data that was due, because the bucket is unreachable or has
    /// unreadable or misnamed objects.
    pub held_back: bool,
}

/// Deletes, detaches or releases the data whose notices are due.
pub struct Sweep<'a> {
    store: &'a Store,
    control: &'a Control,
    bucket: &'a HostBucket,
    secret: &'a BucketSecret,
    policy: &'a SharedPolicy,
    clock: fn() -> u64,
    time: BillingClock<'a>,
    backups: RecordBackups<'a>,
    ledgers: Ledgers<'a>,
    search: PendingPaymentSearch<'a>,
    reviewer: Reviewer<'a>,
    payments: Payments<'a>,
}

impl Sweep<'_> {
    /// Prepares a sweep of the subscriptions of `service`.
    pub fn new(service: &SubscriptionService) -> Sweep<'_> {
        Sweep {
            store: &service.store,
            control: &service.control,
            bucket: &service.bulk_bucket,
            secret: &service.secret,
            policy: &service.policy,
            clock: service.clock,
            time: service.time(),
            backups: service.backups(),
            ledgers: service.ledgers(),
            search: PendingPaymentSearch::new(service),
            reviewer: service.reviewer(),
            payments: service.payments(),
        }
    }

    /// Runs one sweep. An operator's sweep may safely overlap with the leader's. A sweep changes a
    /// subscription only if its revision is still the one that the sweep read, so the two cannot
    /// overwrite each other's changes.
    ///
    /// # Errors
    /// If the database or the payment provider fails. Completed deletions are not rolled back.
    pub async fn run(&self) -> Result<SweepReport, Error> {
        Box::pin(self.prepare_sweep()).await?;

        let store = self.store;
        let clocks = self.time.read_clocks().await?;
        let deletion = Deletion::Sweep(check_clock(store, (self.clock)()).await?);
        let Ok(permit) = store.permit(deletion).await? else {
            return Ok(SweepReport::default());
        };
        let mut report = SweepReport {
            ran: true,
            ..SweepReport::default()
        };

        let mut has_unclaimed = store.has_unclaimed_spaces().await?;
        let scope = if has_unclaimed {
            // Some restored spaces have no reference yet, and this sweep would schedule their
            // deletion. Search the whole bucket for misnamed objects first, because a misnamed
            // segment may hold the passes for those spaces.
            Some(StrayScope::Bucket)
        } else {
            let due = store
                .subscriptions_to_sweep(clocks.passed(), None, 1)
                .await?;
            (!due.is_empty() && !are_names_checked(store).await?).then_some(StrayScope::Host)
        };
        if let Some(scope) = scope
            && !self.are_names_valid(scope).await
        {
            report.held_back = true;
            return Ok(report);
        }

        if has_unclaimed && !self.has_all_subscriptions().await? {
            has_unclaimed = false;
            report.held_back = true;
        }
        while has_unclaimed {
            let delete_at = self.time.delete_at().await?;
            let released = store
                .orphan_unclaimed_spaces(permit, delete_at, PAGE_SIZE)
                .await?;
            report.released_spaces += released;
            has_unclaimed = released == PAGE_SIZE as u64;
        }

        let result = self.sweep_due(permit, clocks.passed(), &mut report).await;
        if report.deleted_subscriptions + report.detached_subscriptions + report.released_spaces > 0
        {
            self.control.notify().await;
            self.control.publish(Topic::Subscriptions).await;
            tracing::info!(
                deleted_subscriptions = report.deleted_subscriptions,
                detached_subscriptions = report.detached_subscriptions,
                released_spaces = report.released_spaces,
                "swept subscriptions"
            );
        }

        result.map(|()| report)
    }

    /// Returns `true` if the part of the bucket that `scope` selects can be listed and has no
    /// misnamed object. Otherwise the sweep must delete nothing, because a misnamed object could be
    /// the backup of any subscription or payment.
    async fn are_names_valid(&self, scope: StrayScope) -> bool {
        match check_names(self.store, self.bucket, scope).await {
            Ok(0) => return true,
            Ok(objects) => tracing::warn!(
                objects,
                "sweeping nothing: the bucket has misnamed objects; `holdfast restore --dry-run` lists them"
            ),
            Err(error) => tracing::warn!(%error, "sweeping nothing until the bucket can be listed"),
        }
        false
    }

    /// Whether every subscription that is backed up in the bucket is readable there and also exists
    /// in the database. If the result is `false`, the sweep must keep the restored spaces that have
    /// no reference in the database, because the missing subscription might reference them.
    ///
    /// The sweep already has its permit, which covers only what the database knows. This check
    /// reads every subscription's backup, which is too slow for a permit.
    async fn has_all_subscriptions(&self) -> Result<bool, StoreError> {
        let mut documents = self.bucket.list_subscriptions(self.secret);
        while let Some(document) = documents.next().await {
            let is_known = match document {
                Ok(document) if self.store.subscription(&document.id).await?.is_none() => false,
                Ok(document) => match &document.carry {
                    // The carry space's segments must be readable too, because an unreadable
                    // segment may hold passes that reference restored spaces.
                    Some(carry) => self.bucket.check_segments(&carry.space).await.is_ok(),
                    None => true,
                },
                Err(_) => false,
            };
            if !is_known {
                tracing::warn!(
                    "keeping unreferenced restored spaces: a subscription or its carry space is unreadable \
                     in the bucket or missing from the database; run `holdfast restore` again"
                );
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn sweep_due(
        &self,
        permit: DeletionPermit,
        now: u64,
        report: &mut SweepReport,
    ) -> Result<(), Error> {
        let mut page = self
            .store
            .subscriptions_to_sweep(now, None, PAGE_SIZE)
            .await?;
        if page.is_empty() {
            return Ok(());
        }

        let pending = Box::pin(self.search.run(now)).await?;
        // One subscription's failure must not keep the others from being swept.
        let mut result = Ok(());
        while !page.is_empty() {
            for (_, id) in &page {
                match Box::pin(self.sweep_one(permit, id, &pending, report)).await {
                    Err(error) if error.downcast_ref().is_some_and(is_fatal) => return Err(error),
                    swept => result = result.and(swept),
                }
            }
            page = self
                .store
                .subscriptions_to_sweep(now, page.last(), PAGE_SIZE)
                .await?;
        }
        result
    }

    /// Acts on the due notices of one subscription: deletes it, detaches it or releases some of its
    /// spaces. A subscription that changes concurrently is left to the next sweep.
    async fn sweep_one(
        &self,
        permit: DeletionPermit,
        id: &SubscriptionId,
        pending: &PendingPayments,
        report: &mut SweepReport,
    ) -> Result<(), Error> {
        // Skip a subscription whose backup is not merged yet, because its notices may be outdated.
        let purpose = Purpose::UseSubscription(*id);
        if self.store.permit(purpose).await?.is_err() {
            report.held_back = true;
            return Ok(());
        }
        if let Err(error) = self.backups.merge_backup(id).await {
            tracing::warn!(%error, "keeping a subscription's data until its backup can be read");
            report.held_back = true;
            return Ok(());
        }

        let clocks = self.time.read_clocks().await?;
        let Some(mut reviewed) = self.reviewer.review(id, clocks).await? else {
            return Ok(());
        };

        let before = reviewed.subscription.clone();
        let usage = &reviewed.usage;
        let attempt = |notice: &Notice| {
            pending
                .attempt(id, usage, notice)
                .max(before.payment_attempt(notice, clocks.now))
        };
        let subscription = &mut reviewed.subscription;
        if subscription
            .lifecycle
            .retention
            .wait_for_payment(attempt, clocks)
        {
            self.ledgers.save_subscription(subscription).await?;
            return Ok(());
        }

        let unread_since = |notice: &Notice| pending.unread_since(id, usage, notice);
        if subscription
            .lifecycle
            .retention
            .waits_for_chain(unread_since, clocks)
        {
            return Ok(());
        }

        let due = Due::of(&reviewed, &self.policy.get(), clocks);
        let Reviewed {
            subscription,
            usage,
            ..
        } = &mut *reviewed;
        let keys = match subscription.referrer_id() {
            Some(referrer) => self.store.subscriptions_for(&referrer).await?,
            None => Vec::new(),
        };
        let customer = Customer::new(&keys, clocks.now);
        let is_paying = |other: &Subscription| is_paying(other, usage, pending, clocks);
        if due.has_ended && customer.keeps(subscription, is_paying, clocks) {
            return Ok(());
        }

        let mut running = Vec::new();
        if due.ends_payments() {
            running = self.payments.cancel_all_renewals(subscription).await?;
        }

        match due.removal(!running.is_empty()) {
            None => {}
            Some(Removal::Subscription) => {
                let is_deleted = self.delete(permit, subscription, clocks).await?;
                report.deleted_subscriptions += u64::from(is_deleted);
            }
            Some(Removal::Data) => {
                let replaces = Some(subscription.revision);
                subscription.remove_data(usage, clocks);
                subscription.lifecycle.renewals = running;
                let change = SubscriptionChange {
                    delete_at: clocks.passed(),
                    ..SubscriptionChange::new(subscription, replaces)
                };
                let outcome = self.store.write_subscription(&change).await?;
                report.detached_subscriptions += u64::from(outcome == WriteOutcome::Written);
            }
            Some(Removal::Spaces(spaces)) => {
                // Save the subscription before releasing its spaces. The save fails if it has
                // changed since the review, for example because a payment has arrived.
                subscription.lifecycle.deleted_at = clocks.passed();
                if self.ledgers.save_subscription(subscription).await?
                    && let Some(referrer) = subscription.referrer_id()
                {
                    let release = |space: &ContentId| (*space, PassChange::Release);
                    let changes: Vec<_> = spaces.iter().map(release).collect();
                    let delete_at = customer.release_date(*id, clocks);
                    self.store
                        .change_passes(&referrer, &changes, delete_at)
                        .await?;
                    report.released_spaces += changes.len() as u64;
                }
            }
        }

        Ok(())
    }

    /// Deletes a subscription. Returns `false`, without deleting it, if it has changed since it was
    /// read.
    async fn delete(
        &self,
        permit: DeletionPermit,
        subscription: &Subscription,
        clocks: Clocks,
    ) -> Result<bool, Error> {
        let Subscription { id, revision, .. } = subscription;
        let deleted = self
            .store
            .delete_subscription(permit, id, *revision, clocks.passed());
        let is_deleted = deleted.await?;
        self.bucket
            .deletions()
            .record(DeletionKind::Subscription, is_deleted.into());
        Ok(is_deleted)
    }

    /// Applies any changed billing settings and runs one batch of due reviews, so that a sweep need
    /// not wait for a billing round. This call removes no review from the queue, so it may safely
    /// run concurrently with a billing round.
    async fn prepare_sweep(&self) -> Result<(), StoreError> {
        self.reviewer.apply_settings().await?;
        let now = self.time.billing_time().await?;
        let mut deferred = DeferredError::default();
        for due in self.store.due_reviews(now, BATCH_SIZE).await? {
            // Ignore an error that concerns only this subscription. The billing round repeats the
            // review and reports the error.
            deferred.defer(self.reviewer.review_now(&due.id).await)?;
        }
        Ok(())
    }
}

/// Whether a payment postpones a due deletion of `key`, whose customer has `usage`.
fn is_paying(key: &Subscription, usage: &Usage, pending: &PendingPayments, clocks: Clocks) -> bool {
    let attempt = |notice: &Notice| {
        let attempt = pending.attempt(&key.id, usage, notice);
        attempt.max(key.payment_attempt(notice, clocks.now))
    };
    let unread_since = |notice: &Notice| pending.unread_since(&key.id, usage, notice);
    let mut retention = key.lifecycle.retention.clone();
    retention.waits_for_chain(unread_since, clocks) || retention.wait_for_payment(attempt, clocks)
}
