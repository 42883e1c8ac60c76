//! Responses of the hosting API (08 §6.3). The front-end adds the CORS headers.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use billing::self_funded::SubmitPassError;
use instrumentation::{Evidence, RouteLabel, Symptom};
use minca_hosting::attach::AttachError;
use minca_hosting::call::RouteError;
use minca_hosting::payment::PayError;
use store::{ControlError, StoreError};

/// An error response. The message is human-readable and reveals no stored data.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    /// The `Retry-After` delay.
    retry_after: Option<Duration>,
    /// A fault of the host's set-up, such as its clock, that could be the cause. The front-end
    /// counts it.
    pub(crate) symptom: Option<Symptom>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl ToString) -> ApiError {
        ApiError {
            status,
            message: message.to_string(),
            retry_after: None,
            symptom: None,
        }
    }

    pub(crate) fn too_many_requests(retry_after: Duration) -> ApiError {
        ApiError {
            retry_after: Some(retry_after),
            ..ApiError::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too many requests: try again later",
            )
        }
    }

    /// Returns the 503 for a request that failed because the database, the bucket or another
    /// process is unavailable.
    pub(crate) fn unavailable() -> ApiError {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the host is temporarily unavailable: try again later",
        )
    }

    pub(crate) fn into_response(self) -> Response {
        let body = serde_json::json!({ "error": self.message }).to_string();
        let mut response = json(self.status, body);
        if let Some(retry_after) = self.retry_after {
            // Rounded up, so that the retry is not early.
            let seconds = HeaderValue::from(
                retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0),
            );
            response.headers_mut().insert(RETRY_AFTER, seconds);
        }
        if let Some(symptom) = self.symptom {
            response.extensions_mut().insert(Evidence(symptom, true));
        }
        response
    }
}

/// Fails with 429 if a rate limit has returned a time to `wait`.
pub(crate) fn reject_if_throttled(wait: Option<Duration>) -> Result<(), ApiError> {
    wait.map(ApiError::too_many_requests).map_or(Ok(()), Err)
}

/// Converts the protocol's errors, each of which knows its HTTP status.
macro_rules! from_protocol_errors {
    ($($kind:ty),*) => {$(
        impl From<$kind> for ApiError {
            fn from(error: $kind) -> ApiError {
                let status = StatusCode::from_u16(error.http_status());
                ApiError::new(status.unwrap_or(StatusCode::BAD_REQUEST), error)
            }
        }
    )*};
}

from_protocol_errors!(RouteError, AttachError, SubmitPassError, PayError);

impl From<ControlError> for ApiError {
    fn from(error: ControlError) -> ApiError {
        // Log only at debug level. Clients could otherwise flood the log with failing requests, and
        // the background jobs already report an outage.
        tracing::debug!(%error, "a hosting request failed");
        ApiError::unavailable()
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> ApiError {
        ControlError::Store(error).into()
    }
}

/// A response that must not be cached.
pub(crate) fn json(status: StatusCode, body: String) -> Response {
    json_response(status, body, "no-store")
}

/// A response that may be cached for five minutes.
pub(crate) fn public_json(body: String) -> Response {
    json_response(StatusCode::OK, body, "public, max-age=300")
}

fn json_response(status: StatusCode, body: String, cache_control: &'static str) -> Response {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(cache_control));
    response
}

/// Sets the response's `route` label in the HTTP metrics.
pub(crate) fn with_route(mut response: Response, route: &'static str) -> Response {
    response.extensions_mut().insert(RouteLabel(route));
    response
}
