//! Applies the payment provider's webhooks (08 §18).

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use limits::AddressKey;
use minca_hosting::billing::Event;
use minca_hosting::call::RouteError;
use minca_hosting::payment::PayError;
use serde_json::json;
use store::StoreError;

use super::payments::provider_failure;
use super::{Handler, read_body};
use crate::hosting::response::ApiError;
use crate::payments::{RenewalChange, Transfer, Webhook, WebhookError};

/// The body limit for a webhook. The provider also sends events about the operator's other
/// products, which may be large.
const MAX_WEBHOOK_BYTES: usize = 1 << 20;

impl Handler {
    /// Handles a webhook from the payment provider, which repeats a webhook until the host accepts
    /// it.
    ///
    /// The per-address limits on failed requests do not apply to webhooks. Other clients may share
    /// the provider's IP address, and their failures must not block payments.
    pub(in crate::hosting) async fn receive_webhook(
        &self,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        self.limits.charge_request(client)?;
        let provider = self.service.provider().ok_or(PayError::NotOffered)?;
        let (parts, body) = request.into_parts();
        if parts.method != Method::POST {
            return Err(RouteError::MethodNotAllowed.into());
        }

        let webhook = Webhook {
            host: self.key.did(),
            headers: &parts.headers,
            body: &read_body(body, MAX_WEBHOOK_BYTES).await?,
            now: (self.service.clock)(),
        };

        let (outcome, result) = match provider.read_webhook(&webhook).await {
            Ok(None) => ("ignored", Ok(())),
            Ok(Some(transfer)) => match self.apply_transfer(&transfer).await {
                Ok(true) => ("applied", Ok(())),
                Ok(false) => ("duplicate", Ok(())),
                Err(error) => ("failed", Err(error)),
            },
            Err(error @ (WebhookError::Signature | WebhookError::Stale)) => {
                if self.limits.may_log_webhook() {
                    tracing::warn!(%error, "rejected a webhook that could not be verified");
                }
                let error = ApiError::new(StatusCode::BAD_REQUEST, error);
                ("unverified", Err(error))
            }
            Err(error @ WebhookError::Invalid(_)) => {
                tracing::warn!(%error, "rejected a payment event; see the provider's delivery log");
                let error = ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, error);
                ("invalid", Err(error))
            }
            Err(WebhookError::Provider(error)) => ("failed", Err(provider_failure(error))),
        };

        if let Some(metrics) = &self.service.metrics {
            metrics.record_webhook(outcome);
        }
        result.map(|()| json!({ "received": true }).to_string())
    }

    /// Records the ledger entries and the change of monthly payment that `transfer` reports, and
    /// backs up the subscription. Returns `false` if the ledger already had all of the transfer's
    /// entries. A transfer without ledger entries always returns `true`.
    pub(super) async fn apply_transfer(&self, transfer: &Transfer) -> Result<bool, ApiError> {
        let service = &self.service;
        let id = &transfer.subscription;
        let record = async {
            let mut renewal = transfer.renewal.as_ref();
            if let Some(RenewalChange::Set(running)) = renewal
                && Box::pin(service.payments().cancel_if_orphaned(id, running)).await?
            {
                renewal = None;
            }
            if let Some((state, debit)) = &transfer.debit {
                service
                    .ledgers()
                    .update_lifecycle(id, |lifecycle| lifecycle.record_debit(*state, debit))
                    .await?;
            }

            let mut is_new = transfer.postings.is_empty();
            if !is_new {
                let entries = service
                    .ledgers()
                    .post(id, &transfer.postings, transfer.purpose)
                    .await?;
                is_new = entries
                    .iter()
                    .any(|entry| !matches!(entry.event, Event::Usage(_)));
            }

            if is_new {
                if let Some(change) = renewal {
                    service
                        .ledgers()
                        .update_lifecycle(id, |lifecycle| change.apply(&mut lifecycle.renewals))
                        .await?;
                }
                // Review the subscription now, so that a payment immediately resumes both the
                // service and the charging for that service.
                service.reviewer().review_now(id).await?;
            }

            // Wait for durability even if the transfer is a duplicate. Another process may have
            // just committed the transfer, and the database's standby may not have it yet.
            service.store.confirm_durable().await?;
            Ok::<_, StoreError>(is_new)
        };

        let is_new = (record.await)
            .inspect_err(|error| tracing::warn!(%error, "could not record a payment event"))?;
        // Back up a duplicate too, because the webhook's first delivery may have failed at this
        // step.
        self.back_up(id).await?;
        Ok(is_new)
    }
}
