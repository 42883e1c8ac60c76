//! Subscriptions: what devices ask of the host about theirs, on its public port (08 §3, §5 to §9),
//! and what the host does about them by itself.
//!
//! Calls that pay or remind aren't here, and answer as what there is not.

mod answer;
mod calls;
mod carrying;
mod limits;
mod local_only;
mod own;
mod restoring;
mod upkeep;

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

use crate::config::HostingConfig;
use answer::{json, with_route};
use calls::Calls;

pub use local_only::local_only;
pub use restoring::{RestoredSubscriptions, restore};
pub use upkeep::{SpacesChanged, SweepReport, Upkeep, UpkeepParts};

/// What the calls are answered from.
pub struct Hosting {
    /// Where the subscriptions are.
    pub store: Arc<dyn HostingStore>,
    /// The host key, which signs statuses.
    pub key: SigningKey,
    /// On what terms there are subscriptions.
    pub policy: Policy,
    /// What follows from a change is done there.
    pub upkeep: Arc<Upkeep>,
    /// The time now, in seconds since 1970.
    pub clock: fn() -> u64,
}

impl Hosting {
    /// Starts the upkeep of subscriptions, for calls to be answered beside it. `key` is the host's.
    pub fn start(parts: UpkeepParts, key: SigningKey) -> Hosting {
        Hosting {
            store: Arc::clone(&parts.store),
            key,
            policy: parts.policy.clone(),
            clock: parts.clock,
            upkeep: Upkeep::start(parts),
        }
    }
}

/// The routes, for the host's public port.
pub fn routes(hosting: Hosting, config: &HostingConfig) -> Router {
    Router::new()
        .route(DESCRIPTION_PATH, any(describe))
        .route("/host", any(answer))
        .route("/host/{*call}", any(answer))
        .with_state(Arc::new(Calls::new(hosting, config)))
}

async fn describe(State(calls): State<Arc<Calls>>, method: Method) -> Response {
    with_route(calls.describe(&method), "description")
}

async fn answer(
    State(calls): State<Arc<Calls>>,
    Extension(from): Extension<AddressKey>,
    request: Request,
) -> Response {
    let response = match calls.answer(from, request).await {
        Ok(status) => json(StatusCode::OK, status),
        Err(refusal) => refusal.into_response(),
    };
    with_route(response, "host")
}
