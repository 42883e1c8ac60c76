//! Versions: the signed JSON objects that are the unit of hashing, storage and sync (02 §3).
//!
//! [`Version::from_json`] checks a version's shape, [`check`] its hashes, signature and note, and
//! [`check_chain_links`] its relation to the record's earlier versions.

mod body;
mod chain;
pub mod fork;
pub mod line;
pub mod links;
pub mod loose;
mod parts;
pub mod protocol;
pub mod record_key;
pub mod requirement;
mod shape;
mod verify;

pub use chain::{Chain, ChainEntry, ChainError, ChainStatus, check_chain_links};
pub use parts::{VersionParts, join, write_joined};
pub use shape::{MAX_DEPTH, MAX_SEEN, MAX_VERSION_BYTES, ShapeError};
pub use verify::{
    CheckContext, VerifiedVersion, VersionError, author_key, check, check_body, check_id,
    check_note, check_owner, check_scope, check_scope_in_own_space, check_signature,
    check_space_and_form, check_with,
};

use std::borrow::Cow;

use self::body::EncodedBody;
use self::links::Link;
use crate::crypto::content_id::ContentId;
use crate::encoding::time::item_timestamp;
use crate::identity::signature::Signature;
use crate::json::{Object, Text, Value};

/// The members of a version that its signature doesn't cover (02 §3.2).
pub(crate) const UNSIGNED: [&str; 3] = ["id", "signature", "body"];

/// A well-formed version (02 §4.6). Its id, signature and note have not been verified; see
/// [`check`].
///
/// Unknown members are preserved, and are included when serializing and hashing.
#[derive(Clone)]
pub struct Version {
    object: Object,
    signed_part: Vec<u8>,
    encoded_body: Option<EncodedBody>,
    id: ContentId,
    author: Text,
    collection: Box<str>,
    key: Box<str>,
    created_at: Text,
    seq: u64,
    chain: Option<Chain>,
    seen: Vec<ContentId>,
    retain: bool,
    deleted: bool,
    log: LogPosition,
    signature: Signature,
}

/// A version's position in its author's line for its collection (02 §4.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The position, starting at 0.
    pub n: u64,
    /// The version at the previous position. `None` if and only if `n` is 0.
    pub prev: Option<ContentId>,
}

impl Version {
    /// Parses a version of a space and checks its shape, in the order of 02 §4.6.
    ///
    /// # Errors
    /// [`ShapeError`] for the first check that fails.
    pub fn from_json(value: Value) -> Result<Version, ShapeError> {
        shape::parse(value, shape::LogRule::Required)
    }

    /// Like [`Version::from_json`], for a loose version (02 §3.5). A loose version has no `log`, so
    /// [`log`](Version::log) returns a placeholder.
    pub(crate) fn from_loose_json(value: Value) -> Result<Version, ShapeError> {
        shape::parse(value, shape::LogRule::Ignored)
    }

    /// The claimed content id. [`check_id`] verifies it.
    pub fn id(&self) -> ContentId {
        self.id
    }

    /// The `author` string, which should be the signing key's DID. [`author_key`] validates it.
    pub fn author(&self) -> &Text {
        &self.author
    }

    /// The DID string of the account that the version claims to act for: the note's issuer, or the
    /// author if there is no note. After [`check_note`] has passed, it is the string of the root
    /// that the check returned. `None` if the author or the note is malformed.
    pub fn claimed_root(&self) -> Option<&str> {
        let Some(proof) = self.proof() else {
            return self.author.as_str();
        };
        let payload = proof.as_object()?.get("payload")?.as_object()?;
        payload.str_member("iss")
    }

    /// The version of the protocol whose rule lets the [claimed root](Version::claimed_root) create
    /// a record at this key. `None` if no rule does.
    pub(crate) fn key_protocol(&self) -> Option<protocol::Protocol> {
        protocol::Protocol::allowing(self.key(), self.claimed_root()?, self.collection())
    }

    /// The record's collection.
    pub fn collection(&self) -> &str {
        &self.collection
    }

    /// The `space` member, if it is a canonical space id.
    pub fn space(&self) -> Option<ContentId> {
        ContentId::from_json(self.object.get("space")?)
    }

    /// The record key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// 0 for a first version, otherwise one more than the version that it replaces.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// The `prev` and `genesis` links. `None` if and only if `seq` is 0.
    pub fn chain(&self) -> Option<Chain> {
        self.chain
    }

    /// The version that this one replaces, unless `seq` is 0.
    pub fn prev(&self) -> Option<ContentId> {
        self.chain.map(|chain| chain.prev)
    }

    /// The first version of the chain, unless `seq` is 0.
    pub fn genesis(&self) -> Option<ContentId> {
        self.chain.map(|chain| chain.genesis)
    }

    /// The raw `createdAt` string from the writer's clock. It does not order versions and need not
    /// be a valid time (02 §11).
    pub fn created_at(&self) -> &Text {
        &self.created_at
    }

    /// Whether the version keeps its body once superseded.
    pub fn retain(&self) -> bool {
        self.retain
    }

    /// Whether the version deletes its record.
    pub fn deleted(&self) -> bool {
        self.deleted
    }

    /// The heads of the access history that the writer knew (at most 64). Empty if `seen` is
    /// absent. The space id stands for the constitution. An entry that is not a content id maps to
    /// an id that no version has.
    pub fn seen(&self) -> &[ContentId] {
        &self.seen
    }

    /// The position in the author's line for this collection.
    pub fn log(&self) -> LogPosition {
        self.log
    }

    /// The body, if present. For a delete it is `null` or absent.
    pub fn body(&self) -> Option<&Value> {
        self.object.get("body")
    }

    /// The JSON of [`body`](Version::body) to store and send: its [ordered form](Value::ordered),
    /// or the canonical form of a sealed body (02 §3.1). Both have the same length.
    pub fn body_json(&self) -> Option<&[u8]> {
        Some(&self.encoded_body.as_ref()?.json)
    }

    /// The canonical form of [`body`](Version::body), which `bodyHash` covers. It is serialized on
    /// each call if it differs from [`body_json`](Version::body_json).
    pub fn body_canonical(&self) -> Option<Cow<'_, [u8]>> {
        let encoded = self.encoded_body.as_ref()?;
        if encoded.is_canonical {
            return Some(Cow::Borrowed(&encoded.json));
        }
        Some(Cow::Owned(self.body()?.canonical()))
    }

    /// The claimed content id of the body. `None` if and only if this is a delete. [`check_body`]
    /// verifies it.
    pub fn body_hash(&self) -> Option<&Text> {
        self.object.get("bodyHash")?.as_text()
    }

    /// The author's note, unverified (02 §9.3).
    pub fn proof(&self) -> Option<&Value> {
        self.object.get("proof")
    }

    /// The ECDSA signature, `r ‖ s`.
    pub fn signature(&self) -> &Signature {
        &self.signature
    }

    /// The blind topic tags as written, possibly unsorted or duplicated.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        self.list("tags").iter().filter_map(Value::as_str)
    }

    /// The cleartext links.
    pub fn links(&self) -> impl Iterator<Item = Link<'_>> {
        self.list("links").iter().filter_map(Link::from_json)
    }

    /// Looks up any member by name, including unknown ones.
    pub fn member(&self, name: &str) -> Option<&Value> {
        self.object.get(name)
    }

    /// Whether this is a stub: it has no `body` and is not a delete. Any other version is whole
    /// (02, terms).
    pub fn is_stub(&self) -> bool {
        !self.deleted && self.encoded_body.is_none()
    }

    /// The signed bytes: the canonical form without `id`, `signature` and `body`. Their content id
    /// is the version id (02 §3.2).
    pub fn signed_part(&self) -> &[u8] {
        &self.signed_part
    }

    /// The canonical form of this copy, with all of its members. It loses the order of the body's
    /// members, so use [`encode`](Version::encode) to store or send a version.
    pub fn canonical(&self) -> Vec<u8> {
        self.object.canonical()
    }

    /// The JSON of this copy to store and send. It is the canonical form, with all members, except
    /// that the body is [`body_json`](Version::body_json).
    pub fn encode(&self) -> Vec<u8> {
        let body = self.body_json().unwrap_or_default();
        let mut out = Vec::new();
        self.object
            .write_canonical_replacing("body", body, &mut out);
        out
    }

    /// The version's JSON object.
    pub fn object(&self) -> &Object {
        &self.object
    }

    /// The sync item: the timestamp in Unix seconds and the id's digest (05 §2).
    pub fn item(&self) -> (u64, [u8; 32]) {
        let timestamp = self.created_at.as_str().map_or(0, item_timestamp);
        (timestamp, *self.id.digest())
    }

    fn list(&self, name: &str) -> &[Value] {
        self.object
            .get(name)
            .and_then(Value::as_array)
            .unwrap_or_default()
    }
}

/// Copies that differ only in the order of members are equal.
impl PartialEq for Version {
    fn eq(&self, other: &Version) -> bool {
        self.object == other.object
    }
}

/// Prints only the id, to keep the version's contents out of logs.
impl std::fmt::Debug for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Version")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Whether version `a` supersedes version `b` of the same record (02 §4.3). The higher `seq` wins,
/// and ties go to the id that sorts first as a string.
pub fn supersedes(a_seq: u64, a_id: ContentId, b_seq: u64, b_id: ContentId) -> bool {
    a_seq > b_seq || (a_seq == b_seq && a_id < b_id)
}
