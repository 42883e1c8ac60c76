//! The fixed keys, names, grants and bodies from which histories are generated.

use std::sync::LazyLock;

use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Text, Value, from_slice};
use minca_record::signing::SigningKey;

const ACCOUNTS: usize = 6;
/// Device keys per account.
const DEVICES: usize = 2;
const INVITES: usize = 2;
const READ_KEYS: usize = 4;

static KEYS: LazyLock<Vec<Did>> = LazyLock::new(|| {
    let count = ACCOUNTS * (1 + DEVICES) + INVITES + READ_KEYS;
    let key = |number: usize| SigningKey::from_uniform(&[number as u8 + 1; 48]).did();
    (0..count).map(key).collect()
});

pub(super) fn accounts() -> &'static [Did] {
    &KEYS[..ACCOUNTS]
}

/// All account keys, followed by all device keys.
pub(super) fn keys() -> &'static [Did] {
    &KEYS[..ACCOUNTS * (1 + DEVICES)]
}

pub(super) fn invites() -> &'static [Did] {
    &KEYS[ACCOUNTS * (1 + DEVICES)..][..INVITES]
}

pub(super) fn read_keys() -> &'static [Did] {
    &KEYS[ACCOUNTS * (1 + DEVICES) + INVITES..]
}

pub(super) fn text(did: &Did) -> Text {
    did.to_string().into()
}

/// A value for account fields that is not a valid DID.
pub(super) const INVALID_DID: &str = "did:key:x";

pub(super) const ROLES: [&str; 4] = ["admin", "mod", "member", "own"];
pub(super) const COLLECTIONS: [&str; 4] = ["app.chat", "app.notes", "sys.profile", "sys.remove"];

/// Grants whose policies cover each policy argument.
pub(super) const GRANTS: [(&str, &str); 24] = [
    ("/", "[]"),
    ("/role", "[]"),
    ("/role/assign", "[]"),
    ("/role/assign", r#"[["!=", ".role", "admin"]]"#),
    ("/role/assign", r#"[["==", ".self", false]]"#),
    ("/role/assign", r#"[["==", ".roles", []]]"#),
    ("/role/unassign", "[]"),
    ("/role/unassign", r#"[["==", ".self", false]]"#),
    ("/member/remove", "[]"),
    (
        "/member/remove",
        r#"[["not", ["any", ".roles", ["==", ".", "admin"]]]]"#,
    ),
    ("/role/define", "[]"),
    ("/role/define", r#"[["==", ".role", "member"]]"#),
    ("/collection/define", "[]"),
    (
        "/collection/define",
        r#"[["==", ".collection", "app.notes"]]"#,
    ),
    ("/record", "[]"),
    ("/record/write", r#"[["==", ".collection", "app.chat"]]"#),
    ("/record/write", r#"[["==", ".body.kind", "note"]]"#),
    (
        "/record/write",
        r#"[["not", ["==", ".body.kind", "note"]]]"#,
    ),
    (
        "/record/write",
        r#"[["or", [["==", ".body.size", 3], ["==", ".byCreator", true]]]]"#,
    ),
    ("/record/delete", r#"[["==", ".byCreator", true]]"#),
    ("/key/change", "[]"),
    ("/space", "[]"),
    ("/space/succeed", "[]"),
    ("/app/own", "[]"),
];

/// One of [`GRANTS`], as JSON.
pub(super) fn grant(number: usize) -> Value {
    let (cmd, pol) = GRANTS[number % GRANTS.len()];
    json(&format!(r#"{{"cmd": "{cmd}", "pol": {pol}}}"#))
}

const BODIES: [&str; 4] = [
    r#"{"kind": "note"}"#,
    r#"{"kind": "photo", "size": 3}"#,
    r#""text""#,
    "null",
];

/// One of [`BODIES`], or `None`.
pub(super) fn body(number: usize) -> Option<Value> {
    BODIES
        .get(number % (BODIES.len() + 1))
        .map(|body| json(body))
}

fn json(text: &str) -> Value {
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).expect("JSON")
}
