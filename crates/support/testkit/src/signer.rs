//! Builds test spaces and signs versions in them. Authors sign directly with their account key,
//! without a note.

use std::collections::HashMap;

use minca_access::{join_body, record_keys};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::invite_key;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};
use minca_record::note::sign_note;
use minca_record::protocol::Protocol;
use minca_record::{base64url, signing::SigningKey};

/// Derives a deterministic signing key from a number.
pub fn key(number: u64) -> SigningKey {
    let mut uniform = [0x5a; 48];
    uniform[..32].copy_from_slice(&sha256(&number.to_be_bytes()));
    SigningKey::from_uniform(&uniform)
}

/// A well-formed DID whose point is not on the curve.
pub fn invalid_did() -> Did {
    let valid = key(1).did().to_string();
    let prefix = &valid[..valid.len() - 1];
    // About half of all coordinates have no point.
    let mut texts = ('a'..='k').map(|last| format!("{prefix}{last}"));
    let invalid = texts.find(|text| Did::parse(text).is_err());
    Did::parse_trusted(&invalid.expect("an invalid point")).expect("a well-formed DID")
}

/// A public space with these founders. `guests` get the role `guest`, which may only create records
/// in `app.note` and change its own.
pub fn space(founders: &[&SigningKey], guests: &[&SigningKey]) -> Constitution {
    space_with(founders, guests, |_| {})
}

/// A private space whose `guest` role may write any record, change the space's key and define
/// collections.
pub fn private_space(
    founders: &[&SigningKey],
    guests: &[&SigningKey],
    read_key: &Did,
) -> Constitution {
    space_with(founders, guests, |constitution| {
        constitution.insert("visibility", "private");
        constitution.insert("readKey", read_key.to_string());
        constitution.insert("encryptionKeyId", "AAECAwQFBgcICQoLDA0ODw");
        let grant = |cmd: &str| {
            Value::from(Object::from([
                ("cmd", cmd.into()),
                ("pol", Value::from(Vec::new())),
            ]))
        };
        let role = Object::from([
            ("name", Value::from("guest")),
            (
                "grants",
                vec![
                    grant("/record"),
                    grant("/key/change"),
                    grant("/collection/define"),
                ]
                .into(),
            ),
        ]);
        constitution.insert("roles", vec![Value::from(role)]);
    })
}

/// A public space whose constitution takes more than 32 KiB.
pub fn verbose_space(founder: &SigningKey) -> Constitution {
    space_with(&[founder], &[], |constitution| {
        let role = |number: usize| {
            let collection = Value::from("a".repeat(512));
            let statement = Value::from(vec!["==".into(), ".collection".into(), collection]);
            let policy = Value::from(vec![statement]);
            let grant = Object::from([("cmd", Value::from("/record")), ("pol", policy)]);
            Value::from(Object::from([
                ("name", Value::from(format!("role{number}"))),
                ("grants", Value::from(vec![Value::from(grant)])),
            ]))
        };
        let roles: Vec<Value> = (0..64).map(role).collect();
        constitution.insert("roles", roles);
    })
}

fn space_with(
    founders: &[&SigningKey],
    guests: &[&SigningKey],
    customize: impl FnOnce(&mut Object),
) -> Constitution {
    let list = |keys: &[&SigningKey]| -> Vec<Value> {
        keys.iter()
            .map(|key| key.did().to_string().into())
            .collect()
    };

    let statement =
        |selector: &str, value: Value| Value::from(vec!["==".into(), selector.into(), value]);
    let policy = Value::from(vec![
        statement(".collection", "app.note".into()),
        statement(".byCreator", true.into()),
    ]);
    let grant = Object::from([("cmd", Value::from("/record")), ("pol", policy)]);
    let role = Object::from([
        ("name", Value::from("guest")),
        ("grants", Value::from(vec![grant.into()])),
    ]);

    let mut constitution = Object::from([
        ("minca", Value::from("constitution/1")),
        ("name", "Test".into()),
        ("visibility", "public".into()),
        ("resolver", "strong-remove/1".into()),
        (
            "top",
            Object::from([("founders", Value::from(list(founders)))]).into(),
        ),
        ("roles", vec![Value::from(role)].into()),
        ("createdAt", "2026-01-01T00:00:00.000Z".into()),
        ("nonce", "AAECAwQFBgcICQoL".into()),
    ]);
    if !guests.is_empty() {
        let roles = || Value::from(vec!["guest".into()]);
        let assigned: Object = guests
            .iter()
            .map(|guest| (guest.did().to_string(), roles()))
            .collect();
        constitution.insert("assigned", assigned);
    }

    customize(&mut constitution);
    let id = ContentId::of(&constitution.canonical());
    constitution.insert("id", id.to_string());
    Constitution::check(constitution.into()).expect("a valid constitution")
}

/// A note in which `account` delegates `command` to `key`.
pub fn note(account: &SigningKey, key: &Did, command: &str) -> Value {
    let fields = Object::from([
        ("iss", account.did().to_string().into()),
        ("aud", key.to_string().into()),
        ("sub", account.did().to_string().into()),
        ("cmd", command.into()),
        ("pol", Vec::<Value>::new().into()),
        ("nonce", "AAECAwQFBgcICQoL".into()),
        ("nbf", Value::from(0u32)),
        ("exp", u32::MAX.into()),
    ]);
    sign_note(fields, account)
}

/// The contents of a version to be signed.
#[derive(Clone, Debug)]
pub struct Draft<'a> {
    pub collection: &'a str,
    pub name: &'a str,
    pub body: Option<&'a str>,
    pub prev: Option<&'a Object>,
    pub retain: bool,
    pub second: u64,
}

impl<'a> Draft<'a> {
    /// The first version of a record in `app.note`.
    pub fn first(name: &'a str, body: &'a str) -> Draft<'a> {
        Draft {
            collection: "app.note",
            name,
            body: Some(body),
            prev: None,
            retain: false,
            second: 0,
        }
    }

    /// The successor of `prev`. A `body` of `None` deletes the record.
    pub fn after(prev: &'a Object, body: Option<&'a str>) -> Draft<'a> {
        Draft {
            body,
            prev: Some(prev),
            ..Draft::first("", "")
        }
    }
}

/// Signs versions as one author in one space, and tracks the author's line in each collection.
pub struct VersionSigner {
    pub key: SigningKey,
    pub did: Did,
    /// The version whose rule gives new records their keys.
    pub protocol: Protocol,
    space: ContentId,
    lines: HashMap<String, (u64, Option<ContentId>)>,
}

impl VersionSigner {
    pub fn new(key: SigningKey, space: &Constitution) -> VersionSigner {
        VersionSigner {
            did: key.did(),
            key,
            protocol: Protocol::LATEST,
            space: space.id(),
            lines: HashMap::new(),
        }
    }

    /// Signs a version.
    pub fn write(&mut self, draft: &Draft<'_>) -> Object {
        self.write_with(draft, |_| {})
    }

    /// Signs a version after letting `customize` modify its signed fields.
    pub fn write_with(&mut self, draft: &Draft<'_>, customize: impl FnOnce(&mut Object)) -> Object {
        let body = draft
            .body
            .map(|content| Value::from(Object::from([("text", content)])));
        self.sign(draft, body, customize)
    }

    /// Signs a version whose `seen` field lists these access changes.
    pub fn write_with_seen(&mut self, draft: &Draft<'_>, seen: &[ContentId]) -> Object {
        self.write_with(draft, |version| {
            version.insert("seen", ids(seen));
        })
    }

    /// Signs an access change that has seen the access changes in `seen`.
    pub fn change(
        &mut self,
        collection: &str,
        key: &str,
        body: Object,
        seen: &[ContentId],
    ) -> Object {
        let draft = Draft {
            collection,
            retain: true,
            ..Draft::first("", "")
        };
        self.sign(&draft, Some(body.into()), |version| {
            version.insert("key", key);
            version.insert("seen", ids(seen));
        })
    }

    /// Assigns a role to an account, or unassigns it.
    pub fn assign(&mut self, did: &Did, role: &str, assigned: bool, seen: &[ContentId]) -> Object {
        let did = did.to_string();
        let key = record_keys::assign(&did.as_str().into(), &role.into());
        let body = Object::from([
            ("did", Value::from(did)),
            ("role", role.into()),
            ("assigned", assigned.into()),
        ]);
        self.change("sys.assign", &key, body, seen)
    }

    /// Opens an invite, with which anyone who has `secret` can join in `role`.
    pub fn open_invite(&mut self, secret: &[u8; 32], role: &str, seen: &[ContentId]) -> Object {
        let invite = invite_key(secret).did().to_string();
        let key = record_keys::invite(&invite.as_str().into());
        let body = Object::from([
            ("key", Value::from(invite)),
            ("role", role.into()),
            ("open", true.into()),
        ]);
        self.change("sys.invite", &key, body, seen)
    }

    /// Joins with the invite that has this secret.
    pub fn join(&mut self, secret: &[u8; 32], role: &str, seen: &[ContentId]) -> Object {
        let key = record_keys::assign(&self.did.to_string().into(), &role.into());
        let body = join_body(self.space, &self.did, role, secret);
        self.change("sys.assign", &key, body, seen)
    }

    /// Removes an account.
    pub fn remove(&mut self, did: &Did, seen: &[ContentId]) -> Object {
        let did = did.to_string();
        let key = record_keys::remove(&did.as_str().into());
        self.change("sys.remove", &key, Object::from([("did", did)]), seen)
    }

    /// Revokes a device key of the signer's account.
    pub fn revoke(&mut self, device: &Did, seen: &[ContentId]) -> Object {
        let device = device.to_string();
        let key = record_keys::revoke(&device.as_str().into(), &self.did);
        self.change("sys.revoke", &key, Object::from([("key", device)]), seen)
    }

    /// Steps down as a founder. This strikes concurrent access changes by the same account.
    pub fn step_down(&mut self, seen: &[ContentId]) -> Object {
        let did = self.did.to_string();
        let key = record_keys::step_down(&did.as_str().into());
        self.change("sys.stepdown", &key, Object::from([("did", did)]), seen)
    }

    /// Rotates the space's key. Readers must then prove `read_key`.
    pub fn change_key(&mut self, read_key: &Did, seen: &[ContentId]) -> Object {
        let read_key = read_key.to_string();
        let key_id = base64url::encode(&sha256(read_key.as_bytes())[..16]);
        let body = Object::from([("keyId", Value::from(key_id)), ("readKey", read_key.into())]);
        self.change("sys.key", record_keys::SPACE_KEY, body, seen)
    }

    /// Defines a collection.
    pub fn define(&mut self, name: &str, body: Object, seen: &[ContentId]) -> Object {
        self.change("sys.collection", &format!("collection:{name}"), body, seen)
    }

    pub(crate) fn sign(
        &mut self,
        draft: &Draft<'_>,
        body: Option<Value>,
        customize: impl FnOnce(&mut Object),
    ) -> Object {
        let collection = draft
            .prev
            .map_or(draft.collection, |prev| text(prev, "collection"));
        let mut version = Object::from([
            ("author", Value::from(self.did.to_string())),
            ("collection", collection.into()),
            ("space", self.space.to_string().into()),
            (
                "createdAt",
                format!(
                    "2026-03-01T00:{:02}:{:02}.000Z",
                    draft.second / 60 % 60,
                    draft.second % 60
                )
                .into(),
            ),
        ]);

        match draft.prev {
            None => {
                let root = self.did.to_string();
                let mut key = self.protocol.owned_key(&root, collection, draft.name);
                // `sys.*` collections do not allow owned keys (02 §4.1).
                if collection.starts_with("sys.") {
                    key = key.replacen('.', ":", 1);
                }
                version.insert("key", key);
                version.insert("seq", 0u32);
            }
            Some(prev) => {
                let seq = prev.get("seq").and_then(Value::as_u64).expect("seq");
                version.insert("key", text(prev, "key"));
                version.insert("seq", seq + 1);
                version.insert("prev", text(prev, "id"));
                version.insert(
                    "genesis",
                    if seq == 0 {
                        text(prev, "id")
                    } else {
                        text(prev, "genesis")
                    },
                );
            }
        }

        if draft.retain {
            version.insert("retain", true);
        }
        let (n, previous) = self.lines.get(collection).copied().unwrap_or_default();
        let mut log = Object::from([("n", n)]);
        if let Some(previous) = previous {
            log.insert("prev", previous.to_string());
        }
        version.insert("log", log);
        match &body {
            Some(body) => {
                version.insert("bodyHash", ContentId::of(&body.canonical()).to_string());
            }
            None => {
                version.insert("deleted", true);
            }
        }
        customize(&mut version);

        let signed = version.canonical();
        let id = ContentId::of(&signed);
        self.lines.insert(collection.to_owned(), (n + 1, Some(id)));
        version.insert("id", id.to_string());
        version.insert("signature", base64url::encode(&self.key.sign(&signed)));
        if let Some(body) = body {
            version.insert("body", body);
        }
        version
    }
}

/// Returns the string field `name`. Panics if there is none.
pub fn text<'a>(object: &'a Object, name: &str) -> &'a str {
    object
        .get(name)
        .and_then(Value::as_str)
        .expect("a string member")
}

fn ids(ids: &[ContentId]) -> Value {
    let ids = ids.iter().map(|id| Value::from(id.to_string()));
    ids.collect::<Vec<Value>>().into()
}

/// A version's id.
pub fn version_id(version: &Object) -> ContentId {
    ContentId::parse(text(version, "id")).expect("an id")
}

/// A copy of a version without its body.
pub fn to_stub(version: &Object) -> Object {
    let mut stub = version.clone();
    stub.remove("body");
    stub
}
