//! Calls about a space's own subscription (08 §6.2, §19). Nobody signs them: a pass proves itself.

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
use tokio::time::Instant;

use super::attach::TRIES;
use super::handler::{Handler, no_money, read_body};
use super::response::ApiError;

/// The longest body that a pass comes in: a lawful constitution can be long (08 §17.2).
const MAX_PASS_BYTES: usize = 1 << 20;

/// Whether a call is one of these.
pub(super) fn is_about_a_space(request: &Request) -> bool {
    request.uri().path().starts_with(SPACES_PATH)
}

impl Handler {
    /// Answers a call about a space's own subscription with a signed status.
    pub(super) async fn answer_about_space(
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
                self.hand_pass(space, &body, from).await?;
            }
            SpaceCall::Pay | SpaceCall::Remind => return Err(no_money()),
        }
        self.status(id).await
    }

    /// Has the space held by the pass in the body. Returns once that is as lasting as it can be.
    async fn hand_pass(
        self: &Arc<Self>,
        space: ContentId,
        body: &Bytes,
        from: AddressKey,
    ) -> Result<(), ApiError> {
        let store = &self.hosting.store;
        let id = SubscriptionId::Space(space);
        for _ in 0..TRIES {
            let had = store.subscription(&id).await?;
            let replaces = had.as_ref().map(|had| had.revision);
            let (body, now) = (body.clone(), (self.hosting.clock)());
            let taken = self.off_the_sockets(move |hosting| {
                let known = Known {
                    space,
                    subscription: had.as_ref(),
                    policy: &hosting.policy,
                    now,
                };
                take_pass(&body, &known)
            });
            let Some(Handed { subscription, pass }) = taken.await?? else {
                // It may be one that comes again since the bucket didn't have it in time. Nobody is to
                // be let go for it, which would take a look at every open space.
                let revision = replaces.unwrap_or_default();
                let is_documented = self.hosting.service.wait_for_document(&id, revision);
                return match is_documented.await {
                    true => Ok(()),
                    false => Err(ApiError::unavailable()),
                };
            };
            if store.is_suspended(&Suspended::Space(space)).await? {
                let why = "this host doesn't carry the space";
                return Err(ApiError::new(StatusCode::FORBIDDEN, why));
            }
            if replaces.is_none() {
                let made = self.limits().made.take(from, Instant::now());
                made.map_err(ApiError::too_many)?;
            }
            let change = SubscriptionChange {
                asked: Some(&NewSpace::from(pass.space())),
                delete_at: self.hosting.service.deadline(End::Replaced),
                ..SubscriptionChange::new(&subscription, replaces)
            };
            if store.write_subscription(&change).await? != Written::Changed {
                return self.settle(&id).await;
            }
        }
        Err(ApiError::unavailable())
    }
}

impl From<PassNotTaken> for ApiError {
    fn from(why: PassNotTaken) -> ApiError {
        let status = StatusCode::from_u16(why.http_status());
        ApiError::new(status.unwrap_or(StatusCode::BAD_REQUEST), why)
    }
}
