//! Lists Stripe's records, for the reconciliation.

use std::time::Duration;

use minca_hosting::retention::PaymentAttempt;
use minca_record::did::Did;
use serde_json::Value;

use super::events::{self, Reversal};
use super::{Stripe, unexpected_response};
use crate::payments::{ProviderError, Records, RenewalChange, Transfer, WebhookError};

/// The most objects that Stripe returns in one page of a list.
const PAGE_SIZE: &str = "100";

const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many seconds further back disputes are listed than payments. Stripe lists a dispute by the
/// time at which it was opened, and it can be decided months later.
const DISPUTE_LOOK_BACK_SECONDS: u64 = 275 * 24 * 60 * 60;

/// For how many seconds a completed but unpaid Checkout session counts as a payment under way. A
/// time limit is needed because the session does not show when its bank debit has failed. A bank
/// debit settles or fails within 14 business days.
const DEBIT_SECONDS: u64 = 21 * 24 * 60 * 60;

/// How long an open checkout page counts as an attempt to pay. Stripe expires the page after a day.
const CHECKOUT_SECONDS: u64 = 24 * 60 * 60;

/// The paths of the Stripe API's list endpoints that the host reads.
pub(super) const LISTS: [&str; 5] = [
    "checkout/sessions",
    "invoices",
    "refunds",
    "disputes",
    "subscriptions",
];

impl Stripe {
    pub(super) async fn list_records(
        &self,
        host: Did,
        since: u64,
        now: u64,
    ) -> Result<Records, ProviderError> {
        let mut records = Records::default();

        // List the unpaid Checkout sessions before the paid ones, so that a payment that settles in
        // between appears in at least one list. If a subscription has both an open session and a
        // completed but unpaid one, the completed session is recorded, because it is listed second.
        let unpaid = |session: Value| events::unpaid_payee(&session);
        for (status, seconds, attempt) in [
            ("open", CHECKOUT_SECONDS, PaymentAttempt::Checkout),
            ("complete", DEBIT_SECONDS, PaymentAttempt::Payment),
        ] {
            let since = now.saturating_sub(seconds);
            for id in self
                .list("checkout/sessions", since, Some(status), unpaid)
                .await?
            {
                records.attempts.insert(id, attempt);
            }
        }

        let refunds = self.list("refunds", since, None, Some).await?;
        let disputes_since = since.saturating_sub(DISPUTE_LOOK_BACK_SECONDS);
        let disputes = self.list("disputes", disputes_since, None, Some).await?;

        for (path, status) in [("checkout/sessions", "complete"), ("invoices", "paid")] {
            let credit = |paid: Value| {
                events::is_settled(&paid).then(|| events::payment(&paid, host).transpose())?
            };
            for transfer in self.list(path, since, Some(status), credit).await? {
                records.add(transfer);
            }
        }

        let refunds = refunds
            .iter()
            .map(|refund| (refund, Some(Reversal::of_refund(refund))));
        let disputes = disputes
            .iter()
            .map(|dispute| (dispute, Reversal::of_dispute(dispute)));
        for (object, reversal) in refunds.chain(disputes) {
            let Some(reversal) = reversal else { continue };
            match self.read_reversal(&reversal, object, host).await {
                Ok(None) => {}
                Err(WebhookError::Provider(error)) => return Err(error),
                Ok(Some(transfer)) => {
                    if events::is_undecided(object) {
                        records
                            .attempts
                            .insert(transfer.subscription, PaymentAttempt::Dispute);
                    }
                    records.transfers.push(transfer);
                }
                Err(_) => records.invalid += 1,
            }
        }

        let read = |object: Value| events::renewal(&object, host).transpose();
        for renewal in self.list("subscriptions", 0, None, read).await? {
            match renewal {
                Ok((id, RenewalChange::Set(renewal))) => {
                    records.renewals.entry(id).or_default().push(renewal);
                }
                Ok((_, RenewalChange::End(_))) => {}
                Err(_) => records.invalid += 1,
            }
        }

        Ok(records)
    }

    /// Lists the Stripe objects at the endpoint `path` that were created at or after `since`, in
    /// seconds since 1970. If `status` is given, lists only the objects with that status. Applies
    /// `read` to each object, and returns the results other than `None`, oldest first.
    async fn list<T>(
        &self,
        path: &str,
        since: u64,
        status: Option<&str>,
        read: impl Fn(Value) -> Option<T>,
    ) -> Result<Vec<T>, ProviderError> {
        let since = since.to_string();
        let mut after = None::<String>;
        let mut results = Vec::new();
        loop {
            let mut query = vec![("limit", PAGE_SIZE), ("created[gte]", &since)];
            query.extend(status.map(|status| ("status", status)));
            query.extend(after.as_deref().map(|id| ("starting_after", id)));

            let request = self.client.get(self.url(path)).query(&query);
            let mut page = self.send(request.timeout(PAGE_TIMEOUT)).await?;
            let Value::Array(objects) = page["data"].take() else {
                return Err(unexpected_response());
            };

            let last = objects
                .last()
                .and_then(|last| last["id"].as_str().map(str::to_owned));
            let objects = objects
                .into_iter()
                .filter(|object| self.has_own_mode(object));
            results.extend(objects.filter_map(&read));

            if page["has_more"] != true {
                results.reverse();
                return Ok(results);
            }
            if last.is_none() || last == after {
                return Err(unexpected_response());
            }
            after = last;
        }
    }
}

impl Records {
    fn add(&mut self, transfer: Result<Transfer, WebhookError>) {
        match transfer {
            Ok(transfer) => self.transfers.push(transfer),
            Err(_) => self.invalid += 1,
        }
    }
}
