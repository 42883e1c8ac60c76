//! The text encoding of an invite, either bare or embedded in a link (03 §7.4).

use minca_record::base64url;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::loose::INVITATIONS;

use super::error::InviteError;

/// The markers that precede an invite in a link.
const LINK_MARKERS: [&str; 3] = ["#invite=", "?invite=", "&invite="];

/// Separates the invitation from the secret.
const SEPARATOR: char = '.';

/// A parsed but unvalidated invite. Validate it with [`check_invitation`](crate::check_invitation).
#[derive(Clone, PartialEq)]
pub struct Invite {
    pub(super) invitation: Object,
    pub(super) secret: Option<[u8; 32]>,
}

impl Invite {
    /// Parses a bare invite (03 §7.6, step 1). Use [`extract_invite`] first if it may be inside a
    /// link.
    ///
    /// # Errors
    /// [`InviteError::Malformed`] or [`InviteError::InvalidSecret`].
    pub fn parse(text: &str) -> Result<Invite, InviteError> {
        let (invitation, secret) = match text.split_once(SEPARATOR) {
            Some((invitation, secret)) => (invitation, Some(secret)),
            None => (text, None),
        };
        if secret.is_some_and(|secret| secret.contains(SEPARATOR)) {
            return Err(InviteError::Malformed);
        }
        let invitation = base64url::decode(invitation).map_err(|_| InviteError::Malformed)?;
        let invitation = json::from_slice(&invitation, MAX_MESSAGE_DEPTH);
        let invitation = invitation.map_err(|_| InviteError::Malformed)?;
        let invitation = invitation.into_object().ok_or(InviteError::Malformed)?;
        let invite = Invite::from_invitation(invitation)?;
        let secret = secret.map(base64url::decode_exact).transpose();
        let secret = secret.map_err(|_| InviteError::InvalidSecret)?;
        Ok(Invite { secret, ..invite })
    }

    /// An invite without a secret.
    pub(crate) fn from_invitation(invitation: Object) -> Result<Invite, InviteError> {
        let collection = invitation.str_member("collection");
        if collection != Some(INVITATIONS) || space_id(&invitation).is_none() {
            return Err(InviteError::Malformed);
        }
        Ok(Invite {
            invitation,
            secret: None,
        })
    }

    /// The space id that the invitation claims, unverified.
    pub fn space_id(&self) -> &str {
        space_id(&self.invitation).unwrap_or_default()
    }

    /// The invite secret, if present.
    pub fn secret(&self) -> Option<&[u8; 32]> {
        self.secret.as_ref()
    }

    /// Attaches `secret` if the invitation names a role.
    pub(crate) fn with_role_secret(mut self, secret: [u8; 32]) -> Invite {
        let body = self.invitation.get("body").and_then(Value::as_object);
        if body.is_some_and(|body| body.contains("role")) {
            self.secret = Some(secret);
        }
        self
    }

    /// Encodes the invite for sharing.
    pub fn encode(&self) -> String {
        encode_invite(&self.invitation, self.secret.as_ref())
    }
}

/// Redacted, because an invite to a private space contains its key.
impl std::fmt::Debug for Invite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Invite(..)")
    }
}

/// The body's `space.id`, provided that `space.name` is also a string.
fn space_id(invitation: &Object) -> Option<&str> {
    let space = invitation.get("body")?.as_object()?.get("space")?;
    let space = space.as_object()?;
    space.get("name")?.as_text()?;
    space.str_member("id")
}

/// Encodes an invitation and, for a role invite, its secret.
pub fn encode_invite(invitation: &Object, secret: Option<&[u8; 32]>) -> String {
    let mut text = base64url::encode(&invitation.canonical());
    if let Some(secret) = secret {
        text.push(SEPARATOR);
        text.push_str(&base64url::encode(secret));
    }
    text
}

/// Extracts an invite or short link from a URL: the text after the first `invite=` parameter, up to
/// the next `&` or whitespace. Returns the whole text if there is no such parameter.
pub fn extract_invite(text: &str) -> &str {
    let starts = LINK_MARKERS
        .iter()
        .filter_map(|marker| Some(text.find(marker)? + marker.len()));
    let Some(start) = starts.min() else {
        return text;
    };
    let invite = &text[start..];
    let end = invite.find(|c: char| c == '&' || c.is_whitespace());
    &invite[..end.unwrap_or(invite.len())]
}
