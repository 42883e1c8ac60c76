//! The constitution, a space's founding document. Its hash is the space id (03 §1.1, §1.2).

mod check;
mod role;

pub use check::{ConstitutionError, ConstitutionRule, UnsupportedFeature};
pub use role::{
    Grant, MAX_GRANTS, MAX_NESTS, MAX_TITLE, RoleDefinition, is_role_name, is_title, parse_nests,
};

use crate::crypto::content_id::ContentId;
use crate::identity::did::Did;
use crate::json::{Object, Text};

/// Whether the bodies of a space's records are sealed (03 §8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// Bodies are in the clear.
    Public,
    /// Bodies are sealed.
    Private,
}

/// The roles that a constitution assigns to one account (03 §1.1).
#[derive(Clone, Debug, PartialEq)]
pub struct FoundingAssignment {
    /// The account, a string that starts with `did:key:`.
    pub account: Text,
    /// 1 to 16 distinct names of founding roles.
    pub roles: Vec<Box<str>>,
}

/// The first keys of a private space (03 §1.1).
#[derive(Clone, Debug, PartialEq)]
pub struct FirstKeys {
    /// The first read key's public key.
    pub read_key: Did,
    /// The id of the first space key, 22 base64url characters.
    pub encryption_key_id: Box<str>,
}

/// A validated constitution (03 §1.2) and its space id.
#[derive(Clone)]
pub struct Constitution {
    id: ContentId,
    object: Object,
    name: Text,
    founders: Vec<Text>,
    roles: Vec<RoleDefinition>,
    assigned: Vec<FoundingAssignment>,
    succeeds: Option<ContentId>,
    first_keys: Option<FirstKeys>,
}

impl Constitution {
    /// The space's id.
    pub fn id(&self) -> ContentId {
        self.id
    }

    /// The constitution itself, without `id`.
    pub fn object(&self) -> &Object {
        &self.object
    }

    /// The canonical JSON, whose content id is the space id.
    pub fn canonical(&self) -> Vec<u8> {
        self.object.canonical()
    }

    /// The wire form: the constitution plus its `id`.
    pub fn to_object_with_id(&self) -> Object {
        let mut space = self.object.clone();
        space.insert("id", self.id.to_string());
        space
    }

    /// The display name, at most 100 code points.
    pub fn name(&self) -> &Text {
        &self.name
    }

    /// Whether the space is public or private.
    pub fn visibility(&self) -> Visibility {
        if self.first_keys.is_some() {
            Visibility::Private
        } else {
            Visibility::Public
        }
    }

    /// Whether record bodies are sealed.
    pub fn is_private(&self) -> bool {
        self.first_keys.is_some()
    }

    /// The accounts that nobody else can remove: 1 to 16 strings that start with `did:key:` but
    /// need not be valid keys. Empty for `top: "none"`.
    pub fn founders(&self) -> &[Text] {
        &self.founders
    }

    /// The founding roles.
    pub fn roles(&self) -> &[RoleDefinition] {
        &self.roles
    }

    /// The founding role assignments, in canonical order of account.
    pub fn assigned(&self) -> &[FoundingAssignment] {
        &self.assigned
    }

    /// The space this one succeeds.
    pub fn succeeds(&self) -> Option<ContentId> {
        self.succeeds
    }

    /// The first keys. `None` if and only if the space is public.
    pub fn first_keys(&self) -> Option<&FirstKeys> {
        self.first_keys.as_ref()
    }

    /// The first read key of a private space.
    pub fn read_key(&self) -> Option<&Did> {
        self.first_keys().map(|keys| &keys.read_key)
    }

    /// The id of the first space key of a private space.
    pub fn encryption_key_id(&self) -> Option<&str> {
        self.first_keys().map(|keys| &*keys.encryption_key_id)
    }
}

/// Prints only the id, to keep the space's contents out of logs.
impl std::fmt::Debug for Constitution {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Constitution")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
