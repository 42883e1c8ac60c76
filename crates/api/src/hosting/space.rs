//! Requests about a space's own subscription (08 §6.2, §19). They are unsigned: the pass is the proof.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::StatusCode;
use front::AddressKey;
use hosting::call::SpaceCall;
use hosting::names::SPACES_PATH;
use hosting::own::{Handed, Known, PassNotTaken, take_pass};
use hosting::reasons::End;
use hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{NewSpace, SubscriptionChange, Suspended, Written};

use super::attach::MAX_ATTEMPTS;
use super::handler::{Handler, payments_unsupported, read_body};
use super::response::ApiError;

/// The body limit for a pass, which includes a constitution (08 §17.2).
const MAX_PASS_BYTES: usize = 1 << 20;

/// Whether the request targets a space's own subscription.
pub(super) fn is_space_request(request: &Request) -> bool {
    request.uri().path().starts_with(SPACES_PATH)
}

impl Handler {
    /// Handles such a request and returns a signed status.
    pub(super) async fn handle_space(
        self: &Arc<Self>,
        from: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        let (parts, body) = request.into_parts();
        let (space, call) = SpaceCall::read(parts.method.as_str(), parts.uri.path())?;
        let id = SubscriptionId::Space(space);
        match call {
            SpaceCall::Status => {}
            SpaceCall::HandPass => {
                let body = read_body(body, MAX_PASS_BYTES).await?;
                self.submit_pass(space, &body, from).await?;
            }
            SpaceCall::Pay | SpaceCall::Remind => return Err(payments_unsupported()),
        }
        self.status(id).await
    }

    /// Hosts the space with the pass in `body`, and waits for the backup.
    async fn submit_pass(
        self: &Arc<Self>,
        space: ContentId,
        body: &Bytes,
        from: AddressKey,
    ) -> Result<(), ApiError> {
        let store = &self.service.store;
        let id = SubscriptionId::Space(space);
        for _ in 0..MAX_ATTEMPTS {
            let current = store.subscription(&id).await?;
            let replaces = current.as_ref().map(|current| current.revision);
            let (body, now) = (body.clone(), (self.service.clock)());
            let validated = self.run_blocking(move |handler| {
                let known = Known {
                    space,
                    subscription: current.as_ref(),
                    policy: &handler.service.policy,
                    now,
                };
                take_pass(&body, &known)
            });
            let Some(Handed { subscription, pass }) = validated.await?? else {
                // No change, but this may be the retry of a request whose backup timed out.
                return self.back_up(&id).await;
            };
            if store.is_suspended(&Suspended::Space(space)).await? {
                let cause = "this host does not carry the space";
                return Err(ApiError::new(StatusCode::FORBIDDEN, cause));
            }
            if replaces.is_none() {
                self.limits.charge_creation(from).await?;
            }
            let change = SubscriptionChange {
                asked: Some(&NewSpace::from(pass.space())),
                delete_at: self.service.deadline(End::Replaced.keeps_for()).await?,
                ..SubscriptionChange::new(&subscription, replaces)
            };
            if store.write_subscription(&change).await? != Written::Changed {
                return self.propagate(&id).await;
            }
        }
        Err(ApiError::unavailable())
    }
}

impl From<PassNotTaken> for ApiError {
    fn from(cause: PassNotTaken) -> ApiError {
        let status = StatusCode::from_u16(cause.http_status());
        ApiError::new(status.unwrap_or(StatusCode::BAD_REQUEST), cause)
    }
}
