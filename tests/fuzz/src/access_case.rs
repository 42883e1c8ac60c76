//! Parses JSON events and probes as an access history case, and checks that replay is
//! deterministic. The other fields are fixed, because a constitution must hash to its id.

use std::sync::LazyLock;

use minca_access::case::{Case, FORMAT};
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};

/// A private space whose only founder also appears in the vectors' cases.
const CONSTITUTION: &str = r#"{"createdAt":"2026-01-01T00:00:00.000Z",
    "encryptionKeyId":"bgk-m-Kq-gEGgJCOOEYNYw","minca":"constitution/1","name":"Chess club",
    "nonce":"AAECAwQFBgcICQoL",
    "readKey":"did:key:zDnaes7SHHEzJcR4LfXNL8UjSMWQ3VMFfQiv6vZzoxgkaCNqt",
    "resolver":"strong-remove/1","roles":[{"grants":[{"cmd":"/","pol":[]}],"name":"admin"},
    {"grants":[{"cmd":"/record","pol":[]}],"name":"member"}],
    "top":{"founders":["did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd"]},
    "visibility":"private"}"#;

/// The fixed fields of every case.
static BASE_CASE: LazyLock<Object> = LazyLock::new(|| {
    let constitution = from_slice(CONSTITUTION.as_bytes(), MAX_MESSAGE_DEPTH).expect("JSON");
    let space = ContentId::of(&constitution.canonical());
    Object::from([
        ("format", Value::from(FORMAT)),
        ("space", space.to_string().into()),
        ("constitution", constitution),
    ])
});

/// Checks one input.
pub fn run(data: &[u8]) {
    let Ok(Value::Object(input)) = from_slice(data, MAX_MESSAGE_DEPTH) else {
        return;
    };
    let mut case = BASE_CASE.clone();
    for name in ["events", "probes"] {
        if let Some(value) = input.get(name) {
            case.insert(name, value.clone());
        }
    }
    let Ok(case) = Case::from_json(case.into()) else {
        return;
    };
    let outcome = case.outcome().canonical();
    assert_eq!(outcome, case.outcome().canonical());
}
