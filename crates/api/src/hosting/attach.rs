//! Attaching a carry space to a subscription, and taking it away (08 §9, §10.4).

use std::sync::Arc;

use axum::body::Bytes;
use axum::http::StatusCode;
use front::AddressKey;
use hosting::attach::{AttachRefusal, Attached, Known, attach};
use hosting::call::Call;
use hosting::reasons::End;
use hosting::replay::{Remembered, Repeat};
use hosting::request::SignedRequest;
use hosting::subscription::SubscriptionId;
use store::{AcceptedRequest, NewSpace, SubscriptionChange, Suspended, Written};
use tokio::time::Instant;

use super::handler::Handler;
use super::response::ApiError;

/// How often a change is decided anew where others change the same subscription.
pub(super) const TRIES: u32 = 8;

impl Handler {
    /// Attaches the carry space that the body has the invite to.
    pub(super) async fn attach(
        self: &Arc<Self>,
        signed: &SignedRequest,
        body: &Bytes,
        from: AddressKey,
    ) -> Result<(), ApiError> {
        let Some(request) = self.accept(Call::Attach, signed).await? else {
            return Ok(());
        };
        let (id, subscriber) = (
            SubscriptionId::Account(signed.subscription),
            signed.subscription,
        );
        for _ in 0..TRIES {
            let had = self.hosting.store.subscription(&id).await?;
            let replaces = had.as_ref().map(|had| had.revision);
            let body = body.clone();
            let attached = self.off_the_sockets(move |hosting| {
                let known = Known {
                    subscriber,
                    subscription: had.as_ref(),
                    policy: &hosting.policy,
                    now: request.now,
                };
                attach(&body, known)
            });
            let Attached {
                subscription,
                carry_space,
                ..
            } = attached.await??;
            let account = Suspended::Account(carry_space.reader.account());
            if self.hosting.store.is_suspended(&account).await? {
                return Err(AttachRefusal::NotNamed.into());
            }
            if replaces.is_none() {
                let made = self.limits().made.take(from, Instant::now());
                made.map_err(ApiError::too_many)?;
            }
            let change = SubscriptionChange {
                request: Some(&request),
                asked: Some(&NewSpace::from(&carry_space.constitution)),
                delete_at: self.hosting.service.deadline(End::Replaced),
                ..SubscriptionChange::new(&subscription, replaces)
            };
            if self.hosting.store.write_subscription(&change).await? != Written::Changed {
                return Ok(());
            }
        }
        Err(ApiError::unavailable())
    }

    /// Takes a subscription's carry space from it. The subscription and its date stay.
    pub(super) async fn detach(self: &Arc<Self>, signed: &SignedRequest) -> Result<(), ApiError> {
        let Some(request) = self.accept(Call::Detach, signed).await? else {
            return Ok(());
        };
        let id = SubscriptionId::Account(signed.subscription);
        let store = &self.hosting.store;
        for _ in 0..TRIES {
            let there = store.subscription(&id).await?;
            let replaces = there.as_ref().map(|there| there.revision);
            let attached = there.and_then(|mut it| it.detach().then_some(it));
            let Some(subscription) = attached else {
                // Sent again later, it mustn't take away what is attached by then.
                return Ok(store.accept_request(&request).await?);
            };
            let change = SubscriptionChange {
                request: Some(&request),
                delete_at: self.hosting.service.deadline(End::Detached),
                ..SubscriptionChange::new(&subscription, replaces)
            };
            if store.write_subscription(&change).await? != Written::Changed {
                return Ok(());
            }
        }
        Err(ApiError::unavailable())
    }

    /// Whether a signed request is to be done: what it is to be remembered by, or `None` for one that
    /// was done before (08 §5.3).
    async fn accept(
        &self,
        call: Call,
        signed: &SignedRequest,
    ) -> Result<Option<AcceptedRequest>, ApiError> {
        let now = (self.hosting.clock)();
        let remembered = self.hosting.store.has_accepted(&signed.replay_key, now);
        let remembered = match remembered.await {
            Ok(true) => Remembered::Before,
            Ok(false) => Remembered::New,
            Err(_) => Remembered::Unknown,
        };
        let remember_until = match Repeat::of(call, signed, remembered) {
            Repeat::Answer | Repeat::AnswerStatus => return Ok(None),
            Repeat::Refuse(503) => return Err(ApiError::unavailable()),
            Repeat::Refuse(status) => {
                let status = StatusCode::from_u16(status).unwrap_or(StatusCode::CONFLICT);
                return Err(ApiError::new(status, "this was asked for before"));
            }
            Repeat::Do { remember_until } => remember_until,
        };
        let may_ask = self
            .limits()
            .carried
            .take(signed.subscription, Instant::now());
        may_ask.map_err(ApiError::too_many)?;
        Ok(Some(AcceptedRequest {
            key: signed.replay_key,
            now,
            remember_until,
        }))
    }

    /// Returns once what was changed is as lasting as it can be: nobody is served who shouldn't be, and
    /// the bucket has it (08 §14.2). So too for a request that comes again, since the first may have
    /// been told that this isn't so.
    pub(super) async fn settle(&self, id: &SubscriptionId) -> Result<(), ApiError> {
        let Some(subscription) = self.hosting.store.subscription(id).await? else {
            return Ok(());
        };
        let service = &self.hosting.service;
        let mut is_settled = service.settle(id, subscription.revision).await;
        if is_settled && let Some(carry) = &subscription.carry {
            // A carry space that was attached before may already hold acknowledged passes.
            is_settled = service.wait_for_passes(&carry.space).await;
        }
        match is_settled {
            true => Ok(()),
            false => Err(ApiError::unavailable()),
        }
    }
}

impl From<AttachRefusal> for ApiError {
    fn from(why: AttachRefusal) -> ApiError {
        let status = StatusCode::from_u16(why.http_status());
        ApiError::new(status.unwrap_or(StatusCode::BAD_REQUEST), why)
    }
}
