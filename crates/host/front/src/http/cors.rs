//! CORS for the public port (08 §6.3). Any origin is allowed, because requests are authorized by
//! signatures and never by cookies.

use axum::Extension;
use axum::response::{IntoResponse, Response};
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, CACHE_CONTROL,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use instrumentation::RouteLabel;

/// The headers of [`allow_any_origin`], for responses written directly to a socket.
pub(crate) const RAW_HEADERS: &str =
    "Access-Control-Allow-Origin: *\r\nAccess-Control-Expose-Headers: retry-after\r\n";

/// Lets any web page read the response and its `Retry-After`.
pub(crate) fn allow_any_origin(headers: &mut HeaderMap) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(
        ACCESS_CONTROL_EXPOSE_HEADERS,
        HeaderValue::from_static("retry-after"),
    );
}

pub(crate) fn preflight() -> Response {
    let headers = [
        (ACCESS_CONTROL_ALLOW_METHODS, "GET, PUT, POST, DELETE"),
        (ACCESS_CONTROL_ALLOW_HEADERS, "authorization, content-type"),
        (ACCESS_CONTROL_MAX_AGE, "600"),
        (CACHE_CONTROL, "no-store"),
    ];
    (
        StatusCode::NO_CONTENT,
        Extension(RouteLabel("preflight")),
        headers,
    )
        .into_response()
}
