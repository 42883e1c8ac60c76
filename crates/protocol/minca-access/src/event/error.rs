//! Errors from parsing a version into an access event.

use minca_record::fork::ForkProofError;

/// Why a version yields no event (03 §3.3). The details are for logs. Peers are only sent
/// `no-event`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// The collection is not an access collection, or the record key has the wrong prefix.
    #[error("the record key must begin with the prefix of its access collection")]
    WrongPrefix,
    /// The version lacks `retain`.
    #[error("an access change must carry `retain`")]
    NotRetained,
    /// The version is a delete. Access is removed by writing a change instead.
    #[error("an access change must not be a deletion")]
    Deleted,
    /// The body is sealed.
    #[error("the body of an access change must not be encrypted")]
    Sealed,
    /// The body is not an object.
    #[error("the body of an access change must be a JSON object")]
    InvalidBody,
    /// `cutoff` is malformed, or not allowed for this kind.
    #[error("`cutoff` must map `did:key:` DIDs to collections to at most 1,024 log positions")]
    InvalidCutoff,
    /// A member of the body is missing or malformed.
    #[error("a member of the body is missing or malformed")]
    InvalidField,
    /// The role definition is invalid.
    #[error("the role definition is invalid (03 §2.1, §2.2)")]
    InvalidRoleDefinition,
    /// The record key does not match the body.
    #[error("the record key must be the one derived from the body")]
    KeyMismatch,
    /// An assignment's `invite` is malformed.
    #[error("`invite` must have the strings `key` and `signature`")]
    InvalidInvite,
    /// The signature in `invite` does not verify.
    #[error("`invite.signature` is not a valid signature by `invite.key`")]
    InvalidInviteSignature,
    /// `a` and `b` do not prove a fork.
    #[error("`a` and `b` do not prove a fork: {0}")]
    InvalidForkProof(ForkProofError),
}

impl EventError {
    /// A short machine-readable reason.
    pub fn reason(&self) -> &'static str {
        match self {
            EventError::WrongPrefix => "prefix",
            EventError::NotRetained => "not-retained",
            EventError::Deleted => "deleted",
            EventError::Sealed => "sealed",
            EventError::InvalidBody => "body",
            EventError::InvalidCutoff => "cutoff",
            EventError::InvalidField => "fields",
            EventError::InvalidRoleDefinition => "definition",
            EventError::KeyMismatch => "key",
            EventError::InvalidInvite => "invite",
            EventError::InvalidInviteSignature => "invite-signature",
            EventError::InvalidForkProof(error) => error.reason(),
        }
    }
}
