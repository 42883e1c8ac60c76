//! The hosting API on the public port (08 §3, §5 to §9), and the jobs that maintain subscriptions.
//!
//! Both the request `handler` and the leader's `jobs` build on the [`SubscriptionService`].

mod handler;
mod jobs;
mod local_only;
mod metrics;
mod reminders;
mod response;
mod service;
mod wallet;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{any, get};
use limits::AddressKey;
use minca_hosting::constants::DESCRIPTION_PATH;
use minca_record::signing::SigningKey;

use handler::{Handler, PAY_PATH, RETURN_PATH, SUBSCRIPTION_PATH};
use response::{ApiError, json, with_route};

pub use self::jobs::{LeaderJobs, Sweep, SweepReport};
pub(crate) use local_only::detect_remote_request;
pub use local_only::local_only;
pub use metrics::BillingMetrics;
pub use reminders::{Mailer, Reminders};
pub use service::{
    BillingClock, CANNOT_CANCEL, Ledgers, Notices, Payments, Period, ReconcileReport,
    RecordBackups, Reviewer, Standings, SubscriptionService,
};
pub use wallet::{ALERT_AMOUNT, ChainScan, ScanProgress, ScanStatus, Transfers, WalletError};

/// The host's public description and rate limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The display name.
    pub name: String,
    /// The host's public origin without a trailing slash, for links; empty if it is not configured.
    pub url: String,
    /// The price text that the host advertises. If this is empty, the host advertises its
    /// configured price per GB instead, if it has one.
    pub price: String,
    /// The URL of the terms of service; empty to omit it.
    pub terms: String,
    /// The email address at which users reach the operator; empty to omit it.
    pub contact: String,
    /// The URL of the privacy policy; empty to omit it.
    pub privacy: String,
    /// The limit on all requests, per address and process.
    pub requests_per_minute: u32,
    /// The limit on failed requests and unsigned writes, per address and process.
    pub failures_per_minute: u32,
    /// The limit on requests with a missing or invalid signature, per address and process.
    pub bad_signatures_per_minute: u32,
    /// The limit on attach and detach requests per subscription, across all processes.
    pub carry_calls_per_hour: u32,
    /// The limit on new subscriptions per address, across all processes.
    pub new_subscriptions_per_day: u32,
}

/// Returns the last ten characters of an account's DID, which a user gives to the operator to ask
/// for approval. A shorter code could be forged by creating accounts until one matches.
pub fn approval_code(did: &str) -> &str {
    did.get(did.len().saturating_sub(10)..).unwrap_or_default()
}

/// The routes for the public port. `host_key` signs the statuses.
pub fn routes(
    service: Arc<SubscriptionService>,
    host_key: SigningKey,
    settings: &Settings,
) -> Router {
    let handler = Arc::new(Handler::new(service, host_key, settings));
    Router::new()
        .route(
            reminders::CONFIRM_PATH,
            get(reminder_page).post(reminder_page),
        )
        .route(reminders::STOP_PATH, get(reminder_page).post(reminder_page))
        .route(PAY_PATH, get(payment_page).post(payment_page))
        .route(
            &format!("{PAY_PATH}/"),
            get(payment_page).post(payment_page),
        )
        .route(
            SUBSCRIPTION_PATH,
            get(subscription_page).post(subscription_page),
        )
        .route("/host/billing/webhook", any(receive_webhook))
        .route_layer(from_fn_with_state(Arc::clone(&handler), require_verified))
        .route(RETURN_PATH, get(return_page))
        .route(DESCRIPTION_PATH, any(describe))
        .route("/host", any(handle))
        .route("/host/{*call}", any(handle))
        .with_state(handler)
}

async fn require_verified(
    State(handler): State<Arc<Handler>>,
    request: Request,
    next: Next,
) -> Response {
    match handler.ensure_verified() {
        Ok(()) => next.run(request).await,
        Err(error) => respond(Err(error)),
    }
}

async fn describe(State(handler): State<Arc<Handler>>, method: Method) -> Response {
    with_route(handler.describe(&method), "description")
}

async fn reminder_page(
    State(handler): State<Arc<Handler>>,
    Extension(client): Extension<AddressKey>,
    method: Method,
    uri: axum::http::Uri,
) -> Response {
    with_route(handler.reminder_page(client, &method, &uri).await, "host")
}

async fn payment_page(
    State(handler): State<Arc<Handler>>,
    Extension(client): Extension<AddressKey>,
    request: Request,
) -> Response {
    with_route(
        Box::pin(handler.payment_page(client, request)).await,
        "host",
    )
}

async fn subscription_page(
    State(handler): State<Arc<Handler>>,
    Extension(client): Extension<AddressKey>,
    request: Request,
) -> Response {
    let page = Box::pin(handler.subscription_page(client, request));
    with_route(page.await, "host")
}

async fn return_page(
    State(handler): State<Arc<Handler>>,
    Extension(client): Extension<AddressKey>,
    uri: axum::http::Uri,
) -> Response {
    with_route(handler.return_page(client, &uri).await, "page")
}

async fn handle(
    State(handler): State<Arc<Handler>>,
    Extension(client): Extension<AddressKey>,
    request: Request,
) -> Response {
    let is_signed = request
        .headers()
        .contains_key(axum::http::header::AUTHORIZATION);
    let mut response = respond(handler.handle(client, request).await);
    if is_signed && response.status().is_success() {
        let evidence = instrumentation::Evidence(instrumentation::Symptom::Clock, false);
        response.extensions_mut().insert(evidence);
    }
    response
}

async fn receive_webhook(
    State(handler): State<Arc<Handler>>,
    Extension(client): Extension<AddressKey>,
    request: Request,
) -> Response {
    respond(handler.receive_webhook(client, request).await)
}

fn respond(result: Result<String, ApiError>) -> Response {
    let response = match result {
        Ok(body) => json(StatusCode::OK, body),
        Err(error) => error.into_response(),
    };
    with_route(response, "host")
}
