//! The calls about an account's subscription (08 §6.1), and about a space's own (08 §6.2).

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use thiserror::Error;

use crate::names::{SPACES_PATH, SUBSCRIPTIONS_PATH};

/// The two spellings of how a DID begins in a path.
const DID_STARTS: [&str; 2] = ["did%3Akey%3A", "did:key:"];

/// What is asked about a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// How it stands.
    Status,
    /// To carry a space (08 §9).
    Attach,
    /// To stop that.
    Detach,
    /// To begin paying (08 §18).
    Pay,
    /// To be reminded (08 §20).
    Remind,
}

/// What is asked about a space's own subscription. Nobody signs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SpaceCall {
    /// How it stands.
    Status,
    /// To carry the space by the pass that comes along (08 §19).
    HandPass,
    /// To pay for it (08 §18).
    Pay,
    /// To be reminded (08 §20).
    Remind,
}

/// Why there is no such call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NoCall {
    /// No call has this path.
    #[error("not found")]
    Path,
    /// Those with this path have other methods.
    #[error("method not allowed")]
    Method,
}

impl NoCall {
    /// The HTTP status that says so.
    pub fn http_status(self) -> u16 {
        match self {
            NoCall::Path => 404,
            NoCall::Method => 405,
        }
    }
}

impl Call {
    /// The subscription that a request is about, by the path as it came, without its query; and what
    /// is asked.
    ///
    /// # Errors
    /// [`NoCall`].
    pub fn read(method: &str, path: &str) -> Result<(Did, Call), NoCall> {
        let rest = path.strip_prefix(SUBSCRIPTIONS_PATH).ok_or(NoCall::Path)?;
        let mut starts = DID_STARTS.iter();
        let rest = starts.find_map(|start| rest.strip_prefix(start));
        let rest = rest.ok_or(NoCall::Path)?;
        let (key, about) = match rest.split_once('/') {
            Some((key, about)) => (key, Some(about)),
            None => (rest, None),
        };
        // What is no key signs nothing, so nobody can have meant it.
        let subscription = Did::parse(&format!("did:key:{key}")).map_err(|_| NoCall::Path)?;
        let call = match (about, method) {
            (None, "GET") => Call::Status,
            (Some("carry"), "PUT") => Call::Attach,
            (Some("carry"), "DELETE") => Call::Detach,
            (Some("pay"), "POST") => Call::Pay,
            (Some("remind"), "POST") => Call::Remind,
            (None | Some("carry" | "pay" | "remind"), _) => return Err(NoCall::Method),
            _ => return Err(NoCall::Path),
        };
        Ok((subscription, call))
    }
}

impl SpaceCall {
    /// The space whose own subscription a request is about, by the path as it came, without its
    /// query; and what is asked.
    ///
    /// # Errors
    /// [`NoCall`].
    pub fn read(method: &str, path: &str) -> Result<(ContentId, SpaceCall), NoCall> {
        let rest = path.strip_prefix(SPACES_PATH).ok_or(NoCall::Path)?;
        let (space, about) = match rest.split_once('/') {
            Some((space, about)) => (space, Some(about)),
            None => (rest, None),
        };
        let space = ContentId::parse(space).map_err(|_| NoCall::Path)?;
        let call = match (about, method) {
            (None, "GET") => SpaceCall::Status,
            (Some("pass"), "PUT") => SpaceCall::HandPass,
            (Some("pay"), "POST") => SpaceCall::Pay,
            (Some("remind"), "POST") => SpaceCall::Remind,
            (None | Some("pass" | "pay" | "remind"), _) => return Err(NoCall::Method),
            _ => return Err(NoCall::Path),
        };
        Ok((space, call))
    }
}
