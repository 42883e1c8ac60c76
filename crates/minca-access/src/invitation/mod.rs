//! Invitations: the signed part of an invite, which identifies the space and the inviter (03 §7.4
//! to §7.6).

mod check;
mod draft;
mod encoding;

pub use check::{MAX_INVITE_ROLE_LEN, check_invitation};
pub use draft::InvitationDraft;
pub use encoding::{Invite, encode_invite, extract_invite};

use minca_record::constitution::{Constitution, ConstitutionError};
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::json::Text;
use minca_record::loose::LooseVersionError;
use minca_record::url::{NodeUrl, RelayUrl};

/// A validated invitation. Only the space's history can tell whether the invite is still open.
#[derive(Clone)]
pub struct Invitation {
    /// The space.
    pub space: Constitution,
    /// A space key, or `None` if the space is public or the inviter omitted it.
    pub key: Option<SpaceKey>,
    /// The inviting account.
    pub inviter: Did,
    /// The role, for display only. The `sys.invite` record is authoritative.
    pub role: Option<Text>,
    /// The invite secret, which is needed to join with a role.
    pub secret: Option<[u8; 32]>,
    /// The space's relays. Empty if the list was invalid.
    pub relays: Vec<RelayUrl>,
    /// Pinned nodes that store the space. Empty if the list was invalid. Only the inviter vouches
    /// for them, so they must not be copied into other invites.
    pub nodes: Vec<NodeUrl>,
}

impl Invitation {
    /// Whether the invite grants a role. A view-only invite grants read access only (03 §7.5).
    pub fn is_role_invite(&self) -> bool {
        self.role.is_some() || self.secret.is_some()
    }
}

/// Omits the key and the secret, which must not be logged.
impl std::fmt::Debug for Invitation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Invitation")
            .field("space", &self.space)
            .field("by", &self.inviter)
            .finish_non_exhaustive()
    }
}

/// Why an invite is invalid: the first rule of 03 §7.6 that it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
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
