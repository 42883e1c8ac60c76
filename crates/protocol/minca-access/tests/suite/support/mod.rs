//! Shared test helpers: the test vectors and unsigned versions.

pub mod cases;
pub mod histories;
pub mod model;
pub mod scenario;

use minca_access::{Event, EventError, Kind, parse_event};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::version::{VerifiedVersion, Version};

/// Loads the test vectors of part 03.
pub(crate) fn vectors() -> serde_json::Value {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/access.json"
    );
    let text = std::fs::read(path).expect("the vector file");
    serde_json::from_slice(&text).expect("a JSON file")
}

/// Converts a vector's value to the protocol's JSON type.
pub(crate) fn to_value(value: &serde_json::Value) -> Value {
    let text = serde_json::to_vec(value).expect("a JSON text");
    minca_record::json::from_slice(&text, MAX_MESSAGE_DEPTH).expect("a JSON value")
}

/// A vector's value that must be a string.
pub(crate) fn text(value: &serde_json::Value) -> &str {
    value.as_str().expect("a string")
}

/// The id of a space in the vectors.
pub(crate) fn space(vectors: &serde_json::Value, name: &str) -> ContentId {
    let space = &vectors["spaces"][name];
    let id = space["id"].as_str().expect("an id");
    ContentId::parse(id).expect("a space id")
}

/// The author of unsigned test versions.
pub(crate) fn account() -> Did {
    Did::parse("did:key:zDnaepvP6YSjYyaBgu3v9VSziUgdmpk4t5a4Xw9VVA1e1BEd9").expect("a key")
}

/// The space of unsigned test versions.
pub(crate) fn test_space() -> ContentId {
    ContentId::of(b"some space")
}

/// An unsigned, retained version by [`account`] in [`test_space`], treated as having passed 02 §9
/// steps 1 to 6.
pub(crate) fn unsigned_version(collection: &str, key: &str, body: Value) -> VerifiedVersion {
    let id = ContentId::of(b"some version").to_string();
    let author = account();
    let version = Object::from([
        ("author", Value::from(&*author.to_string())),
        ("collection", collection.into()),
        ("space", (&*test_space().to_string()).into()),
        ("createdAt", "2026-01-02T03:04:05.000Z".into()),
        ("key", key.into()),
        ("seq", 0u32.into()),
        ("log", Object::from([("n", Value::from(0u32))]).into()),
        ("retain", true.into()),
        (
            "bodyHash",
            (&*ContentId::of(&body.canonical()).to_string()).into(),
        ),
        ("body", body),
        ("id", (&*id).into()),
        ("signature", (&*"A".repeat(86)).into()),
    ]);
    VerifiedVersion {
        version: Version::from_json(version.into()).expect("a well-formed version"),
        author,
        root: author,
    }
}

/// Parses `body` as a change in `collection` at record key `key`.
pub(crate) fn parse_kind(
    collection: &str,
    key: &str,
    body: impl Into<Value>,
) -> Result<Kind, EventError> {
    let event = parse_event(
        &unsigned_version(collection, key, body.into()),
        test_space(),
    )?;
    Ok(event.kind)
}

/// Serializes an event in the format of the vectors.
pub(crate) fn event_to_json(event: &Event) -> Value {
    let strings = |list: Vec<String>| -> Value {
        let list: Vec<Value> = list.iter().map(|text| Value::from(&**text)).collect();
        list.into()
    };

    let mut cutoff = Object::new();
    for (key, lines) in event.cutoff.keys() {
        let lines: Object = lines.iter().map(|(name, n)| (name.clone(), *n)).collect();
        cutoff.insert(key.clone(), lines);
    }

    let seen = event.seen.iter().map(ToString::to_string).collect();
    let mut out = Object::from([
        ("id", Value::from(&*event.id.to_string())),
        ("key", (&*event.key).into()),
        ("root", (&*event.root.to_string()).into()),
        ("author", (&*event.author.to_string()).into()),
        ("seen", strings(seen)),
        ("cutoff", cutoff.into()),
        ("kind", event.kind.name().into()),
    ]);

    match &event.kind {
        Kind::Role(role) => {
            out.insert("name", &*role.name);
            if let Some(title) = &role.title {
                out.insert("title", Value::String(title.clone()));
            }
            let grants: Vec<Value> = role
                .grants
                .iter()
                .map(|grant| {
                    minca_record::json::from_slice(&grant.canonical, MAX_MESSAGE_DEPTH)
                        .expect("JSON")
                })
                .collect();
            out.insert("grants", grants);
            let nests = role.nests.iter().map(ToString::to_string).collect();
            out.insert("nests", strings(nests));
        }
        Kind::Assign {
            did,
            role,
            assigned,
            via_invite,
        } => {
            out.insert("did", Value::String(did.clone()));
            out.insert("role", Value::String(role.clone()));
            out.insert("assigned", *assigned);
            if let Some(key) = via_invite {
                out.insert("viaInvite", &*key.to_string());
            }
        }
        Kind::Remove { did } | Kind::StepDown { did } => {
            out.insert("did", Value::String(did.clone()));
        }
        Kind::Invite {
            invite_key,
            role,
            open,
        } => {
            out.insert("inviteKey", Value::String(invite_key.clone()));
            out.insert("role", Value::String(role.clone()));
            out.insert("open", *open);
        }
        Kind::Revoke { target } => {
            out.insert("target", Value::String(target.clone()));
        }
        Kind::Definition { name, deleted } => {
            out.insert("name", &**name);
            out.insert("deleted", *deleted);
        }
        Kind::Key { key_id, read_key } => {
            out.insert("keyId", Value::String(key_id.clone()));
            out.insert("readKey", Value::String(read_key.clone()));
        }
        Kind::Relays { relays } => {
            let relays: Vec<Value> = relays.iter().cloned().map(Value::String).collect();
            out.insert("relays", relays);
        }
        Kind::Keepers { keepers, copies } => {
            let keepers: Vec<Value> = keepers
                .iter()
                .map(|keeper| {
                    let did = Value::String(keeper.did.clone());
                    Object::from([("did", did), ("name", Value::String(keeper.name.clone()))])
                        .into()
                })
                .collect();
            out.insert("keepers", keepers);
            out.insert(
                "copies",
                copies.map_or(Value::Null, |copies| u32::from(copies).into()),
            );
        }
        Kind::Fork {
            writer,
            collection,
            from,
        } => {
            out.insert("writer", &*writer.to_string());
            out.insert("collection", &**collection);
            out.insert("from", *from);
        }
        Kind::Succeed { space } => {
            out.insert("space", &*space.to_string());
        }
    }

    out.into()
}
