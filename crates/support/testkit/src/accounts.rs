//! Fixtures for hosting tests: keys and spaces from hosting.json, and builders for an account's
//! notes, invites and carry space records.

use std::sync::LazyLock;

use minca_access::{InvitationDraft, encode_invite};
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, identity_key};
use minca_record::did::Did;
use minca_record::envelope::{self, RECORD_BODY};
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::note::sign_note;
use minca_record::signing::SigningKey;
use minca_record::version::{VerifiedVersion, check};

/// The current time in the vectors, in Unix seconds.
pub const NOW: u64 = 1_790_422_901;
pub const DAY: u64 = 24 * 60 * 60;
const CREATED_AT: &str = "2026-09-26T11:00:00.000Z";

/// The contents of hosting.json, loaded once.
pub fn vectors() -> &'static serde_json::Value {
    static VECTORS: LazyLock<serde_json::Value> = LazyLock::new(|| {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../tests/data/vectors/hosting.json"
        );
        serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
    });
    &VECTORS
}

pub fn text(value: &serde_json::Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("not a string: {value}"))
}

pub fn number(value: &serde_json::Value) -> u64 {
    value
        .as_u64()
        .unwrap_or_else(|| panic!("not a number: {value}"))
}

pub fn list(value: &serde_json::Value) -> &[serde_json::Value] {
    value
        .as_array()
        .unwrap_or_else(|| panic!("not an array: {value}"))
}

/// Converts a `serde_json` value to the protocol crates' JSON type.
pub fn to_protocol_json(value: &serde_json::Value) -> Value {
    json::from_slice(value.to_string().as_bytes(), MAX_MESSAGE_DEPTH).unwrap()
}

/// One of the vectors' keys: `host`, `subscription`, `other` or `account`.
pub fn key(name: &str) -> SigningKey {
    let seed = base64url::decode(text(&vectors()["keys"][name]["seed_base64url"])).unwrap();
    identity_key(&seed)
}

pub fn did(name: &str) -> Did {
    key(name).did()
}

/// One of the vectors' spaces: `public`, `private` or `carry`.
pub fn space(name: &str) -> Constitution {
    Constitution::check(to_protocol_json(&vectors()["spaces"][name]["space"])).unwrap()
}

pub fn space_key(name: &str, member: &str) -> SpaceKey {
    let key = base64url::decode_exact(text(&vectors()["spaces"][name][member])).unwrap();
    SpaceKey::new(key)
}

pub fn dummy_id(n: u8) -> ContentId {
    ContentId::of(&[n])
}

/// A private space with these founders and `key` as its initial key.
pub fn private_space(founders: &[Did], key: &SpaceKey) -> Constitution {
    let mut space = space("carry").object().clone();
    let founders: Vec<Value> = founders.iter().map(|did| did.to_string().into()).collect();
    space.insert("top", Object::from([("founders", founders)]));
    space.insert("readKey", key.read_key().did().to_string());
    space.insert("encryptionKeyId", key.key_id());
    let id = ContentId::of(&space.canonical()).to_string();
    space.insert("id", id);
    Constitution::check(space.into()).unwrap()
}

/// The space whose constitution is that of `space`, with `value` as its member `name`.
pub fn with_member(space: &Constitution, name: &str, value: impl Into<Value>) -> Constitution {
    let mut space = space.object().clone();
    space.insert(name, value);
    let id = ContentId::of(&space.canonical()).to_string();
    space.insert("id", id);
    Constitution::check(space.into()).unwrap()
}

/// A note in which `account` delegates `command` to `device`.
pub fn note(account: &SigningKey, device: &Did, command: &str) -> Value {
    let payload = Object::from([
        ("iss", Value::from(account.did().to_string())),
        ("aud", device.to_string().into()),
        ("sub", account.did().to_string().into()),
        ("cmd", command.into()),
        ("pol", Vec::new().into()),
        ("nonce", "AAAA".into()),
        ("nbf", Value::from(0u32)),
        ("exp", u32::MAX.into()),
    ]);
    sign_note(payload, account)
}

/// An invite to `space` by `author`.
pub fn invite(
    space: &Constitution,
    key: Option<&SpaceKey>,
    role: Option<&str>,
    author: &SigningKey,
    note: Option<Value>,
) -> String {
    let draft = InvitationDraft {
        space,
        key,
        role,
        relays: &[],
        nodes: &[],
    };
    encode_invite(&draft.sign(author, note, CREATED_AT, [7; 16]), None)
}

/// The invite with which the vectors' account shares its carry space.
pub fn carry_invite() -> String {
    let space = space("carry");
    let key = space_key("carry", "key");
    invite(&space, Some(&key), None, &self::key("account"), None)
}

/// The fields of a record's first version. [`Record::sign`] signs and validates it.
pub struct Record<'a> {
    pub space: ContentId,
    pub collection: &'a str,
    pub key: &'a str,
    /// `None` deletes the record.
    pub body: Option<Value>,
    pub note: Option<Value>,
}

impl Record<'_> {
    pub fn sign(self, author: &SigningKey) -> VerifiedVersion {
        let mut version = Object::from([
            ("author", Value::from(author.did().to_string())),
            ("collection", self.collection.into()),
            ("space", self.space.to_string().into()),
            ("createdAt", CREATED_AT.into()),
            ("key", self.key.into()),
            ("seq", 0u32.into()),
            ("log", Object::from([("n", Value::from(0u32))]).into()),
        ]);
        if let Some(note) = self.note {
            version.insert("proof", note);
        }
        match self.body {
            Some(body) => {
                let hash = ContentId::of(&body.canonical()).to_string();
                version.insert("bodyHash", hash);
                version.insert("body", body);
            }
            None => {
                version.insert("deleted", true);
            }
        }
        let mut signed = Vec::new();
        version.write_canonical_without(&["id", "signature", "body"], &mut signed);
        version.insert("id", ContentId::of(&signed).to_string());
        version.insert("signature", base64url::encode(&author.sign(&signed)));
        check(version.into(), self.space).unwrap()
    }
}

/// Encrypts `body` with `space_key`, bound to this space, collection and record key.
pub fn sealed(
    space_key: &SpaceKey,
    space: ContentId,
    collection: &str,
    key: &str,
    body: impl Into<Value>,
) -> Value {
    let plaintext = Object::from([("body", body)]).canonical();
    sealed_text(space_key, space, collection, key, &plaintext, [9; 12])
}

pub fn sealed_text(
    space_key: &SpaceKey,
    space: ContentId,
    collection: &str,
    key: &str,
    plaintext: &[u8],
    nonce: [u8; 12],
) -> Value {
    let key_id = space_key.key_id();
    let context = Object::from([
        ("space", space.to_string()),
        ("collection", collection.to_owned()),
        ("key", key.to_owned()),
        ("keyId", key_id.clone()),
    ]);
    let sealed = envelope::seal(
        &space_key.seal_key(),
        RECORD_BODY,
        &context,
        plaintext,
        nonce,
    );
    let sealed = base64url::encode(&sealed.unwrap());
    Object::from([("sealed", sealed), ("keyId", key_id)]).into()
}
