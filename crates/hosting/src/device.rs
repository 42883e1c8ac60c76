//! What a device makes of a host it uses (08 §3, §4): for members, and for tests of a host.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::hex40;
use minca_record::json::{self, MESSAGE_DEPTH, Value};
use minca_record::url::{NodeUrl, UrlError};
use thiserror::Error;

use crate::names::HOST_FORMAT;

/// What a device takes of a host's description.
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedHost {
    /// The host key. A device that knew another refuses this one.
    pub did: Did,
    /// The host's name, for people.
    pub name: String,
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// What it costs, for people.
    pub price: Option<String>,
    /// An address with its terms, for people.
    pub terms: Option<String>,
    /// Where it takes peers, as [`peer_address`] reads it.
    pub peer: Option<String>,
}

/// A text describes no host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid host description: expected format {HOST_FORMAT} and the host's DID")]
pub struct NoDescription;

impl DescribedHost {
    /// Reads a description. Members nobody knows are passed over.
    ///
    /// # Errors
    /// [`NoDescription`].
    pub fn read(text: &[u8]) -> Result<DescribedHost, NoDescription> {
        let description = json::read(text, MESSAGE_DEPTH).map_err(|_| NoDescription)?;
        let description = description.as_object().ok_or(NoDescription)?;
        let string = |name| description.get(name).and_then(Value::as_str);
        if string("minca") != Some(HOST_FORMAT) {
            return Err(NoDescription);
        }
        let did = string("did").and_then(|did| Did::parse(did).ok());
        Ok(DescribedHost {
            did: did.ok_or(NoDescription)?,
            name: string("name").unwrap_or_default().to_owned(),
            is_free: description.get("free").and_then(Value::as_bool) == Some(true),
            price: string("price").map(str::to_owned),
            terms: string("terms").map(str::to_owned),
            peer: string("peer").map(str::to_owned),
        })
    }
}

/// The origin of a host by an address that a person typed: what its paths follow, and what an
/// account keeps it under. In lower case and without the port that goes without saying, as web
/// clients write it, so that every device of an account names it alike.
///
/// # Errors
/// [`UrlError`]: it is neither `https://` nor, on this machine, `http://` (08 §4.2).
pub fn origin(typed: &str) -> Result<String, UrlError> {
    let (scheme, rest) = typed.trim().split_once("://").ok_or(UrlError::Scheme)?;
    let scheme = scheme.to_ascii_lowercase();
    let (dialled, port) = match &*scheme {
        "https" => ("wss", ":443"),
        "http" => ("ws", ":80"),
        _ => return Err(UrlError::Scheme),
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let authority = authority.to_ascii_lowercase();
    NodeUrl::parse_typed(&format!("{dialled}://{authority}"))?;
    let authority = authority.strip_suffix(port).unwrap_or(&authority);
    Ok(format!("{scheme}://{authority}"))
}

/// Where a device reaches the peers' side of a host: `peer` of its description, at `origin`, the
/// host's address. `None` for what a device doesn't dial.
pub fn peer_address(origin: &str, peer: &str) -> Option<NodeUrl> {
    let peer = peer.split('#').next().unwrap_or_default();
    let address = if peer.contains("://") {
        peer.to_owned()
    } else {
        let path = peer.trim_start_matches('/');
        format!("{}/{path}", origin.trim_end_matches('/'))
    };
    let dialled = match address.split_once("://") {
        Some(("https", rest)) => format!("wss://{rest}"),
        Some(("http", rest)) => format!("ws://{rest}"),
        _ => address,
    };
    NodeUrl::parse_typed(&dialled).ok()
}

/// Where an account keeps what it knows of the host at `origin`, in `sys.hosting` of its registry.
pub fn hosting_key(origin: &str) -> String {
    format!("hosting:{}", hex40(origin))
}

/// Where an account keeps what it knows of the carrier that a carry space is shared with, in
/// `sys.carrier` of its registry.
pub fn carrier_key(carry_space: &ContentId) -> String {
    format!("carrier:{}", hex40(&carry_space.to_string()))
}
