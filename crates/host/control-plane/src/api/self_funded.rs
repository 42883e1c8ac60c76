//! Requests about a self-funded space's own subscription (08 §6.2, §19). These requests are
//! unsigned. A request to host the space is authorized by the pass that it contains.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::StatusCode;
use billing::self_funded::{AcceptedPass, SubmitPassContext, SubmitPassError, accept_pass};
use billing::subscription::Subscription;
use limits::AddressKey;
use minca_hosting::call::SpaceCall;
use minca_hosting::constants::SPACES_PATH;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{NewSpace, SubscriptionChange, SuspensionTarget, WriteOutcome};

use super::handler::{Handler, MAX_BODY_BYTES, read_body};
use crate::billing::MAX_ATTEMPTS;
use crate::http::ApiError;

/// The body limit for a pass, which includes a constitution (08 §17.2).
const MAX_PASS_BYTES: usize = 1 << 20;

/// Whether the request's path is that of a self-funded space's subscription, as opposed to an
/// account's.
pub(super) fn is_space_request(request: &Request) -> bool {
    request.uri().path().starts_with(SPACES_PATH)
}

impl Handler {
    /// Handles a request for a space's own subscription.
    pub(super) async fn handle_space(
        self: &Arc<Self>,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        let (parts, body) = request.into_parts();
        let (space, call) = SpaceCall::parse(parts.method.as_str(), parts.uri.path())?;
        let id = SubscriptionId::Space(space);
        match call {
            SpaceCall::Status => {}
            SpaceCall::SubmitPass => {
                let body = read_body(body, MAX_PASS_BYTES).await?;
                self.submit_pass(space, &body, client).await?;
            }
            SpaceCall::Pay => {
                let body = read_body(body, MAX_BODY_BYTES).await?;
                return self.pay(id, &body, client).await;
            }
            SpaceCall::Remind => {
                let body = read_body(body, MAX_BODY_BYTES).await?;
                return self.remind(id, client, &body).await;
            }
        }
        self.status(id).await
    }

    /// Hosts the space with the pass in `body`, and waits for the backup.
    async fn submit_pass(
        self: &Arc<Self>,
        space: ContentId,
        body: &Bytes,
        client: AddressKey,
    ) -> Result<(), ApiError> {
        let store = &self.service.store;
        let id = SubscriptionId::Space(space);
        let now = self.service.time().subscription_time().await?;
        for _ in 0..MAX_ATTEMPTS {
            let current = store.subscription(&id).await?;
            let expected_revision = current.as_ref().map(|current| current.revision);

            let body = body.clone();
            let before = current.clone();
            let validated = self.run_blocking(move |handler| {
                let offer = handler.service.offer();
                let context = SubmitPassContext {
                    space,
                    subscription: current.as_ref(),
                    policy: &offer,
                    now,
                };
                accept_pass(&body, &context)
            });

            let validated = validated.await?;
            if let Err(SubmitPassError::NotPaid) = validated {
                let payer = before.unwrap_or_else(|| Subscription::new(id, now));
                return Err(self.payment_required(&payer, None, now).await);
            }
            let Some(AcceptedPass { subscription, pass }) = validated? else {
                // The submitted pass does not change the subscription. Back up the subscription
                // anyway, because this request may be the retry of one whose backup timed out.
                return self.service.backups().back_up_for_request(&id).await;
            };

            if subscription.unpaid_from() <= now {
                self.cashier.ensure_not_closing().await?;
            }
            if store.is_suspended(&SuspensionTarget::Space(space)).await? {
                let message = "this host does not carry the space";
                return Err(ApiError::new(StatusCode::FORBIDDEN, message));
            }
            if !self.pay_offline_time(&subscription, &space, now).await? {
                continue;
            }
            if expected_revision.is_none() {
                self.limits.charge_creation(client).await?;
            }

            let change = SubscriptionChange {
                space: Some(&NewSpace::from(pass.space())),
                delete_at: self.service.time().delete_at().await?,
                ..SubscriptionChange::new(&subscription, expected_revision)
            };
            if store.write_subscription(&change).await? != WriteOutcome::Conflict {
                // Review the subscription now to compute its daily charge. Otherwise the response
                // would say that the space costs nothing.
                self.service.reviewer().review_now(&id).await?;
                return self.propagate(&id).await;
            }
        }

        Err(ApiError::unavailable())
    }
}
