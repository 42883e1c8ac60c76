//! Builds and signs an invitation (03 §7.4).

use data_encoding::BASE32_NOPAD;
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};
use minca_record::loose::{INVITATIONS, LooseDraft};
use minca_record::signing::SigningKey;

/// The contents of an invitation to be signed. They are validated by the joiner, not here.
#[derive(Clone, Copy, Debug)]
pub struct InvitationDraft<'a> {
    /// The space.
    pub space: &'a Constitution,
    /// The current key of a private space.
    pub key: Option<&'a SpaceKey>,
    /// The role, for a role invite.
    pub role: Option<&'a str>,
    /// The space's relays, or the inviter's relays if the space has none. May be empty.
    pub relays: &'a [&'a str],
    /// Pinned nodes that store the space: the inviter's and the space's own, never those learned
    /// from another invite. May be empty.
    pub nodes: &'a [&'a str],
}

impl InvitationDraft<'_> {
    /// Signs the invitation with `author`. `note` is required unless `author` is the account key.
    /// `created_at` is in `toISOString` format, and `random` becomes the record key.
    pub fn sign(
        &self,
        author: &SigningKey,
        note: Option<Value>,
        created_at: &str,
        random: [u8; 16],
    ) -> Object {
        let draft = LooseDraft {
            collection: INVITATIONS,
            key: &BASE32_NOPAD.encode(&random).to_ascii_lowercase(),
            created_at,
            note,
            body: self.body().into(),
        };
        draft.sign(author)
    }

    fn body(&self) -> Object {
        let mut body = Object::from([("space", self.space.to_object_with_id())]);
        if let Some(key) = self.key {
            body.insert("key", base64url::encode(key.bytes()));
        }
        if let Some(role) = self.role {
            body.insert("role", role);
        }
        for (name, list) in [("relays", self.relays), ("nodes", self.nodes)] {
            if !list.is_empty() {
                body.insert(name, Value::array(list.iter().copied()));
            }
        }
        body
    }
}
