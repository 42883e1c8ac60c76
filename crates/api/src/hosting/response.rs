//! Responses of the hosting API (08 §6.3). The front-end adds the CORS headers.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use front::RouteLabel;

/// A call that isn't answered as it asks. What is said is for people, and names nothing kept.
#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) status: StatusCode,
    pub(super) why: String,
    /// For how long it is no use to ask again.
    pub(super) wait: Option<Duration>,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, why: impl ToString) -> ApiError {
        ApiError {
            status,
            why: why.to_string(),
            wait: None,
        }
    }

    pub(super) fn too_many(wait: Duration) -> ApiError {
        ApiError {
            wait: Some(wait),
            ..ApiError::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too many requests: try again later",
            )
        }
    }

    /// The database or the bucket doesn't do what it should.
    pub(super) fn unavailable() -> ApiError {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the host can't do this now: try again in a while",
        )
    }

    pub(super) fn into_response(self) -> Response {
        let body = serde_json::json!({ "error": self.why }).to_string();
        let mut response = json(self.status, body);
        if let Some(wait) = self.wait {
            // Rounded up: no earlier than it is of use.
            let seconds = HeaderValue::from(wait.as_secs() + u64::from(wait.subsec_nanos() > 0));
            response.headers_mut().insert(RETRY_AFTER, seconds);
        }
        response
    }
}

/// An answer that nobody may keep.
pub(super) fn json(status: StatusCode, body: String) -> Response {
    with(status, body, "no-store")
}

/// An answer that anybody may keep for a while.
pub(super) fn public_json(body: String) -> Response {
    with(StatusCode::OK, body, "public, max-age=300")
}

fn with(status: StatusCode, body: String, cache: &'static str) -> Response {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(cache));
    response
}

/// Sets the response's `route` label in the HTTP metrics.
pub(super) fn with_route(mut response: Response, route: &'static str) -> Response {
    response.extensions_mut().insert(RouteLabel(route));
    response
}
