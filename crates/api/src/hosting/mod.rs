//! Subscriptions: what devices ask of the host about theirs, on its public port (08 §3, §5 to §9),
//! and what the host does about them by itself.
//!
//! Calls that pay or remind aren't here, and answer as what there is not.

mod attach;
mod handler;
mod limits;
mod local_only;
mod response;
mod restore;
mod service;
mod space;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::any;
use front::AddressKey;
use hosting::names::DESCRIPTION_PATH;
use hosting::policy::Policy;
use minca_record::signing::SigningKey;
use store::HostingStore;

use handler::Handler;
use response::{json, with_route};

pub use local_only::local_only;
pub use restore::{RestoreError, RestoredSubscriptions, restore};
pub use service::{ServiceParts, SpacesChanged, SubscriptionService, SweepReport};

/// The host's public description and rate limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The display name.
    pub name: String,
    /// The advertised price; empty to omit it.
    pub price: String,
    /// The URL of the terms of service; empty to omit it.
    pub terms: String,
    /// All requests, per address and process.
    pub requests_per_minute: u32,
    /// Failed requests and unsigned writes, per address and process.
    pub failures_per_minute: u32,
    /// Requests with a missing or invalid signature, per address and process.
    pub bad_signatures_per_minute: u32,
    /// Attach and detach requests per subscription.
    pub carry_calls_per_hour: u32,
    /// Subscriptions created per address.
    pub new_subscriptions_per_day: u32,
}

/// What the calls are answered from.
pub struct Hosting {
    /// Where the subscriptions are.
    pub store: Arc<dyn HostingStore>,
    /// The host key, which signs statuses.
    pub key: SigningKey,
    /// On what terms there are subscriptions.
    pub policy: Policy,
    /// What follows from a change is done there.
    pub service: Arc<SubscriptionService>,
    /// The time now, in seconds since 1970.
    pub clock: fn() -> u64,
}

impl Hosting {
    /// Starts the service of subscriptions, for calls to be answered beside it. `key` is the host's.
    pub fn start(parts: ServiceParts, key: SigningKey) -> Hosting {
        Hosting {
            store: Arc::clone(&parts.store),
            key,
            policy: parts.policy.clone(),
            clock: parts.clock,
            service: SubscriptionService::start(parts),
        }
    }
}

/// The routes, for the host's public port.
pub fn routes(hosting: Hosting, config: &Settings) -> Router {
    Router::new()
        .route(DESCRIPTION_PATH, any(describe))
        .route("/host", any(answer))
        .route("/host/{*call}", any(answer))
        .with_state(Arc::new(Handler::new(hosting, config)))
}

async fn describe(State(calls): State<Arc<Handler>>, method: Method) -> Response {
    with_route(calls.describe(&method), "description")
}

async fn answer(
    State(calls): State<Arc<Handler>>,
    Extension(from): Extension<AddressKey>,
    request: Request,
) -> Response {
    let response = match calls.answer(from, request).await {
        Ok(status) => json(StatusCode::OK, status),
        Err(refusal) => refusal.into_response(),
    };
    with_route(response, "host")
}
