//! The sweep: removes lapsed and idle subscriptions and releases unreferenced restored spaces
//! (08 §8.3, §15).

use bucket::DeletionKind;
use futures::StreamExt;
use minca_hosting::references::EndReason;
use minca_hosting::subscription::{State, SubscriptionId};
use minca_hosting::sweep::{OverdueFilter, SweepAction};
use serde::{Deserialize, Serialize};
use store::{StoreError, SubscriptionChange, Topic, WriteOutcome, are_references_known};
use utoipa::ToSchema;

use super::DeferredError;
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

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
    /// If a database operation fails. Deletions that have completed are not rolled back.
    pub async fn sweep(&self) -> Result<SweepReport, StoreError> {
        let (store, now) = (&self.store, self.retention.read().await?.trusted());
        let references_known = are_references_known(store, now).await?;
        let mut report = SweepReport {
            ran: SweepAction::may_run(
                references_known,
                (self.clock)(),
                store.database_clock().await?,
            ),
            ..SweepReport::default()
        };
        if !report.ran {
            return Ok(report);
        }
        let mut has_unclaimed =
            store.has_unclaimed_spaces().await? && self.has_all_subscriptions().await?;
        let mut deferred = DeferredError::default();
        if let Some(filter) = OverdueFilter::at(&self.policy, now) {
            let mut last = None;
            loop {
                let page = store.overdue_subscriptions(&filter, last.as_ref(), PAGE_SIZE);
                let page = page.await?;
                for overdue in &page {
                    deferred.defer(self.sweep_one(&overdue.id, now, &mut report).await)?;
                }
                if page.len() < PAGE_SIZE {
                    break;
                }
                last = page.last().copied();
            }
        }
        deferred.defer(self.sweep_disallowed(now, &mut report).await)?;
        deferred.defer(self.sweep_idle(now, &mut report).await)?;
        while has_unclaimed {
            let delete_at = self.delete_at(EndReason::PassRemoved).await?;
            let released = store.orphan_unclaimed_spaces(delete_at, PAGE_SIZE).await?;
            report.released_spaces += released;
            has_unclaimed = released == PAGE_SIZE as u64;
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
        deferred.into_result().map(|()| report)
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
        if self.policy.allowlist.is_none() {
            return Ok(());
        }
        let mut deferred = DeferredError::default();
        let mut last: Option<SubscriptionId> = None;
        loop {
            let page = self.store.subscriptions(last.as_ref(), PAGE_SIZE).await?;
            for subscription in &page {
                if SweepAction::decide(subscription, &self.policy, now) != SweepAction::Keep {
                    deferred.defer(self.sweep_one(&subscription.id, now, report).await)?;
                }
            }
            if page.len() < PAGE_SIZE {
                return deferred.into_result();
            }
            last = page.last().map(|subscription| subscription.id);
        }
    }

    /// Sweeps one subscription. Rereads it first, because it may have been paid since the scan.
    async fn sweep_one(
        &self,
        id: &SubscriptionId,
        now: u64,
        report: &mut SweepReport,
    ) -> Result<(), StoreError> {
        while let Some(mut subscription) = self.store.subscription(id).await? {
            let revision = subscription.revision;
            if subscription.state(&self.policy, now) == State::Lapsed {
                // The backup may contain a payment that the database has lost.
                match self.reconcile(id).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(%error, "keeping a lapsed subscription until its backup confirms the lapse");
                        return Ok(());
                    }
                }
            }
            let is_done = match SweepAction::decide(&subscription, &self.policy, now) {
                SweepAction::Keep => return Ok(()),
                SweepAction::Delete => {
                    let delete_at = self.delete_at(EndReason::Swept).await?;
                    let deleted = self.store.delete_subscription(id, revision, delete_at);
                    let deleted = deleted.await?;
                    report.deleted_subscriptions += u64::from(deleted);
                    self.bucket
                        .deletions()
                        .record(DeletionKind::Subscription, deleted.into());
                    deleted
                }
                SweepAction::Detach(reason) => {
                    subscription.detach();
                    let change = SubscriptionChange {
                        delete_at: self.delete_at(reason).await?,
                        ..SubscriptionChange::new(&subscription, Some(revision))
                    };
                    let written = self.store.write_subscription(&change).await?;
                    let detached = written == WriteOutcome::Written;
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
