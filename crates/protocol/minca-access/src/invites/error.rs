//! Errors from parsing and validating an invite.

use minca_record::constitution::ConstitutionError;
use minca_record::loose::LooseVersionError;

use super::MAX_INVITE_ROLE_LEN;

/// Why an invite is invalid: the first rule of 03 §7.6 that it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InviteError {
    /// The text cannot be parsed as an invite.
    #[error(
        "expected a base64url-encoded sys.invitation version with `space.id` and `space.name`, \
         optionally followed by `.` and a secret"
    )]
    Malformed,
    /// The secret is malformed.
    #[error("the secret must be 32 bytes (43 base64url characters)")]
    InvalidSecret,
    /// The invitation is not a valid, correctly signed loose version.
    #[error(transparent)]
    InvalidVersion(#[from] LooseVersionError),
    /// The body has an unknown member.
    #[error("only `space`, `key`, `role`, `relays` and `nodes` are allowed in an invitation")]
    UnknownMember,
    /// `key` is malformed.
    #[error("`key` must be 32 bytes in base64url")]
    InvalidKey,
    /// `role` is malformed.
    #[error("`role` must be a string of at most {MAX_INVITE_ROLE_LEN} characters")]
    InvalidRole,
    /// `relays` is malformed.
    #[error("`relays` must be a list of strings")]
    InvalidRelays,
    /// `nodes` is malformed.
    #[error("`nodes` must be a list of strings")]
    InvalidNodes,
    /// The note does not authorize the invite.
    #[error("the note does not allow its key to issue this invite")]
    NoteScope,
    /// The constitution is invalid or unsupported.
    #[error(transparent)]
    InvalidSpace(#[from] ConstitutionError),
    /// The invitation has a key although the space is public.
    #[error("an invite to a public space must not have a `key`")]
    KeyForPublicSpace,
}

impl InviteError {
    /// A short machine-readable reason.
    pub fn reason(&self) -> String {
        let reason = match self {
            InviteError::Malformed => "parse",
            InviteError::InvalidSecret => "secret",
            InviteError::InvalidVersion(error) => error.reason(),
            InviteError::UnknownMember => "member",
            InviteError::InvalidKey => "key",
            InviteError::InvalidRole => "role",
            InviteError::InvalidRelays => "relays",
            InviteError::InvalidNodes => "nodes",
            InviteError::NoteScope => "note-scope",
            InviteError::InvalidSpace(ConstitutionError::NotJudged(_)) => "space:not-judged",
            InviteError::InvalidSpace(error) => return format!("space:{}", error.reason()),
            InviteError::KeyForPublicSpace => "key-of-public",
        };
        reason.to_owned()
    }
}
