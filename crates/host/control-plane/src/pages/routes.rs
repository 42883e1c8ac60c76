//! The routes of the pages that concern one subscription.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
use limits::AddressKey;

use super::{Pages, reminders};
use crate::billing::Cashier;
use crate::http::with_route;
use crate::links::{CONFIRM_PATH, PAY_PATH, RETURN_PATH, STOP_PATH, SUBSCRIPTION_PATH};

/// The routes of the payment page, the return from a checkout, the subscription's page and the
/// pages behind the links in reminders.
pub(crate) fn subscriber_routes(cashier: Cashier) -> Router {
    let pages = Arc::new(Pages {
        service: Arc::clone(&cashier.service),
        limits: Arc::clone(&cashier.limits),
        settings: cashier.settings.clone(),
        cashier,
    });
    Router::new()
        .route(CONFIRM_PATH, get(reminder).post(reminder))
        .route(STOP_PATH, get(reminder).post(reminder))
        .route(PAY_PATH, get(payment).post(payment))
        .route(&format!("{PAY_PATH}/"), get(payment).post(payment))
        .route(SUBSCRIPTION_PATH, get(subscription).post(subscription))
        .route_layer(from_fn_with_state(Arc::clone(&pages), require_verified))
        .route(RETURN_PATH, get(checkout_return))
        .with_state(pages)
}

type Shared = State<Arc<Pages>>;
type Client = Extension<AddressKey>;

async fn require_verified(State(pages): Shared, request: Request, next: Next) -> Response {
    match pages.service.ensure_verified().await {
        Ok(()) => next.run(request).await,
        Err(error) => with_route(error.into_response(), "host"),
    }
}

async fn reminder(
    State(pages): Shared,
    Extension(client): Client,
    method: Method,
    uri: Uri,
) -> Response {
    let page = match pages.limits.charge_request(client) {
        Ok(()) => reminders::serve_page(&pages.service, &pages.settings.name, &method, &uri).await,
        Err(error) => error.into_response(),
    };
    with_route(page, "host")
}

async fn payment(State(pages): Shared, Extension(client): Client, request: Request) -> Response {
    let page = Box::pin(pages.payment_page(client, request)).await;
    pages.or_notice(page, "You cannot pay here")
}

async fn subscription(
    State(pages): Shared,
    Extension(client): Client,
    request: Request,
) -> Response {
    let page = Box::pin(pages.subscription_page(client, request)).await;
    pages.or_notice(page, "This page is not available")
}

async fn checkout_return(State(pages): Shared, Extension(client): Client, uri: Uri) -> Response {
    with_route(pages.return_page(client, &uri).await, "page")
}
