//! The hosting API on the public port, which answers in JSON (08 §3, §5 to §9), and the payment
//! provider's webhook.

mod attach;
mod handler;
mod self_funded;
mod status;
mod webhooks;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::any;
use limits::AddressKey;
use minca_hosting::constants::DESCRIPTION_PATH;
use minca_record::signing::SigningKey;

use crate::billing::{Cashier, RateLimits, SubscriptionService};
use crate::http::{ApiError, json, with_route};
use crate::pages::subscriber_routes;
use crate::settings::Settings;
use handler::Handler;

/// The routes of the API and of the subscribers' pages. `host_key` signs the statuses.
pub fn routes(
    service: Arc<SubscriptionService>,
    host_key: SigningKey,
    settings: &Settings,
) -> Router {
    let cashier = Cashier {
        limits: Arc::new(RateLimits::new(Arc::clone(&service), settings)),
        service,
        settings: settings.clone(),
        host: host_key.did(),
    };
    Router::new()
        .route("/host/billing/webhook", any(receive_webhook))
        .route(DESCRIPTION_PATH, any(describe))
        .route("/host", any(handle))
        .route("/host/{*call}", any(handle))
        .with_state(Arc::new(Handler::new(cashier.clone(), host_key)))
        .merge(subscriber_routes(cashier))
}

async fn describe(State(handler): State<Arc<Handler>>, method: Method) -> Response {
    with_route(handler.describe(&method), "description")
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
