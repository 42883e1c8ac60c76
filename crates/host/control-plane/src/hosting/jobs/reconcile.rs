//! Compares the ledgers with the payment provider's records, and adds what webhooks failed to deliver
//! (08 §18). Webhooks and this job use the same ledger keys, so a payment counts once.

use std::collections::BTreeMap;
use std::time::Duration;

use jobs::Error;
use minca_hosting::billing::Event;
use serde::{Deserialize, Serialize};
use store::Milestone;
use utoipa::ToSchema;

use crate::hosting::service::{PAGE_SIZE, SubscriptionService};
use crate::payments::PaymentAttempts;

pub(super) const RECONCILE_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// How many seconds before the previous reconciliation the listing of the payment provider's records
/// starts. The provider lists objects by their creation time, and an invoice may be paid two months after
/// its creation. A newly paid invoice may therefore be much older than the previous reconciliation.
const LOOK_BACK_SECONDS: u64 = 90 * 24 * 60 * 60;

/// Which of the provider's records are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Period {
    /// The records that may have changed since the last reconciliation.
    Recent,
    /// All records.
    All,
}

/// The outcome of a reconciliation with the payment provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReconcileReport {
    /// The payments, refunds and disputes that were compared.
    pub compared: u64,
    /// Ledger entries that were missing and have been added.
    pub added_entries: u64,
    /// Records of this host that cannot be applied, for example because of their currency.
    pub invalid: u64,
    /// The subscriptions that have a monthly payment but host nothing.
    pub charged_without_hosting: Vec<String>,
}

impl SubscriptionService {
    /// Adds the missing payments, refunds and disputes to the ledgers, and updates all monthly
    /// payments. Also returns the attempts to pay that are under way. Safe to run concurrently.
    ///
    /// # Errors
    /// If the host takes no payments, or the provider or the database fails.
    pub async fn reconcile(
        &self,
        period: Period,
    ) -> Result<(ReconcileReport, PaymentAttempts), Error> {
        let result = Box::pin(self.compare_with_provider(period)).await;
        if let Some(metrics) = &self.metrics {
            metrics.record_reconciliation(result.as_ref().ok().map(|(report, _)| report));
        }
        result
    }

    async fn compare_with_provider(
        &self,
        period: Period,
    ) -> Result<(ReconcileReport, PaymentAttempts), Error> {
        let (provider, host) = self
            .payments
            .as_ref()
            .ok_or("this host takes no payments")?;
        let store = &self.store;
        let now = self.system_time().await?;
        let previous = store.milestone(Milestone::Reconciliation).await?;
        let previous = previous.filter(|_| period == Period::Recent).unwrap_or(0);
        // Find the subscriptions that have a monthly payment in the database before listing the provider's
        // records. A monthly payment that the provider's list lacks is removed, so the other order would
        // wrongly remove one that started during the listing.
        let mut renewals = BTreeMap::new();
        let mut page = store.subscriptions_with_renewal(None, PAGE_SIZE).await?;
        while let Some(last) = page.last().map(|subscription| subscription.id) {
            renewals.extend(
                page.iter()
                    .map(|subscription| (subscription.id, Vec::new())),
            );
            page = store
                .subscriptions_with_renewal(Some(&last), PAGE_SIZE)
                .await?;
        }
        let since = previous.min(now).saturating_sub(LOOK_BACK_SECONDS);
        let records = provider.records(*host, since, now).await?;
        let mut report = ReconcileReport {
            compared: records.transfers.len() as u64,
            invalid: records.invalid,
            ..ReconcileReport::default()
        };
        for transfer in &records.transfers {
            let id = &transfer.subscription;
            let postings = &transfer.postings;
            if !store.has_postings(id, postings).await? {
                let entries = self.post(id, postings, transfer.purpose).await?;
                let added = entries
                    .iter()
                    .filter(|entry| !matches!(entry.event, Event::Usage(_)));
                report.added_entries += added.count() as u64;
            }
        }
        renewals.extend(records.renewals);
        for (id, current) in &renewals {
            self.update_lifecycle(id, |lifecycle| lifecycle.renewals.clone_from(current))
                .await?;
            let subscription = store.subscription(id).await?;
            if !current.is_empty() && !subscription.is_some_and(|found| found.is_served()) {
                report.charged_without_hosting.push(id.to_string());
            }
        }
        if report.added_entries + report.invalid > 0 {
            tracing::warn!(
                added_entries = report.added_entries,
                invalid = report.invalid,
                "the ledgers differed from the payment provider's records; check its webhook deliveries"
            );
        }
        store.set_milestone(Milestone::Reconciliation, now).await?;
        Ok((report, records.attempts))
    }
}
