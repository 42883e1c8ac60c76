//! The sweep: ending what nobody pays for, and what nobody asks for since a restore (08 §8.3, §15).

use bucket::DeletionKind;
use futures::StreamExt;
use hosting::reasons::End;
use hosting::subscription::{State, SubscriptionId};
use hosting::sweep::{Overdue, Sweep};
use serde::{Deserialize, Serialize};
use store::{StoreError, SubscriptionChange, Written};
use utoipa::ToSchema;

use super::{Failures, PAGE, SubscriptionService};

/// What a sweep came to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SweepReport {
    /// Whether it ran. It doesn't while anything is yet to be read back from the bucket, nor where the
    /// clocks of the host and of its database differ.
    pub ran: bool,
    /// Subscriptions that were forgotten.
    pub forgotten: u64,
    /// Subscriptions that are kept and had what they asked to have carried taken from them.
    pub detached: u64,
    /// Spaces held since a restore that nobody turned out to ask for.
    pub unexplained: u64,
}

impl SubscriptionService {
    /// Ends what lapsed. Two at once do no harm.
    ///
    /// # Errors
    /// The store's. What was swept until then stays so.
    pub async fn sweep(&self) -> Result<SweepReport, StoreError> {
        let parts = &self.parts;
        let (store, now) = (&parts.store, parts.retention.read().await?.trusted());
        let (is_restored, knows_all) =
            (store.is_restored().await?, store.knows_all_reasons().await?);
        let is_restored = self.reading().is_done(is_restored, knows_all, now);
        let mut report = SweepReport {
            ran: Sweep::may_run(is_restored, (parts.clock)(), store.database_clock().await?),
            ..SweepReport::default()
        };
        if !report.ran {
            return Ok(report);
        }
        let mut has_unexplained =
            store.has_unexplained().await? && self.has_all_subscriptions().await?;
        let mut failures = Failures::default();
        if let Some(times) = Overdue::at(&parts.policy, now) {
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
        failures.defer(self.sweep_unnamed(now, &mut report).await)?;
        while has_unexplained {
            let delete_at = self.deadline(End::PassGone);
            let given_up = store.give_up_unexplained(delete_at, PAGE).await?;
            report.unexplained += given_up;
            has_unexplained = given_up == PAGE as u64;
        }
        if report.forgotten + report.detached + report.unexplained > 0 {
            (parts.spaces_changed)().await;
            // The bucket is to know it too.
            parts.due.trigger(());
            tracing::info!(
                forgotten = report.forgotten,
                detached = report.detached,
                unexplained = report.unexplained,
                "swept subscriptions"
            );
        }
        failures.into_result().map(|()| report)
    }

    /// Whether every subscription in the bucket is readable and in the database. A missing one may
    /// reference any restored space.
    async fn has_all_subscriptions(&self) -> Result<bool, StoreError> {
        let parts = &self.parts;
        let mut documents = parts.bucket.list_subscriptions(&parts.secret);
        while let Some(document) = documents.next().await {
            let is_known = match document {
                Ok(document) if parts.store.subscription(&document.id).await?.is_none() => false,
                Ok(document) => match &document.carry {
                    // An unreadable segment may hold passes.
                    Some(carry) => parts.bucket.check_segments(&carry.space).await.is_ok(),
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

    /// Takes their carry spaces from subscriptions of accounts that the host is no longer for. There
    /// are few where accounts are named, and on other hosts there is nothing to look for.
    async fn sweep_unnamed(&self, now: u64, report: &mut SweepReport) -> Result<(), StoreError> {
        let parts = &self.parts;
        if parts.policy.named_accounts.is_none() {
            return Ok(());
        }
        let mut failures = Failures::default();
        let mut last: Option<SubscriptionId> = None;
        loop {
            let page = parts.store.subscriptions(last.as_ref(), PAGE).await?;
            for subscription in &page {
                if Sweep::of(subscription, &parts.policy, now) != Sweep::Keep {
                    failures.defer(self.sweep_one(&subscription.id, now, report).await)?;
                }
            }
            if page.len() < PAGE {
                return failures.into_result();
            }
            last = page.last().map(|subscription| subscription.id);
        }
    }

    /// Looks at a subscription as it is now: it may have been paid since it was found.
    async fn sweep_one(
        &self,
        id: &SubscriptionId,
        now: u64,
        report: &mut SweepReport,
    ) -> Result<(), StoreError> {
        let parts = &self.parts;
        while let Some(mut subscription) = parts.store.subscription(id).await? {
            let revision = subscription.revision;
            if subscription.state(&parts.policy, now) == State::Lapsed {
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
            let is_done = match Sweep::of(&subscription, &parts.policy, now) {
                Sweep::Keep => return Ok(()),
                Sweep::Forget => {
                    let delete_at = self.deadline(End::Swept);
                    let forgotten = parts.store.forget_subscription(id, revision, delete_at);
                    let forgotten = forgotten.await?;
                    report.forgotten += u64::from(forgotten);
                    parts
                        .bucket
                        .deletions()
                        .record(DeletionKind::Subscription, forgotten.into());
                    forgotten
                }
                Sweep::Detach(end) => {
                    subscription.detach();
                    let change = SubscriptionChange {
                        delete_at: self.deadline(end),
                        ..SubscriptionChange::new(&subscription, Some(revision))
                    };
                    let written = parts.store.write_subscription(&change).await?;
                    let detached = written == Written::Now;
                    report.detached += u64::from(detached);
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
