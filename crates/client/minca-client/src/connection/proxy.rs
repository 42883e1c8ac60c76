//! Selects the proxy for a host from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`. HTTP
//! calls and WebSockets both use this module, so they take the same route.

use std::net::IpAddr;
use std::{env, io};

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio_tungstenite::tungstenite::http::Uri;

/// Returns the proxy for an `http` or `https` URL, or `None` for a direct connection.
///
/// # Errors
/// The variable that applies is not the URL of an HTTP proxy. A direct connection would reveal the device's address.
pub(crate) fn for_url(url: &Uri) -> io::Result<Option<Intercept>> {
    // A proxy would connect to its own machine.
    if url.host().is_some_and(is_loopback) {
        return Ok(None);
    }
    let specific = match url.scheme_str() {
        Some("https") => "HTTPS_PROXY",
        _ => "HTTP_PROXY",
    };
    let Some((name, value)) = variable(specific).or_else(|| variable("ALL_PROXY")) else {
        return Ok(None);
    };
    let exempt = variable("NO_PROXY")
        .map(|(_, hosts)| hosts)
        .unwrap_or_default();
    let select = |proxy: &str| {
        Matcher::builder()
            .all(proxy)
            .no(&exempt)
            .build()
            .intercept(url)
    };
    // The matcher returns `None` both for an exempt host and for a value that it cannot parse.
    if select("http://proxy.invalid").is_none() {
        return Ok(None);
    }
    match select(&value) {
        Some(proxy) if matches!(proxy.uri().scheme_str(), Some("http" | "https")) => {
            Ok(Some(proxy))
        }
        // The value may contain a password, so the message omits it.
        _ => Err(io::Error::other(format!(
            "{name} is not the URL of an HTTP proxy, such as http://USER:PASSWORD@HOST:PORT. SOCKS is not \
             supported, and special characters must be percent-encoded. Correct it, or add the host to NO_PROXY"
        ))),
    }
}

/// Returns the name and the value of a variable that is set and not empty, in upper or else in lower case.
fn variable(name: &str) -> Option<(String, String)> {
    [name.to_owned(), name.to_lowercase()]
        .into_iter()
        .find_map(|name| {
            let value = env::var_os(&name).filter(|value| !value.is_empty())?;
            Some((name, value.to_string_lossy().into_owned()))
        })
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
