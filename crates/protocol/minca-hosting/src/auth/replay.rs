//! Replay protection for signed requests (08 §5.3).

use super::request::SignedRequest;
use crate::call::Call;

/// How long a replay key is stored, counted from the request's timestamp. This covers the whole
/// period in which the request could be accepted again, including the permitted clock skew.
pub const REPLAY_KEY_TTL_SECONDS: u64 = 600;

/// The result of looking up a request's replay key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayLookup {
    /// The request has not been seen.
    New,
    /// The request was already accepted.
    Seen,
    /// The lookup is currently unavailable.
    Unknown,
}

/// How to handle a signed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayAction {
    /// Repeating the request is harmless, so it is answered every time.
    Respond,
    /// Execute the request and store its replay key in the same transaction.
    Execute {
        /// When the replay key expires, in Unix seconds.
        expires_at: u64,
    },
    /// Change nothing and respond with the subscription's status. This handles retries by a proxy.
    RespondWithStatus,
    /// Reject the request with 503, because it may be a replay.
    Unavailable,
}

impl ReplayAction {
    /// Decides how to handle a request with a valid signature.
    pub fn decide(call: Call, request: &SignedRequest, lookup: ReplayLookup) -> ReplayAction {
        match call {
            Call::Status | Call::Pay | Call::Remind => return ReplayAction::Respond,
            Call::Attach | Call::Detach => {}
        }
        match lookup {
            ReplayLookup::New => ReplayAction::Execute {
                expires_at: request.signed_at.saturating_add(REPLAY_KEY_TTL_SECONDS),
            },
            ReplayLookup::Seen => ReplayAction::RespondWithStatus,
            ReplayLookup::Unknown => ReplayAction::Unavailable,
        }
    }
}
