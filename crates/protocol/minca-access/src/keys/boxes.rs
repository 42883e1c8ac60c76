//! Key boxes: a space key encrypted to one member's public key with HPKE (03 §9.4).

use std::collections::BTreeSet;

use minca_record::agreement::{AgreementKey, AgreementPublicKey};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::envelope::SealError;
use minca_record::hpke::{self, SPACE_KEY_BOX};
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};

/// The collection that stores key boxes.
pub const BOXES: &str = "sys.box";

/// Why a key box could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyBoxError {
    /// The box is addressed to another account.
    #[error("`to` must be the account that opens the box")]
    WrongRecipient,
    /// The box was sealed to another member key or with different associated data.
    #[error("`sealed` cannot be decrypted with the member key for this space, key id and account")]
    DecryptionFailed,
    /// The decrypted payload does not contain a key.
    #[error("a box must contain a JSON object with a 32-byte `key`")]
    MalformedPayload,
    /// The decrypted key does not match the box's key id.
    #[error("the key in the box does not match `keyId`")]
    KeyIdMismatch,
    /// The history does not list the key, or lists it with a different read key.
    #[error("the key in the box and its read key are not in the access history")]
    UnknownKey,
}

/// The parsed body of a `sys.box` record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyBox<'a> {
    /// The space that contains the box.
    pub space: ContentId,
    /// The id of the sealed key.
    pub key_id: &'a str,
    /// The recipient account.
    pub to: &'a str,
    /// The sealed key, in base64url.
    pub sealed: &'a str,
}

impl<'a> KeyBox<'a> {
    /// Parses a box's body, or returns `None` if it is malformed. Ignoring unknown members is this
    /// implementation's choice.
    pub fn from_json(space: ContentId, body: &'a Value) -> Option<KeyBox<'a>> {
        let body = body.as_object()?;
        Some(KeyBox {
            space,
            key_id: body.str_member("keyId")?,
            to: body.str_member("to")?,
            sealed: body.str_member("sealed")?,
        })
    }

    /// Opens the box with `account`'s member key. `is_known_key` returns whether the history lists
    /// a key id with the given read key. The box's author is irrelevant.
    ///
    /// # Errors
    /// [`KeyBoxError`] if the box is for another account, cannot be decrypted or holds the wrong
    /// key.
    pub fn open(
        &self,
        account: &Did,
        member_key: &AgreementKey,
        is_known_key: impl FnOnce(&str, &Did) -> bool,
    ) -> Result<SpaceKey, KeyBoxError> {
        if self.to != account.to_string() {
            return Err(KeyBoxError::WrongRecipient);
        }
        let sealed = base64url::decode(self.sealed).map_err(|_| KeyBoxError::DecryptionFailed)?;
        let bound = bound(self.space, self.key_id, self.to);
        let plaintext = hpke::open(member_key, SPACE_KEY_BOX, &bound, &sealed)
            .map_err(|_| KeyBoxError::DecryptionFailed)?;
        let key = parse_key(&plaintext).ok_or(KeyBoxError::MalformedPayload)?;
        if key.key_id() != self.key_id {
            return Err(KeyBoxError::KeyIdMismatch);
        }
        if !is_known_key(self.key_id, &key.read_key().did()) {
            return Err(KeyBoxError::UnknownKey);
        }
        Ok(key)
    }
}

/// Builds the body of a box that seals `key` to account `to`, whose member key is `member_key`.
/// Store it at [`record_keys::key_box`](crate::record_keys::key_box). `ephemeral` must be random
/// and never reused.
///
/// # Errors
/// [`SealError`], which a plaintext this short cannot trigger.
pub fn seal_box(
    space: ContentId,
    key: &SpaceKey,
    to: &Did,
    member_key: &AgreementPublicKey,
    ephemeral: &AgreementKey,
) -> Result<Object, SealError> {
    let key_id = key.key_id();
    let to = to.to_string();
    let plaintext = Object::from([("key", base64url::encode(key.bytes()))]).canonical();
    let bound = bound(space, &key_id, &to);
    let sealed = hpke::seal(member_key, SPACE_KEY_BOX, &bound, &plaintext, ephemeral)?;
    Ok(Object::from([
        ("keyId", key_id),
        ("to", to),
        ("sealed", base64url::encode(&sealed)),
    ]))
}

/// Returns the readers that still need a box for `key_id` from a holder of `/key/change`.
///
/// `readers` lists each reader that has a member key. `boxes` lists the boxes that stand, each with
/// its root account. A box counts if its root is the recipient or satisfies `may_change_key`.
pub fn readers_without_box<'a>(
    readers: impl IntoIterator<Item = (Did, AgreementPublicKey)>,
    key_id: &str,
    boxes: impl IntoIterator<Item = (Did, KeyBox<'a>)>,
    may_change_key: impl Fn(&Did) -> bool,
) -> Vec<(Did, AgreementPublicKey)> {
    let boxes = boxes
        .into_iter()
        .filter(|(_, key_box)| key_box.key_id == key_id);
    let recipients: BTreeSet<&str> = boxes
        .filter(|(author, key_box)| author.to_string() == key_box.to || may_change_key(author))
        .map(|(_, key_box)| key_box.to)
        .collect();
    let mut remaining: Vec<(Did, AgreementPublicKey)> = readers.into_iter().collect();
    remaining.retain(|(reader, _)| !recipients.contains(&*reader.to_string()));
    remaining
}

/// The bound (associated data) that a box is sealed with.
fn bound(space: ContentId, key_id: &str, to: &str) -> Object {
    Object::from([
        ("space", space.to_string()),
        ("keyId", key_id.to_owned()),
        ("to", to.to_owned()),
    ])
}

fn parse_key(plaintext: &[u8]) -> Option<SpaceKey> {
    let payload = json::from_slice(plaintext, MAX_MESSAGE_DEPTH).ok()?;
    SpaceKey::parse(payload.as_object()?.str_member("key")?)
}
