//! Request handling: rate limiting, authentication and dispatch.

mod attach;
mod checkout_return;
mod limits;
mod payee;
mod payment_estimates;
mod payment_link;
mod payment_page;
mod payments;
mod self_funded;
mod statement;
mod status;
mod subscription_page;
mod subscription_view;
mod webhooks;

use std::sync::{Arc, Once};

use ::limits::AddressKey;
use axum::body::{self, Body, Bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::Response;
use minca_hosting::call::{Call, RouteError};
use minca_hosting::description::{Description, FundOffer};
use minca_hosting::policy::Pricing;
use minca_hosting::request::{self, RequestAuthError};
use minca_hosting::subscription::SubscriptionId;
use minca_record::signing::SigningKey;
use tokio::sync::Semaphore;

use super::Settings;
use super::SubscriptionService;
use super::reminders;
use super::response::{ApiError, public_json};
use limits::RateLimits;
use self_funded::is_space_request;

pub(super) use checkout_return::RETURN_PATH;
pub(super) use payment_link::{VIEWER_TOKEN_DAYS, mail_query, page_token};
pub(super) use payment_page::PAY_PATH;
pub(super) use subscription_page::SUBSCRIPTION_PATH;

/// The request body limit (08 §17.2).
const MAX_BODY_BYTES: usize = 64 << 10;

/// Bounds the blocking threads used for signing and verification.
const MAX_CONCURRENT_SIGNATURES: usize = 2;

/// The error for a request whose signature is valid only for the percent-encoded form of its path.
const DECODED_PATH: &str = "invalid signature: a proxy decoded the request's path, which is signed. The \
                            host's operator must configure the proxy to forward paths unchanged. In \
                            nginx, remove the slash after the port in `proxy_pass`. In Apache, add \
                            `nocanon` to `ProxyPass`";

/// The state behind the hosting routes.
pub(super) struct Handler {
    service: Arc<SubscriptionService>,
    limits: RateLimits,
    settings: Settings,
    key: SigningKey,
    signatures: Semaphore,
    decoded_path_warning: Once,
}

impl Handler {
    pub(super) fn new(
        service: Arc<SubscriptionService>,
        key: SigningKey,
        settings: &Settings,
    ) -> Handler {
        Handler {
            limits: RateLimits::new(Arc::clone(&service), settings),
            service,
            settings: settings.clone(),
            key,
            signatures: Semaphore::new(MAX_CONCURRENT_SIGNATURES),
            decoded_path_warning: Once::new(),
        }
    }

    /// Serves the host description.
    pub(super) fn describe(&self, method: &Method) -> Response {
        if !matches!(*method, Method::GET | Method::HEAD) {
            return ApiError::from(RouteError::MethodNotAllowed).into_response();
        }

        let service = &self.service;
        let settings = &self.settings;
        let offer = service.offer();
        let non_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let advertise = |pricing: Pricing| format!("${} per GB per month", pricing.per_gb);
        let provider = service.provider();
        let description = Description {
            did: self.key.did(),
            name: settings.name.clone(),
            is_free: offer.is_free,
            price: non_empty(&settings.price).or(offer.pricing.map(advertise)),
            terms: non_empty(&settings.terms),
            sends_reminders: service.mailer.is_some(),
            fund: offer.pricing.map(|pricing| FundOffer {
                pricing,
                methods: service.payment_methods(),
                is_recurring: provider.is_some(),
                manage_url: provider.and_then(|provider| provider.manage_url().map(str::to_owned)),
            }),
            limits: offer.free_tier,
        };
        public_json(description.to_json())
    }

    /// Fails with 503 while the process is unverified, which means that its database may be older
    /// than the bucket. An old database may lack a subscription or a payment, so the process must
    /// neither change a subscription nor report that its service has ended.
    pub(super) fn ensure_verified(&self) -> Result<(), ApiError> {
        if self.service.store.detector().is_unverified() {
            return Err(ApiError::unavailable());
        }
        Ok(())
    }

    /// Serves the confirmation page or the unsubscribe page that a link in a reminder email opens.
    pub(super) async fn reminder_page(
        &self,
        client: AddressKey,
        method: &Method,
        uri: &Uri,
    ) -> Response {
        match self.limits.charge_request(client) {
            Ok(()) => reminders::serve_page(&self.service, &self.settings.name, method, uri).await,
            Err(error) => error.into_response(),
        }
    }

    /// Handles a request and returns the JSON of its response.
    ///
    /// A client address with too many failed requests gets 429. Valid status requests are exempt,
    /// because every device polls its status and many devices may share one address.
    pub(super) async fn handle(
        self: &Arc<Self>,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        self.limits.charge_request(client)?;
        let is_read = request.method() == Method::GET;
        if !is_read {
            self.ensure_verified()?;
        }

        let allowed = self.limits.check_failures(&client);
        let blocked = match allowed {
            Err(error) if !is_read => return Err(error),
            allowed => allowed.err(),
        };

        let is_unsigned = is_space_request(&request);
        let result = if is_unsigned {
            self.handle_space(client, request).await
        } else {
            self.handle_account(client, request).await
        };

        // HTTP 401 means that the request's signature was not accepted. It does not count against
        // the limit on failed requests, because bad signatures have their own limit.
        let is_failure = |error: &ApiError| {
            error.status.is_client_error() && error.status != StatusCode::UNAUTHORIZED
        };
        if (is_unsigned && !is_read) || result.as_ref().is_err_and(is_failure) {
            self.limits.record_failure(client);
        }
        result.map_err(|error| blocked.unwrap_or(error))
    }

    async fn handle_account(
        self: &Arc<Self>,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        let (parts, body) = request.into_parts();
        let (subscription, call) = Call::parse(parts.method.as_str(), parts.uri.path())?;
        let body = read_body(body, MAX_BODY_BYTES).await?;

        let authorization = parts.headers.get(header::AUTHORIZATION);
        let authorization = authorization.and_then(|value| value.to_str().ok());
        let authorization = authorization.map(str::to_owned);
        let target = parts.uri.path_and_query().map(ToString::to_string);

        let now = (self.service.clock)();
        let signed_body = body.clone();
        let verified = self.run_blocking(move |handler| {
            let request = request::Request {
                method: parts.method.as_str(),
                target: target.as_deref().unwrap_or_default(),
                body: &signed_body,
            };
            let authorization = authorization.as_deref();
            match request.verify(authorization, &subscription, now) {
                Err(RequestAuthError::BadSignature)
                    if request.was_decoded_in_transit(authorization, &subscription, now) =>
                {
                    Err(handler.decoded_path())
                }
                result => result.map_err(|error| handler.unauthorized(client, error)),
            }
        });
        let signed = verified.await??;

        let id = SubscriptionId::Account(subscription);
        self.service.reviewer().record_activity(&id).await?;

        match call {
            Call::Attach => self.attach(&signed, &body, client).await?,
            Call::Detach => self.detach(&signed).await?,
            Call::Pay => return self.pay(id, &body, client).await,
            Call::Remind => return self.remind(id, client, &body).await,
            Call::Status => return self.status(id).await,
        }

        // Review the subscription before building its status. The review sets the deletion dates
        // that result from this request, so the response states the same dates as later statuses.
        self.service.reviewer().review_now(&id).await?;
        self.propagate(&id).await?;
        self.status(id).await
    }

    async fn remind(
        &self,
        id: SubscriptionId,
        client: AddressKey,
        body: &[u8],
    ) -> Result<String, ApiError> {
        Box::pin(reminders::request(&self.service, id, client, body)).await?;
        Ok("{}".to_owned())
    }

    async fn back_up(&self, id: &SubscriptionId) -> Result<(), ApiError> {
        self.service.backups().back_up(id).await.map_err(|error| {
            // Log the failure here. The leader retries the backup and logs its own failures, but
            // its retry succeeds silently if this process is the only one that cannot reach the
            // bucket.
            tracing::warn!(%error, "could not back up a subscription; check the bucket");
            ApiError::unavailable()
        })
    }

    /// Waits until the shard owners have applied the subscription's current state, and until that
    /// state is backed up (08 §14.2). A repeated request must call this too, because the original
    /// request may have committed its change and then timed out during this wait.
    async fn propagate(&self, id: &SubscriptionId) -> Result<(), ApiError> {
        let Some(subscription) = self.service.store.subscription(id).await? else {
            return Ok(());
        };
        let (applied, backed_up) = tokio::join!(self.service.wait_applied(id), self.back_up(id));
        backed_up?;
        applied?;
        if let Some(carry) = &subscription.carry {
            // If this carry space was attached before, the host may already have stored and
            // acknowledged passes in that space. Wait until those passes are applied too.
            self.service.wait_for_passes(&carry.space).await?;
        }
        Ok(())
    }

    fn unauthorized(&self, client: AddressKey, error: RequestAuthError) -> ApiError {
        // A request whose timestamp is out of range does not count as a bad signature. A wrong
        // clock is an honest mistake, and the host detects it before the costly signature check.
        let mut refusal = ApiError::new(StatusCode::UNAUTHORIZED, error);
        if error == RequestAuthError::Stale {
            refusal.symptom = Some(instrumentation::Symptom::Clock);
        } else {
            self.limits.record_bad_signature(client);
        }
        refusal
    }

    /// Rejects a request whose path a proxy decoded. The request does not count as a bad signature,
    /// because a 429 would soon replace the explanation.
    fn decoded_path(&self) -> ApiError {
        self.decoded_path_warning.call_once(|| {
            tracing::warn!("rejected a hosting request (logged once): {DECODED_PATH}");
        });
        ApiError::new(StatusCode::UNAUTHORIZED, DECODED_PATH)
    }

    /// Runs CPU-bound work on a blocking thread, with bounded concurrency.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Handler) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let _permit = self.signatures.acquire().await;
        let handler = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || work(&handler)).await;
        result.map_err(|_| ApiError::unavailable())
    }
}

/// Buffers a body of at most `max_bytes`.
async fn read_body(stream: Body, max_bytes: usize) -> Result<Bytes, ApiError> {
    body::to_bytes(stream, max_bytes).await.map_err(|_| {
        let message = format!("expected a body of at most {max_bytes} bytes");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    })
}
