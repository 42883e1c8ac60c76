//! Rejects remote requests to a host that offers free hosting to any account.
//!
//! A host that offers free hosting to any account listens only on the loopback interface. A reverse
//! proxy, a tunnel or DNS rebinding can still bring in remote requests, and this middleware rejects
//! those that it can recognise. It does not check the `Origin` header, because a legitimate app is
//! a web page from a public origin that runs in a local browser.

use std::net::IpAddr;
use std::sync::{Arc, Once};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, StatusCode, Version};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;

use super::response::{ApiError, with_route};

/// Headers that proxies and tunnels add, besides those with `forwarded` in their name.
const PROXY_HEADERS: [&str; 8] = [
    "via",
    "x-real-ip",
    "x-client-ip",
    "true-client-ip",
    "cf-connecting-ip",
    "fly-client-ip",
    "cdn-loop",
    "x-envoy-external-address",
];

/// Makes `routes` answer 403 to requests that did not come directly from this machine.
pub fn local_only(routes: Router) -> Router {
    routes.route_layer(from_fn_with_state(Arc::new(Once::new()), reject_remote))
}

async fn reject_remote(State(warning): State<Arc<Once>>, request: Request, next: Next) -> Response {
    let Some(evidence) = detect_remote_request(&request) else {
        return next.run(request).await;
    };
    let message = format!(
        "free hosting is limited to apps on the host's own machine, and the request {evidence}. Use \
         the address that `holdfast serve` printed. To serve other machines, set \
         `hosting.enabled = true` and either `hosting.free = true` with `hosting.accounts`, or \
         `hosting.free = false`"
    );
    warning.call_once(|| tracing::warn!("rejected a hosting request (logged once): {message}"));
    // Reject the request with an HTTP error, and not with a signed status that reports no
    // subscription. Such a status would make the client stop using this host (06 §4).
    let error = ApiError::new(StatusCode::FORBIDDEN, message);
    with_route(error.into_response(), "host")
}

/// Returns the evidence that the request came from another machine, if there is any.
pub(crate) fn detect_remote_request(request: &Request) -> Option<&'static str> {
    let headers = request.headers();
    let is_upgrade = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"upgrade");
    if headers.keys().any(is_proxy_header) {
        Some("has a header added by a proxy, such as Forwarded, X-Forwarded-For or Via")
    } else if request.version() < Version::HTTP_11 {
        // With a minimal `proxy_pass` configuration, nginx rewrites `Host` and adds no header. The
        // only sign of the proxy is then that it forwards requests with HTTP/1.0.
        Some("uses HTTP/1.0, as reverse proxies do")
    } else if headers.get(CONNECTION).is_some_and(is_upgrade) {
        // The usual nginx configuration for WebSockets sets `Connection: upgrade` on every request
        // that it forwards.
        Some("has `Connection: upgrade`, which WebSocket proxies add")
    } else if headers
        .get(CONNECTION)
        .is_some_and(|value| value == "close")
        && headers
            .keys()
            .find(|name| [CONNECTION, HOST].contains(name))
            == Some(&CONNECTION)
    {
        // With the common `map $http_upgrade` configuration, nginx sends `Connection: close` before
        // `Host`. Direct clients such as scripts send `Host` first.
        Some("has `Connection: close` ahead of its Host header, as nginx sends it")
    } else if !headers.contains_key(HOST) || !headers.get_all(HOST).iter().all(is_loopback) {
        Some("does not name localhost or a loopback address in its Host header")
    } else {
        None
    }
}

fn is_proxy_header(name: &HeaderName) -> bool {
    name.as_str().contains("forwarded") || PROXY_HEADERS.contains(&name.as_str())
}

fn is_loopback(host: &HeaderValue) -> bool {
    let Ok(authority) = Authority::try_from(host.as_bytes()) else {
        return false;
    };
    match authority.host().trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => authority.host().eq_ignore_ascii_case("localhost"),
    }
}
