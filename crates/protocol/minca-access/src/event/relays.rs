//! Parses and validates the list of relays through which members connect (03 §10, `checkRelays`).

use std::collections::BTreeSet;

use minca_record::json::{Object, Text, Value};
use minca_record::url::{MAX_URLS, RelayUrl, UrlError};

use super::Kind;
use super::error::EventError;

/// The maximum number of relays.
pub const MAX_RELAYS: usize = MAX_URLS;

/// Why a relay list is invalid (03 §10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RelayListError {
    /// The list is too long.
    #[error("expected at most {MAX_RELAYS} relays, got {0}")]
    TooMany(usize),
    /// The same string appears twice.
    #[error("a relay is listed twice")]
    Duplicate,
    /// An entry is not a relay URL.
    #[error("invalid relay URL: {0}")]
    InvalidUrl(#[from] UrlError),
}

/// Parses `relays` as a list of strings. [`check_relays`] validates the URLs later.
pub(crate) fn parse_body(body: &Object) -> Result<Kind, EventError> {
    let list = body
        .get("relays")
        .and_then(Value::as_array)
        .filter(|list| list.len() <= MAX_RELAYS);
    let entries = list.ok_or(EventError::InvalidField)?;
    let relays: Option<_> = entries
        .iter()
        .map(|relay| relay.as_text().cloned())
        .collect();
    Ok(Kind::Relays {
        relays: relays.ok_or(EventError::InvalidField)?,
    })
}

/// `checkRelays`: at most 8 distinct relay URLs (04 §1.2). Unsupported relay kinds are valid.
///
/// A `relays` event with an invalid list is refused (03 §4.5), and an invalid list in an invite is
/// ignored (03 §7.6).
///
/// # Errors
/// [`RelayListError`] if the list is too long, or has an invalid or repeated URL.
pub fn check_relays(list: &[Text]) -> Result<(), RelayListError> {
    parse_relays(list).map(|_| ())
}

/// Validates a list like [`check_relays`] and returns its URLs. The caller should skip relay kinds
/// that it does not support.
///
/// # Errors
/// See [`check_relays`].
pub fn parse_relays(list: &[Text]) -> Result<Vec<RelayUrl>, RelayListError> {
    if list.len() > MAX_RELAYS {
        return Err(RelayListError::TooMany(list.len()));
    }
    let distinct: BTreeSet<&Text> = list.iter().collect();
    if distinct.len() != list.len() {
        return Err(RelayListError::Duplicate);
    }
    list.iter().map(parse_relay).collect()
}

fn parse_relay(relay: &Text) -> Result<RelayUrl, RelayListError> {
    // A URL cannot contain a lone surrogate.
    let relay = relay.as_str().ok_or(UrlError::Character)?;
    Ok(relay.parse::<RelayUrl>()?)
}
