//! Events: the changes that make up a space's access history, and how they are parsed from
//! versions (03 §3).

pub(crate) mod cutoff;
pub(crate) mod error;
pub(crate) mod fields;
pub(crate) mod join;
pub(crate) mod keepers;
pub(crate) mod parse;
pub mod record_keys;
pub(crate) mod relays;
mod role;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;

use self::cutoff::Cutoff;

pub use minca_record::constitution::{Grant, RoleDefinition};

/// An access change parsed from one version. The replay decides whether it takes effect.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The version's id.
    pub id: ContentId,
    /// The record's key.
    pub key: Box<str>,
    /// The account on whose behalf the version was signed.
    pub root: Did,
    /// The key that signed it.
    pub author: Did,
    /// The history heads that its writer knew, as written, or empty if absent. The space id stands
    /// for the constitution.
    pub seen: Vec<ContentId>,
    /// Its position in the author's line for its collection (`log.n`). Cutoffs refer to this.
    pub log_position: u64,
    /// The versions of the affected account that still stand. Empty for most kinds.
    pub cutoff: Cutoff,
    /// The change itself.
    pub kind: Kind,
}

/// The change that an event makes.
///
/// Values are copied from the body. A [`Text`] is not necessarily a valid P-256 key or the name of
/// an existing role.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// `sys.role`.
    Role(RoleDefinition),
    /// `sys.assign`.
    Assign {
        /// The account. Starts with `did:key:`.
        did: Text,
        /// The role.
        role: Text,
        /// True to assign the role, false to unassign it.
        assigned: bool,
        /// For a join, the invite key that signed it.
        via_invite: Option<Did>,
    },
    /// `sys.remove`.
    Remove {
        /// The account.
        did: Text,
    },
    /// `sys.invite`.
    Invite {
        /// The invite's public key.
        invite_key: Text,
        /// The role that the invite grants.
        role: Text,
        /// Whether the invite accepts joins.
        open: bool,
    },
    /// `sys.revoke`.
    Revoke {
        /// The revoked key. Starts with `did:key:`.
        target: Text,
    },
    /// `sys.collection`. The body is not inspected.
    Definition {
        /// The collection name, which is not validated.
        name: Box<str>,
        /// Whether the definition is deleted.
        deleted: bool,
    },
    /// `sys.key`.
    Key {
        /// The new space key's id, at most 64 characters.
        key_id: Text,
        /// The new read key. Starts with `did:key:`.
        read_key: Text,
    },
    /// `sys.relays`.
    Relays {
        /// At most 8 relay URLs, not yet validated (03 §10).
        relays: Vec<Text>,
    },
    /// `sys.keepers`.
    Keepers {
        /// At most 16 keepers with distinct DIDs.
        keepers: Vec<Keeper>,
        /// The number of keepers that a write should reach, from 1 to 16.
        copies: Option<u8>,
    },
    /// `sys.fork` with a verified proof.
    Fork {
        /// The key whose line forked.
        writer: Did,
        /// The line's collection.
        collection: Box<str>,
        /// The first withdrawn log position.
        from: u64,
    },
    /// `sys.stepdown`.
    StepDown {
        /// The founder.
        did: Text,
    },
    /// `sys.succeed`.
    Succeed {
        /// The successor's id, which differs from this space's.
        space: ContentId,
    },
}

impl Kind {
    /// The access collection that stores events of this kind (03 §3.1). A version in any other
    /// collection never parses into this kind.
    pub fn collection(&self) -> &'static str {
        match self {
            Kind::Role(_) => "sys.role",
            Kind::Assign { .. } => "sys.assign",
            Kind::Remove { .. } => "sys.remove",
            Kind::Invite { .. } => "sys.invite",
            Kind::Revoke { .. } => "sys.revoke",
            Kind::Definition { .. } => "sys.collection",
            Kind::Key { .. } => "sys.key",
            Kind::Relays { .. } => "sys.relays",
            Kind::Keepers { .. } => "sys.keepers",
            Kind::Fork { .. } => "sys.fork",
            Kind::StepDown { .. } => "sys.stepdown",
            Kind::Succeed { .. } => "sys.succeed",
        }
    }

    /// The kind's name (03 §3.1).
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Definition { .. } => "definition",
            _ => self.collection().trim_start_matches("sys."),
        }
    }
}

/// A node that keeps the whole space (03 §10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keeper {
    /// The node's DID. Starts with `did:key:`.
    pub did: Text,
    /// The display name.
    pub name: Text,
}
