//! Parses and validates node URLs (04 §5.2) and relay URLs (04 §1.2).

use std::fmt;
use std::str::FromStr;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::identity::did::Did;

/// Maximum length of a relay URL, or of a node URL without its fragment, in UTF-16 code units.
pub const MAX_URL_CHARACTERS: usize = 200;

/// Maximum number of URLs in a node list or relay list (03 §7.4, §10).
pub const MAX_URLS: usize = 8;

/// Hosts that may be reached without TLS.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// A node's address, optionally pinned to the DID that the node must prove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUrl {
    /// The URL without its fragment.
    address: String,
    pin: Option<Did>,
}

/// Why a node or relay URL is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The URL is longer than [`MAX_URL_CHARACTERS`].
    #[error("expected at most {MAX_URL_CHARACTERS} characters, got {0}")]
    TooLong(usize),
    /// The scheme is unsupported, or is `ws://` with a non-loopback host.
    #[error("unsupported scheme: TLS is required unless the host is localhost")]
    Scheme,
    /// The URL contains whitespace, a control character, a backslash or a non-ASCII character.
    #[error("the URL contains an invalid character")]
    Character,
    /// The URL has credentials, an invalid host or an invalid port.
    #[error("expected a host and an optional port, without credentials")]
    Authority,
    /// The node URL has a `space` parameter.
    #[error("the URL must not have a `space` parameter")]
    Space,
    /// The pin is not a DID, or is required and missing.
    #[error("the pin after `#` is missing or not a DID")]
    Pin,
    /// The relay URL has a fragment.
    #[error("the URL must not have a fragment")]
    Fragment,
    /// The relay kind is malformed.
    #[error("the relay kind must be at most 20 characters of a-z, 0-9 and -")]
    Kind,
}

impl NodeUrl {
    /// Parses a URL from an untrusted source. It must be pinned.
    ///
    /// # Errors
    /// Returns [`UrlError`] if the URL is invalid or has no pin.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let url = Self::parse_user_input(text)?;
        url.pin.map_or(Err(UrlError::Pin), |_| Ok(url))
    }

    /// Parses a URL from the user's own settings, where the pin is optional.
    ///
    /// # Errors
    /// [`UrlError`] if the URL or its pin is invalid.
    pub fn parse_user_input(text: &str) -> Result<Self, UrlError> {
        let (address, fragment) = match text.split_once('#') {
            Some((address, fragment)) => (address, Some(fragment)),
            None => (text, None),
        };
        check_length(address)?;
        let rest = address.strip_prefix("wss://");
        let (rest, is_plaintext) = match rest.or_else(|| address.strip_prefix("ws://")) {
            Some(after) => (after, rest.is_none()),
            None => return Err(UrlError::Scheme),
        };
        let query = check_address(rest, is_plaintext)?;
        if space_parameters(query).next().is_some() {
            return Err(UrlError::Space);
        }
        let pin = match fragment {
            Some(pin) => Some(Did::parse(pin).map_err(|_| UrlError::Pin)?),
            None => None,
        };
        Ok(Self {
            address: address.to_owned(),
            pin,
        })
    }

    /// The DID that the node must prove.
    pub fn pin(&self) -> Option<Did> {
        self.pin
    }

    /// The URL without its pin.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The WebSocket URL for `space`. Each space uses its own socket to the node.
    pub fn url_for_space(&self, space: &str) -> String {
        let separator = if self.address.contains('?') { '&' } else { '?' };
        let space = utf8_percent_encode(space, NON_ALPHANUMERIC);
        format!("{}{separator}space={space}", self.address)
    }
}

/// A relay's address and kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayUrl {
    kind: Option<String>,
    address: String,
}

impl RelayUrl {
    /// The relay kind. `None` means a Minca relay.
    pub fn kind(&self) -> Option<&str> {
        self.kind.as_deref()
    }

    /// The URL without its kind.
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl fmt::Display for RelayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(kind) = &self.kind {
            write!(f, "{kind}+")?;
        }
        f.write_str(&self.address)
    }
}

impl FromStr for RelayUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        check_length(text)?;
        let (scheme, rest) = text.split_once("://").ok_or(UrlError::Scheme)?;
        let (kind, scheme) = match scheme.split_once('+') {
            Some((kind, scheme)) => (Some(kind), scheme),
            None => (None, scheme),
        };
        if kind.is_some_and(|kind| !is_kind(kind)) {
            return Err(UrlError::Kind);
        }
        let is_plaintext = match scheme {
            "wss" => false,
            "ws" => true,
            _ => return Err(UrlError::Scheme),
        };
        if rest.contains('#') {
            return Err(UrlError::Fragment);
        }
        check_address(rest, is_plaintext)?;
        Ok(Self {
            kind: kind.map(str::to_owned),
            address: format!("{scheme}://{rest}"),
        })
    }
}

/// `[a-z][a-z0-9-]{0,19}`
fn is_kind(kind: &str) -> bool {
    let first = kind.bytes().next();
    kind.len() <= 20
        && first.is_some_and(|byte| byte.is_ascii_lowercase())
        && kind
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn check_length(text: &str) -> Result<(), UrlError> {
    let characters = text.encode_utf16().count();
    if characters > MAX_URL_CHARACTERS {
        return Err(UrlError::TooLong(characters));
    }
    Ok(())
}

/// Validates the part after `://` of a URL without a fragment, and returns its query string.
fn check_address(rest: &str, is_plaintext: bool) -> Result<&str, UrlError> {
    if !rest
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && byte != b'\\')
    {
        return Err(UrlError::Character);
    }
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    let host = parse_host(authority).ok_or(UrlError::Authority)?;
    if is_plaintext && !LOOPBACK_HOSTS.contains(&host) {
        return Err(UrlError::Scheme);
    }
    Ok(path.split_once('?').map_or("", |(_, query)| query))
}

/// Validates `host` or `host:port` and returns the host. An IPv6 address keeps its brackets.
fn parse_host(authority: &str) -> Option<&str> {
    let (host, port) = match authority.rfind(':') {
        Some(colon) if !authority[colon..].contains(']') => {
            (&authority[..colon], Some(&authority[colon + 1..]))
        }
        _ => (authority, None),
    };
    let is_host = match host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
        }
    };
    let is_port = port.is_none_or(|port| {
        port.bytes().all(|byte| byte.is_ascii_digit())
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    (is_host && is_port).then_some(host)
}

/// Parses an invite's node list: at most [`MAX_URLS`] distinct, pinned URLs. Returns `None` if any
/// rule is violated, in which case the whole list is ignored.
pub fn parse_nodes<'a>(list: impl IntoIterator<Item = &'a str>) -> Option<Vec<NodeUrl>> {
    let mut seen: Vec<&str> = Vec::new();
    let mut nodes = Vec::new();
    for text in list {
        if seen.len() == MAX_URLS || seen.contains(&text) {
            return None;
        }
        seen.push(text);
        nodes.push(NodeUrl::parse(text).ok()?);
    }
    Some(nodes)
}

/// The values of all `space` parameters in a form-encoded query string.
pub fn space_parameters(query: &str) -> impl Iterator<Item = String> + '_ {
    query
        .split('&')
        .map(|parameter| parameter.split_once('=').unwrap_or((parameter, "")))
        .filter(|(name, _)| decode(name) == "space")
        .map(|(_, value)| decode(value))
}

fn decode(text: &str) -> String {
    let spaced = text.replace('+', " ");
    percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
}
