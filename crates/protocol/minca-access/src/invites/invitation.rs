//! Validates an invitation: the signed part of an invite, which identifies the space and the
//! inviter (03 §7.4 to §7.6).

use minca_record::constitution::Constitution;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};
use minca_record::loose::LooseVersion;
use minca_record::requirement::{required_to_invite, required_to_read};
use minca_record::url::{NodeUrl, RelayUrl, parse_nodes};

use super::MAX_INVITE_ROLE_LEN;
use super::encoding::Invite;
use super::error::InviteError;
use crate::event::relays::parse_relays;

const ALLOWED_MEMBERS: [&str; 5] = ["space", "key", "role", "relays", "nodes"];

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
            .field("inviter", &self.inviter)
            .finish_non_exhaustive()
    }
}

/// The members of an invitation's body other than `space`.
struct Body {
    key: Option<SpaceKey>,
    role: Option<Text>,
    relays: Vec<Text>,
    nodes: Vec<Text>,
}

/// Validates an invite with steps 2 to 4 of 03 §7.6, in order. `now_seconds` is Unix time.
///
/// The note must have been valid when the invitation was signed. The space key is not checked,
/// because a key that the history does not list decrypts nothing.
///
/// # Errors
/// [`InviteError`] for the first step that fails.
pub fn check_invitation(invite: Invite, now_seconds: u64) -> Result<Invitation, InviteError> {
    let loose = LooseVersion::check(invite.invitation.clone().into(), now_seconds)?;
    let object = loose.body().as_object().ok_or(InviteError::Malformed)?;
    let body = parse_body(object)?;
    let is_role_invite = body.role.is_some() || invite.secret.is_some();
    if let Some(note) = loose.note() {
        let space = invite.space_id();
        let required = if is_role_invite {
            required_to_invite(space)
        } else {
            required_to_read(space)
        };
        if !note.grants(&required) {
            return Err(InviteError::NoteScope);
        }
    }
    let space = object.get("space").cloned().unwrap_or(Value::Null);
    let space = Constitution::check(space)?;
    if body.key.is_some() && !space.is_private() {
        return Err(InviteError::KeyForPublicSpace);
    }
    let nodes: Option<Vec<&str>> = body.nodes.iter().map(Text::as_str).collect();
    Ok(Invitation {
        space,
        key: body.key,
        inviter: loose.root(),
        role: body.role,
        secret: invite.secret,
        relays: parse_relays(&body.relays).unwrap_or_default(),
        nodes: nodes.and_then(parse_nodes).unwrap_or_default(),
    })
}

/// Step 2 of the check in 03 §7.4.
fn parse_body(body: &Object) -> Result<Body, InviteError> {
    if !body.has_only(&ALLOWED_MEMBERS) {
        return Err(InviteError::UnknownMember);
    }
    let key = body.get("key").map(|key| {
        key.as_str()
            .and_then(SpaceKey::parse)
            .ok_or(InviteError::InvalidKey)
    });
    let key = key.transpose()?;
    let role = body
        .get("role")
        .map(|role| parse_role(role).ok_or(InviteError::InvalidRole));
    Ok(Body {
        key,
        role: role.transpose()?,
        relays: parse_strings(body, "relays").ok_or(InviteError::InvalidRelays)?,
        nodes: parse_strings(body, "nodes").ok_or(InviteError::InvalidNodes)?,
    })
}

fn parse_role(role: &Value) -> Option<Text> {
    let role = role.as_text()?;
    (role.utf16_len() <= MAX_INVITE_ROLE_LEN).then(|| role.clone())
}

/// Parses an optional array of strings. An absent member gives an empty list.
fn parse_strings(body: &Object, name: &str) -> Option<Vec<Text>> {
    let Some(list) = body.get(name) else {
        return Some(Vec::new());
    };
    let list = list.as_array()?.iter();
    list.map(|text| text.as_text().cloned()).collect()
}
