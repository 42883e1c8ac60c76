//! Joining through an invite: the invite key signs the joining account and the space (03 §7.3).

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::invite_key;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};
use minca_record::signature::{PublicKey, parse_signature};

use super::error::EventError;

/// Whether to verify the invite signature in a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignatureCheck {
    Verify,
    /// The signature was verified when the version was ingested.
    Skip,
}

/// Builds the assignment with which `account` joins `space` using the secret of an invite to
/// `role`. Store it at [`record_keys::assign`](crate::record_keys::assign). The invite must be
/// open, and the version's `seen` must include the event that opened it.
pub fn join_body(space: ContentId, account: &Did, role: &str, secret: &[u8; 32]) -> Object {
    let key = invite_key(secret);
    let account = Text::from(account.to_string());
    let signature = key.sign(join_message(space, &account).as_bytes());
    let invite = Object::from([
        ("key", key.did().to_string()),
        ("signature", base64url::encode(&signature)),
    ]);
    Object::from([
        ("did", Value::String(account)),
        ("role", role.into()),
        ("assigned", true.into()),
        ("invite", invite.into()),
    ])
}

/// The message that an invite key signs to let `did` join `space`.
pub(crate) fn join_message(space: ContentId, did: &Text) -> String {
    format!("minca/space-invite/v1|{space}|{}", did.to_string_lossy())
}

/// Parses and verifies the optional `invite` member of an assignment to `did`, and returns the
/// invite key. Members other than `key` and `signature` are ignored.
pub(crate) fn parse_invite(
    body: &Object,
    space: ContentId,
    did: &Text,
    signature_check: SignatureCheck,
) -> Result<Option<Did>, EventError> {
    let Some(invite) = body.get("invite") else {
        return Ok(None);
    };
    let invite = invite.as_object().ok_or(EventError::InvalidInvite)?;
    let text = |name| invite.get(name).and_then(|value| value.as_text());
    let (Some(key), Some(signature)) = (text("key"), text("signature")) else {
        return Err(EventError::InvalidInvite);
    };
    let key = key.as_str().and_then(|key| PublicKey::parse(key).ok());
    let signature = signature
        .as_str()
        .and_then(|encoded| parse_signature(encoded).ok());
    let (Some(key), Some(signature)) = (key, signature) else {
        return Err(EventError::InvalidInviteSignature);
    };
    let must_verify = signature_check == SignatureCheck::Verify;
    if must_verify && !key.verify(join_message(space, did).as_bytes(), &signature) {
        return Err(EventError::InvalidInviteSignature);
    }
    Ok(Some(key.did()))
}
