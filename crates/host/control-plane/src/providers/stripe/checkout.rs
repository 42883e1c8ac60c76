//! Finds out what has become of the payment on one checkout page.

use billing::subscription::DEBIT_SECONDS;
use minca_record::did::Did;
use minca_record::file_name::encode_uri_component;
use serde_json::Value;

use super::Stripe;
use super::events::{self, Reversal};
use crate::providers::payments::{CheckoutOutcome, ProviderError, Transfer};

impl Stripe {
    pub(super) async fn read_checkout(
        &self,
        host: Did,
        id: &str,
        now: u64,
    ) -> Result<Option<CheckoutOutcome>, ProviderError> {
        if !id.starts_with("cs_") {
            return Ok(None);
        }

        let url = self.url(&format!("checkout/sessions/{}", encode_uri_component(id)));
        let request = self.client.get(url).query(&[("expand[0]", "invoice")]);
        let session = self.send(request).await?;
        let charged = match session["mode"].as_str() {
            Some("payment") => &session,
            _ => &session["invoice"],
        };

        if !charged.is_null() && events::is_settled(charged) {
            let Ok(Some(payment)) = self.read_payment(charged, host).await else {
                return Ok(None);
            };
            let transfer = self.with_reversals(payment, charged).await?;
            let payer = events::payer(&session, host);
            return Ok(Some(CheckoutOutcome::Paid(Transfer { payer, ..transfer })));
        }

        let created = session["created"].as_u64().unwrap_or(0);
        let is_pending = session["status"] == "complete"
            && now.saturating_sub(created) < DEBIT_SECONDS
            && !self.has_debit_failed(charged).await?;
        Ok(Some(if is_pending {
            CheckoutOutcome::Pending(
                events::unpaid_payee(&session),
                events::payer(&session, host),
            )
        } else {
            CheckoutOutcome::Unpaid
        }))
    }

    /// Whether the debit for an unpaid session or invoice has failed. A session does not show that,
    /// but its latest charge does.
    async fn has_debit_failed(&self, charged: &Value) -> Result<bool, ProviderError> {
        let Some(intent) = charged["payment_intent"].as_str() else {
            return Ok(events::has_failed(charged));
        };

        let query = [("payment_intent", intent), ("limit", "1")];
        Ok(self.first("charges", &query).await?["status"] == "failed")
    }

    /// Appends its refunds and disputes to the `payment` of a paid session or invoice.
    async fn with_reversals(
        &self,
        payment: Transfer,
        paid: &Value,
    ) -> Result<Transfer, ProviderError> {
        let intent = match paid["id"].as_str() {
            Some(id) if paid["object"] == "invoice" => {
                let query = [("invoice", id), ("status", "paid")];
                self.first("invoice_payments", &query).await?["payment"]["payment_intent"].take()
            }
            _ => paid["payment_intent"].clone(),
        };
        let Some(intent) = intent.as_str() else {
            return Ok(payment);
        };

        let filter = Some(("payment_intent", intent));
        let refund = |object: Value| Some((Reversal::of_refund(&object), object));
        let dispute = |object: Value| Some((Reversal::of_dispute(&object)?, object));
        let refunds = self.list("refunds", 0, filter, refund).await?;
        let disputes = self.list("disputes", 0, filter, dispute).await?;

        let mut transfer = payment.clone();
        for (reversal, object) in refunds.into_iter().chain(disputes) {
            // Skip a reversal that cannot be applied. The reconciliation reports it.
            if let Ok(reversed) = reversal.append_to(payment.clone(), &object) {
                transfer
                    .postings
                    .extend(reversed.postings.into_iter().skip(payment.postings.len()));
                transfer.purpose = None;
            }
        }
        Ok(transfer)
    }
}
