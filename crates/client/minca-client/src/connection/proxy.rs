//! Selects the proxy for a host from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`. HTTP
//! calls and WebSockets both use this module, so they take the same route.

use std::io;
use std::net::IpAddr;

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio_tungstenite::tungstenite::http::Uri;

/// Returns the proxy for an `http` or `https` URL, or `None` for a direct connection.
///
/// # Errors
/// The proxy is a SOCKS proxy. A direct connection instead would reveal the device's address.
pub(crate) fn for_url(url: &Uri) -> io::Result<Option<Intercept>> {
    // A proxy would connect to its own machine.
    if url.host().is_some_and(is_loopback) {
        return Ok(None);
    }
    match Matcher::from_env().intercept(url) {
        Some(proxy) if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) => {
            let message = "SOCKS proxies are not supported: set HTTPS_PROXY to an HTTP proxy, or \
                           add the host to NO_PROXY";
            Err(io::Error::new(io::ErrorKind::Unsupported, message))
        }
        proxy => Ok(proxy),
    }
}

fn is_loopback(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => {
            let last_label = host.trim_end_matches('.').rsplit('.').next();
            last_label.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
        }
    }
}
