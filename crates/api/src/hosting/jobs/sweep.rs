//! The sweep: removes lapsed subscriptions and releases unreferenced restored spaces (08 §8.3, §15).

use bucket::DeletionKind;
use futures::StreamExt;
use hosting::reasons::End;
use hosting::subscription::{State, SubscriptionId};
use hosting::sweep::{Overdue, Sweep};
use serde::{Deserialize, Serialize};
use store::{StoreError, SubscriptionChange, Topic, Written, are_references_known};
use utoipa::ToSchema;

use super::Failures;
use crate::hosting::service::{PAGE, SubscriptionService};

/// The outcome of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SweepReport {
    /// False if the sweep was skipped because a restore or passes are pending, or because the host and
    /// database clocks disagree.
    pub ran: bool,
    /// Subscriptions deleted.
    pub deleted_subscriptions: u64,
    /// Subscriptions that were kept but lost their carry space or pass.
    pub detached_subscriptions: u64,
    /// Restored spaces released because no subscription references them.
    pub released_spaces: u64,
}

impl SubscriptionService {
    /// Runs one sweep. An operator's sweep may overlap with the leader's, because each write checks
    /// the revision it replaces.
    ///
    /// # Errors
    /// The store's. Completed deletions remain.
    pub async fn sweep(&self) -> Result<SweepReport, StoreError> {
        let (store, now) = (&self.store, self.retention.read().await?.trusted());
        let are_known = are_references_known(&**store, now).await?;
        let mut report = SweepReport {
            ran: Sweep::may_run(are_known, (self.clock)(), store.database_clock().await?),
            ..SweepReport::default()
        };
        if !report.ran {
            return Ok(report);
        }
        let mut has_unexplained =
            store.has_unexplained().await? && self.has_all_subscriptions().await?;
        let mut failures = Failures::default();
        if let Some(times) = Overdue::at(&self.policy, now) {
            let mut last = None;
            loop {
                let page = store.overdue_subscriptions(&times, last.as_ref(), PAGE);
                let page = page.await?;
                for overdue in &page {
                    failures.defer(self.sweep_one(&overdue.id, now, &mut report).await)?;
                }
                if page.len() < PAGE {
                    break;
                }
                last = page.last().copied();
            }
        }
        failures.defer(self.sweep_disallowed(now, &mut report).await)?;
        while has_unexplained {
            let delete_at = self.deadline(End::PassGone.keeps_for()).await?;
            let released = store.give_up_unexplained(delete_at, PAGE).await?;
            report.released_spaces += released;
            has_unexplained = released == PAGE as u64;
        }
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
        failures.into_result().map(|()| report)
    }

    /// Whether every subscription in the bucket is readable and in the database. A missing one may
    /// reference any restored space.
    async fn has_all_subscriptions(&self) -> Result<bool, StoreError> {
        let mut documents = self.bucket.list_subscriptions(&self.secret);
        while let Some(document) = documents.next().await {
            let is_known = match document {
                Ok(document) if self.store.subscription(&document.id).await?.is_none() => false,
                Ok(document) => match &document.carry {
                    // An unreadable segment may hold passes.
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

    /// Detaches accounts that were removed from the allowlist. A full scan is cheap, because a host
    /// with an allowlist has few subscriptions.
    async fn sweep_disallowed(&self, now: u64, report: &mut SweepReport) -> Result<(), StoreError> {
        if self.policy.named_accounts.is_none() {
            return Ok(());
        }
        let mut failures = Failures::default();
        let mut last: Option<SubscriptionId> = None;
        loop {
            let page = self.store.subscriptions(last.as_ref(), PAGE).await?;
            for subscription in &page {
                if Sweep::of(subscription, &self.policy, now) != Sweep::Keep {
                    failures.defer(self.sweep_one(&subscription.id, now, report).await)?;
                }
            }
            if page.len() < PAGE {
                return failures.into_result();
            }
            last = page.last().map(|subscription| subscription.id);
        }
    }

    /// Rereads the subscription first: it may have been paid since the scan.
    async fn sweep_one(
        &self,
        id: &SubscriptionId,
        now: u64,
        report: &mut SweepReport,
    ) -> Result<(), StoreError> {
        while let Some(mut subscription) = self.store.subscription(id).await? {
            let revision = subscription.revision;
            if subscription.state(&self.policy, now) == State::Lapsed {
                // The bucket may know of a payment that the database has lost.
                match self.reconcile(id).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(%error, "keeping a lapsed subscription until its backup confirms the lapse");
                        return Ok(());
                    }
                }
            }
            let is_done = match Sweep::of(&subscription, &self.policy, now) {
                Sweep::Keep => return Ok(()),
                Sweep::Forget => {
                    let delete_at = self.deadline(End::Swept.keeps_for()).await?;
                    let forgotten = self.store.forget_subscription(id, revision, delete_at);
                    let forgotten = forgotten.await?;
                    report.deleted_subscriptions += u64::from(forgotten);
                    self.bucket
                        .deletions()
                        .record(DeletionKind::Subscription, forgotten.into());
                    forgotten
                }
                Sweep::Detach(end) => {
                    subscription.detach();
                    let change = SubscriptionChange {
                        delete_at: self.deadline(end.keeps_for()).await?,
                        ..SubscriptionChange::new(&subscription, Some(revision))
                    };
                    let written = self.store.write_subscription(&change).await?;
                    let detached = written == Written::Now;
                    report.detached_subscriptions += u64::from(detached);
                    detached
                }
            };
            if is_done {
                return Ok(());
            }
        }
        Ok(())
    }
}
