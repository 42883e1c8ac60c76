//! Parses a request to attach a carry space to a subscription (08 §9).

use minca_access::{Invite, InviteError, check_invitation};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object};
use thiserror::Error;

use super::carry_space::CarrySpaceReader;
use crate::subscription::Carry;

/// Maximum length of an invite to a carry space, in characters.
pub const MAX_INVITE_LENGTH: usize = 16_000;

/// The `createdAt` of every derived space (03 §13.1).
const DERIVED_CREATED_AT: &str = "1970-01-01T00:00:00.000Z";

/// The names of the derived spaces that are not carry spaces (03 §13.1).
const OTHER_DERIVED_SPACES: [&str; 2] = ["Account registry", "Contacts"];

/// A carry space, as decoded from an invite.
#[derive(Debug)]
pub struct InvitedSpace {
    /// The space's constitution.
    pub constitution: Constitution,
    /// Decrypts and parses the space's records.
    pub reader: CarrySpaceReader,
}

/// Why an attach request was rejected. Reports the first check that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AttachError {
    /// The request body is malformed.
    #[error(
        "expected `account` (a P-256 did:key) and `invite` (at most {MAX_INVITE_LENGTH} characters)"
    )]
    InvalidBody,
    /// The account is not on the allowlist.
    #[error("the account is not on this host's allowlist")]
    NotAllowed,
    /// The subscription does not exist or has lapsed.
    #[error("the subscription is not paid")]
    NotPaid,
    /// The invite is not a valid invite to the account's carry space.
    #[error(transparent)]
    Invite(#[from] CarryInviteError),
}

/// Why an invite cannot be used to attach a carry space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CarryInviteError {
    /// The invite is invalid, or is a short link.
    #[error("invalid invite: {0}")]
    Invalid(#[from] InviteError),
    /// The invite grants a role.
    #[error("the invite must be view-only")]
    GrantsRole,
    /// The invite was issued by a different account.
    #[error("the invite must be issued by the account itself")]
    WrongIssuer,
    /// The space is public.
    #[error("the invite must be for a private space")]
    Public,
    /// The account is not the space's only founder.
    #[error("the invite must be for a space whose only founder is the account")]
    NotSoleFounder,
    /// The invite does not include the space key.
    #[error("the invite must include the space's key")]
    MissingKey,
    /// The space does not have the form of a derived carry space (03 §13.1).
    #[error(
        "the invite must be for a carry space that is derived from the account key: update your app, \
         remove this host and add it again"
    )]
    OrdinarySpace,
}

impl AttachError {
    /// The HTTP status code for this error.
    pub fn http_status(&self) -> u16 {
        match self {
            AttachError::InvalidBody | AttachError::Invite(_) => 400,
            AttachError::NotPaid => 402,
            AttachError::NotAllowed => 403,
        }
    }
}

/// The account and the carry space that an attach request is for, if the request has a valid invite
/// which that account signed. The sender may be anyone who holds that invite. `now` is in Unix
/// seconds.
pub fn proven_attachment(body: &[u8], now: u64) -> Option<(Did, ContentId)> {
    let (account, invite) = parse_body(body)?;
    let invited = parse_invite(&invite, &account, now).ok()?;
    Some((account, invited.constitution.id()))
}

/// Parses the stored invite of an attached carry space, for example at startup.
///
/// # Errors
/// Returns [`CarryInviteError`] if validation has become stricter since the space was attached.
pub fn open_carry(carry: &Carry) -> Result<InvitedSpace, CarryInviteError> {
    // Skip the check of the invite's creation time. It passed when the space was attached, and
    // could fail now if the clock has been set back.
    parse_invite(&carry.invite, &carry.account, u64::MAX)
}

/// Whether a private space with one founder has the form of a derived carry space. Anyone who was
/// ever invited to an ordinary space could otherwise attach it, and the host would discard its
/// records.
pub fn is_derived_carry_space(space: &Constitution) -> bool {
    let member = |name| space.object().str_member(name);
    space.roles().is_empty()
        && member("createdAt") == Some(DERIVED_CREATED_AT)
        && !member("name").is_some_and(|name| OTHER_DERIVED_SPACES.contains(&name))
}

/// Extracts the account and the invite (step 2).
pub fn parse_body(body: &[u8]) -> Option<(Did, Box<str>)> {
    let body = json::from_slice(body, MAX_MESSAGE_DEPTH).ok()?;
    let body: &Object = body.as_object()?;
    let account = Did::parse(body.get("account")?.as_str()?).ok()?;
    let invite = body.get("invite")?.as_str()?;
    // A valid invite is ASCII, so its byte length equals its character count.
    (invite.len() <= MAX_INVITE_LENGTH).then(|| (account, invite.into()))
}

/// Parses and validates the invite (step 5).
///
/// # Errors
/// [`CarryInviteError`] unless `account` has issued it for a space that can be its carry space.
pub fn parse_invite(
    invite: &str,
    account: &Did,
    now_seconds: u64,
) -> Result<InvitedSpace, CarryInviteError> {
    let invitation = check_invitation(Invite::parse(invite)?, now_seconds)?;
    if invitation.is_role_invite() {
        return Err(CarryInviteError::GrantsRole);
    }
    if invitation.inviter != *account {
        return Err(CarryInviteError::WrongIssuer);
    }
    if !invitation.space.is_private() {
        return Err(CarryInviteError::Public);
    }

    let founders = invitation.space.founders();
    let name = account.to_string();
    let is_founder = founders.iter().any(|founder| *founder == *name);
    if !is_founder || founders.len() > 1 {
        return Err(CarryInviteError::NotSoleFounder);
    }

    let key = invitation.key.ok_or(CarryInviteError::MissingKey)?;
    Ok(InvitedSpace {
        reader: CarrySpaceReader::new(invitation.space.id(), *account, &key),
        constitution: invitation.space,
    })
}
