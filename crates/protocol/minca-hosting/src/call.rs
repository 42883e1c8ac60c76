//! Maps an HTTP method and path to an API call on an account's subscription (08 §6.1) or a space's
//! own subscription (08 §6.2).

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use thiserror::Error;

use crate::constants::{SPACES_PATH, SUBSCRIPTIONS_PATH};

/// A DID in a path may be percent-encoded or literal.
const DID_PREFIXES: [&str; 2] = ["did%3Akey%3A", "did:key:"];

const BOTS_PATH: &str = "/host/bots";

/// An API call on an account's subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Get the subscription's status.
    Status,
    /// Attach a carry space (08 §9).
    Attach,
    /// Detach the carry space.
    Detach,
    /// Start a payment (08 §18).
    Pay,
    /// Request payment reminders (08 §20).
    Remind,
}

/// An API call on a space's own subscription. These calls are unsigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SpaceCall {
    /// Get the subscription's status.
    Status,
    /// Submit a pass so that the space is hosted (08 §19).
    SubmitPass,
    /// Start a payment (08 §18).
    Pay,
    /// Request payment reminders (08 §20).
    Remind,
}

/// Why a request does not match any API call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RouteError {
    /// No call has this path.
    #[error("not found")]
    NotFound,
    /// The request concerns a bot. Apps offer bots whatever the description says, and show this.
    #[error("this host runs no bots. Money in the space's fund only keeps the space online")]
    NoBots,
    /// The path exists but does not support the method.
    #[error("method not allowed")]
    MethodNotAllowed,
}

impl RouteError {
    /// The HTTP status code for this error.
    pub fn http_status(self) -> u16 {
        match self {
            RouteError::NotFound | RouteError::NoBots => 404,
            RouteError::MethodNotAllowed => 405,
        }
    }
}

impl Call {
    /// Parses a request line into the subscription's DID and the call. `path` is the raw path,
    /// without the query string.
    ///
    /// # Errors
    /// [`RouteError`] if the path is unknown, or does not accept the method.
    pub fn parse(method: &str, path: &str) -> Result<(Did, Call), RouteError> {
        if path == BOTS_PATH {
            return Err(RouteError::NoBots);
        }

        let (did, resource) = split_path(path, SUBSCRIPTIONS_PATH)?;
        let key = DID_PREFIXES
            .iter()
            .find_map(|prefix| did.strip_prefix(prefix));
        let key = key.ok_or(RouteError::NotFound)?;
        // An invalid key cannot sign requests, so no subscription can exist for it.
        let subscription =
            Did::parse(&format!("did:key:{key}")).map_err(|_| RouteError::NotFound)?;
        let call = match (resource, method) {
            (None, "GET") => Call::Status,
            (Some("carry"), "PUT") => Call::Attach,
            (Some("carry"), "DELETE") => Call::Detach,
            (Some("pay"), "POST") => Call::Pay,
            (Some("remind"), "POST") => Call::Remind,
            (None | Some("carry" | "pay" | "remind"), _) => {
                return Err(RouteError::MethodNotAllowed);
            }
            _ => return Err(RouteError::NotFound),
        };
        Ok((subscription, call))
    }
}

impl SpaceCall {
    /// Parses a request line into the space id and the call. `path` is the raw path, without the
    /// query string.
    ///
    /// # Errors
    /// [`RouteError`] if the path is unknown, or does not accept the method.
    pub fn parse(method: &str, path: &str) -> Result<(ContentId, SpaceCall), RouteError> {
        let (space, resource) = split_path(path, SPACES_PATH)?;
        let space = ContentId::parse(space).map_err(|_| RouteError::NotFound)?;
        let call = match (resource, method) {
            (None, "GET") => SpaceCall::Status,
            (Some("pass"), "PUT") => SpaceCall::SubmitPass,
            (Some("pay"), "POST") => SpaceCall::Pay,
            (Some("remind"), "POST") => SpaceCall::Remind,
            (None | Some("pass" | "pay" | "remind"), _) => {
                return Err(RouteError::MethodNotAllowed);
            }
            _ => return Err(RouteError::NotFound),
        };
        Ok((space, call))
    }
}

/// Splits `<prefix><id>[/<resource>]` into the id and the resource.
fn split_path<'a>(path: &'a str, prefix: &str) -> Result<(&'a str, Option<&'a str>), RouteError> {
    let rest = path.strip_prefix(prefix).ok_or(RouteError::NotFound)?;
    Ok(match rest.split_once('/') {
        Some((id, resource)) => (id, Some(resource)),
        None => (rest, None),
    })
}
