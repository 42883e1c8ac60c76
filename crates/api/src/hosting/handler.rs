//! Answering a call: who may ask how often, whether it is signed, and how a subscription stands.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::{self, Body, Bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use front::AddressKey;
use hosting::call::{Call, NoCall};
use hosting::description::Description;
use hosting::request::{self, NotSigned};
use hosting::room::{Fullness, Room};
use hosting::status::{QuotaNotice, Status};
use hosting::subscription::{State, Subscription, SubscriptionId};
use minca_record::did::Did;
use store::{StoreError, room_of};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::Hosting;
use super::Settings;
use super::limits::Limit;
use super::response::{ApiError, public_json};
use super::space::is_about_a_space;

/// The longest body of a call (08 §17.2).
const MAX_BODY_BYTES: usize = 64 << 10;

/// Signatures checked and made at once, off the threads that serve sockets. The rest waits.
const SIGNATURES_AT_ONCE: usize = 2;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// What answers them.
pub(super) struct Handler {
    pub(super) hosting: Hosting,
    /// As it is served.
    description: String,
    signatures: Semaphore,
    limits: Mutex<Limits>,
}

/// How often anybody may ask.
pub(super) struct Limits {
    /// All calls, by address.
    asked: Limit<AddressKey>,
    /// Attaches and detaches, by subscription.
    pub(super) carried: Limit<Did>,
    /// Subscriptions made, by address.
    pub(super) made: Limit<AddressKey>,
    /// Failed calls and unsigned writes, by address,
    failed: Limit<AddressKey>,
    /// and calls with a missing or invalid signature.
    badly_signed: Limit<AddressKey>,
}

impl Handler {
    pub(super) fn new(hosting: Hosting, config: &Settings) -> Handler {
        let now = Instant::now();
        let limits = Limits {
            asked: Limit::new(config.requests_per_minute, MINUTE, now),
            carried: Limit::new(config.carry_calls_per_hour, HOUR, now),
            made: Limit::new(config.new_subscriptions_per_day, DAY, now),
            failed: Limit::new(config.failures_per_minute, MINUTE, now),
            badly_signed: Limit::new(config.bad_signatures_per_minute, MINUTE, now),
        };
        let some = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let description = Description {
            did: hosting.key.did(),
            name: config.name.clone(),
            is_free: hosting.policy.is_free,
            price: some(&config.price),
            terms: some(&config.terms),
        };
        Handler {
            description: description.to_json(),
            hosting,
            signatures: Semaphore::new(SIGNATURES_AT_ONCE),
            limits: Mutex::new(limits),
        }
    }

    /// How the host describes itself.
    pub(super) fn describe(&self, method: &Method) -> Response {
        if !matches!(*method, Method::GET | Method::HEAD) {
            return ApiError::from(NoCall::Method).into_response();
        }
        public_json(self.description.clone())
    }

    /// Answers a call with a signed status.
    ///
    /// An address that fails too often gets 429, except for valid status reads: every device polls, and
    /// many share an address.
    pub(super) async fn answer(
        self: &Arc<Self>,
        from: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        let asked = self.limits().asked.take(from, Instant::now());
        asked.map_err(ApiError::too_many)?;
        let is_read = request.method() == Method::GET;
        let allowed = self.limits().may_ask(&from);
        let blocked = match allowed {
            Err(refusal) if !is_read => return Err(refusal),
            allowed => allowed.err(),
        };
        let is_unsigned = is_about_a_space(&request);
        let answer = match is_unsigned {
            true => self.answer_about_space(from, request).await,
            false => self.signed_answer(from, request).await,
        };
        // Signature failures have their own limit.
        let is_failure =
            |it: &ApiError| it.status.is_client_error() && it.status != StatusCode::UNAUTHORIZED;
        if (is_unsigned && !is_read) || answer.as_ref().is_err_and(is_failure) {
            self.limits().failed.count(from, Instant::now());
        }
        answer.map_err(|refusal| blocked.unwrap_or(refusal))
    }

    async fn signed_answer(
        self: &Arc<Self>,
        from: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        let (parts, body) = request.into_parts();
        let (subscription, call) = Call::read(parts.method.as_str(), parts.uri.path())?;
        if matches!(call, Call::Pay | Call::Remind) {
            return Err(no_money());
        }
        let body = read_body(body, MAX_BODY_BYTES).await?;
        let authorization = parts.headers.get(header::AUTHORIZATION);
        let authorization = authorization.and_then(|value| value.to_str().ok());
        let authorization = authorization.map(str::to_owned);
        let target = parts.uri.path_and_query().map(ToString::to_string);
        let now = (self.hosting.clock)();
        let signed = body.clone();
        let checked = self.off_the_sockets(move |_| {
            let request = request::Request {
                method: parts.method.as_str(),
                target: target.as_deref().unwrap_or_default(),
                body: &signed,
            };
            request.check(authorization.as_deref(), &subscription, now)
        });
        let signed = checked.await?.map_err(|why| self.not_signed(from, why))?;
        let id = SubscriptionId::Account(subscription);
        match call {
            Call::Attach => self.attach(&signed, &body, from).await?,
            Call::Detach => self.detach(&signed).await?,
            Call::Status | Call::Pay | Call::Remind => return self.status(id).await,
        }
        self.settle(&id).await?;
        self.status(id).await
    }

    /// How a subscription stands, signed.
    pub(super) async fn status(self: &Arc<Self>, id: SubscriptionId) -> Result<String, ApiError> {
        let found = self.hosting.store.subscription(&id).await?;
        let room = match &found {
            Some(subscription) => self.room(subscription).await?,
            None => None,
        };
        let Hosting {
            store,
            policy,
            key,
            service,
            clock,
        } = &self.hosting;
        let mut status = Status::of(
            id,
            found.as_ref(),
            room.as_ref(),
            policy,
            key.did(),
            clock(),
        );
        if let Some(carry) = found.as_ref().and_then(|it| it.carry.as_ref()) {
            let is_full = status.fullness() > Fullness::HasRoom;
            let since = store.track_full(&carry.space, is_full, status.at).await?;
            status.full = since.map(|since| QuotaNotice {
                since,
                until: since.saturating_add(policy.grace_seconds),
            });
        }
        // On reading this from a paid host, a client closes its carry space for good (06 §4).
        let is_dropped = !policy.is_free
            && !status.is_carrying
            && matches!(status.state, State::None | State::Lapsed);
        let revision = found.map(|it| it.revision);
        match id {
            SubscriptionId::Account(_)
                if is_dropped && !service.is_current(&id, revision).await? =>
            {
                let why =
                    "the host cannot confirm this subscription against its backup: try again later";
                return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why));
            }
            SubscriptionId::Space(space) if status.is_carrying => {
                let held = store.held_as(&[space]).await?.pop().flatten();
                status.read_key = held.and_then(|held| held.read_key);
            }
            _ => {}
        }
        self.off_the_sockets(move |hosting| status.sign(&hosting.key).to_json())
            .await
    }

    /// What the spaces of an account's subscription take; `None` where it has no carry space.
    async fn room(&self, subscription: &Subscription) -> Result<Option<Room>, ApiError> {
        let Some(carry) = &subscription.carry else {
            return Ok(None);
        };
        let (store, policy) = (&*self.hosting.store, &self.hosting.policy);
        let (_, room) = room_of(store, policy, &carry.space).await?;
        Ok(Some(room))
    }

    pub(super) fn limits(&self) -> MutexGuard<'_, Limits> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn not_signed(&self, from: AddressKey, why: NotSigned) -> ApiError {
        // A wrong clock is an honest mistake, and is detected before any verification.
        if why != NotSigned::Stale {
            self.limits().badly_signed.count(from, Instant::now());
        }
        ApiError::new(StatusCode::UNAUTHORIZED, why)
    }

    /// Does what takes a processor for a while, a few at once.
    pub(super) async fn off_the_sockets<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Hosting) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let _turn = self.signatures.acquire().await;
        let calls = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || work(&calls.hosting)).await;
        done.map_err(|_| ApiError::unavailable())
    }
}

impl Limits {
    /// Whether an address that failed too often has to wait.
    fn may_ask(&self, from: &AddressKey) -> Result<(), ApiError> {
        let now = Instant::now();
        let wait = self.failed.wait(from, now);
        match wait.or_else(|| self.badly_signed.wait(from, now)) {
            Some(wait) => Err(ApiError::too_many(wait)),
            None => Ok(()),
        }
    }
}

impl From<NoCall> for ApiError {
    fn from(why: NoCall) -> ApiError {
        let status = StatusCode::from_u16(why.http_status());
        ApiError::new(status.unwrap_or(StatusCode::NOT_FOUND), why)
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> ApiError {
        // The worker says once that the database fails, and why.
        tracing::debug!(%error, "a call about a subscription could not be answered");
        ApiError::unavailable()
    }
}

/// Money is yet to come (08 §18 to §20).
pub(super) fn no_money() -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        "this host takes no payments and reminds nobody",
    )
}

/// The whole of a body: what is signed is all of it.
pub(super) async fn read_body(whole: Body, most: usize) -> Result<Bytes, ApiError> {
    body::to_bytes(whole, most).await.map_err(|_| {
        let why = format!("expected a body of at most {most} bytes");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, why)
    })
}
