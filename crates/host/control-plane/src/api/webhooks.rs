//! Applies the payment provider's webhooks (08 §18).

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use limits::AddressKey;
use minca_hosting::call::RouteError;
use minca_hosting::payment::PayError;
use serde_json::json;

use super::handler::{Handler, read_body};
use crate::billing::provider_failure;
use crate::http::ApiError;
use crate::providers::payments::{Transfer, Webhook, WebhookError};

/// The body limit for a webhook. The provider also sends events about the operator's other
/// products, which may be large.
const MAX_WEBHOOK_BYTES: usize = 1 << 20;

impl Handler {
    /// Handles a webhook from the payment provider, which repeats a webhook until the host accepts
    /// it.
    ///
    /// The per-address limits on failed requests do not apply to webhooks. Other clients may share
    /// the provider's IP address, and their failures must not block payments.
    pub(super) async fn receive_webhook(
        &self,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        self.service.ensure_verified().await?;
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
            Ok(Some(transfer)) => match self.apply_webhook(&transfer).await {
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

    /// Returns whether the ledger has changed. The money comes first, so mail never delays it.
    async fn apply_webhook(&self, transfer: &Transfer) -> Result<bool, ApiError> {
        let is_new = self.cashier.apply_transfer(transfer).await?;
        if let Some(payer) = &transfer.payer {
            let queue = self.service.mail_queue();
            Box::pin(queue.add_payer(payer)).await.map_err(|error| {
                tracing::warn!(%error, "could not queue the mail to a payer");
                ApiError::unavailable()
            })?;
        }
        Ok(is_new)
    }
}
