//! Boundary tests for each size limit of access events.

use crate::support::{account, parse_kind, test_space, unsigned_version};
use minca_access::{
    EventError, Kind, MAX_COPIES, MAX_CUTOFF_POSITIONS, MAX_KEEPER_DID_LEN, MAX_KEEPER_NAME_LEN,
    MAX_KEEPERS, MAX_KEY_ID_LEN, MAX_RELAYS, parse_event, record_keys,
};
use minca_record::constitution::{MAX_GRANTS, MAX_NESTS, MAX_TITLE};
use minca_record::json::{Object, Text, Value};
use minca_record::note::MAX_NONCE_LENGTH;

const DID: &str = "did:key:x";

fn strings(count: usize, word: &str) -> Value {
    let list: Vec<Value> = (0..count)
        .map(|n| Value::from(&*format!("{word}{n}")))
        .collect();
    list.into()
}

fn parse_cutoff(cutoff: Value) -> Result<minca_access::Cutoff, EventError> {
    let body = Object::from([("did", DID.into()), ("cutoff", cutoff)]);
    let version = unsigned_version("sys.remove", &record_keys::remove(&DID.into()), body.into());
    parse_event(&version, test_space()).map(|event| event.cutoff)
}

fn cutoff_with_sizes(per_key: [usize; 2]) -> Value {
    let keys = per_key.iter().enumerate().map(|(key, count)| {
        let lines: Object = (0..*count).map(|n| (format!("c{n}"), 1u32)).collect();
        (format!("{DID}{key}"), lines)
    });
    keys.collect::<Object>().into()
}

#[test]
fn cutoff_is_limited_to_1024_positions_in_total() {
    assert_eq!(MAX_CUTOFF_POSITIONS, 1_024);
    assert!(parse_cutoff(cutoff_with_sizes([24, 1_000])).is_ok());
    assert_eq!(
        parse_cutoff(cutoff_with_sizes([25, 1_000])),
        Err(EventError::InvalidCutoff)
    );
}

#[test]
fn cutoff_covers_only_its_line_up_to_its_position() {
    let position =
        |position: Value| Value::from(Object::from([(DID, Object::from([("c", position)]))]));
    let cutoff = parse_cutoff(position(3u32.into())).unwrap();
    let k = Text::from(DID);
    let c = Text::from("c");
    let other = Text::from("d");
    assert!(cutoff.covers(&k, &c, 0) && cutoff.covers(&k, &c, 3));
    assert!(!cutoff.covers(&k, &c, 4));
    assert!(!cutoff.covers(&k, &other, 0) && !cutoff.covers(&c, &c, 0));

    let max = minca_record::json::MAX_SAFE_INTEGER;
    assert!(
        parse_cutoff(position(max.into()))
            .unwrap()
            .covers(&k, &c, max)
    );
    assert_eq!(
        parse_cutoff(position((max + 1).into())),
        Err(EventError::InvalidCutoff)
    );
    assert_eq!(
        parse_cutoff(position(Value::Number(-1.0))),
        Err(EventError::InvalidCutoff)
    );
}

fn keepers(count: usize, did_len: usize, name_len: usize, copies: u32) -> Result<Kind, EventError> {
    let list: Vec<Value> = (0..count)
        .map(|n| {
            let did = format!("{DID}{n:0>width$}", width = did_len - DID.len());
            let name = "n".repeat(name_len);
            Object::from([("did", did), ("name", name)]).into()
        })
        .collect();
    let body = Object::from([("keepers", Value::from(list)), ("copies", copies.into())]);
    parse_kind("sys.keepers", record_keys::KEEPERS, body)
}

#[test]
fn keeper_limits_are_enforced() {
    let copies = u32::from(MAX_COPIES);
    assert!(keepers(MAX_KEEPERS, MAX_KEEPER_DID_LEN, MAX_KEEPER_NAME_LEN, copies).is_ok());
    assert!(keepers(1, 20, 0, 1).is_ok());
    for refused in [
        keepers(MAX_KEEPERS + 1, 20, 1, 1),
        keepers(1, MAX_KEEPER_DID_LEN + 1, 1, 1),
        keepers(1, 20, MAX_KEEPER_NAME_LEN + 1, 1),
        keepers(1, 20, 1, copies + 1),
        keepers(1, 20, 1, 0),
    ] {
        assert_eq!(refused, Err(EventError::InvalidField));
    }
}

#[test]
fn relay_list_is_limited_to_eight() {
    let relays = |count| {
        let body = Object::from([("relays", strings(count, "wss://r"))]);
        parse_kind("sys.relays", record_keys::RELAYS, body)
    };
    assert!(relays(MAX_RELAYS).is_ok());
    assert_eq!(relays(MAX_RELAYS + 1), Err(EventError::InvalidField));
}

#[test]
fn key_id_is_limited_to_64_characters() {
    let change = |len| {
        let body = Object::from([("keyId", "k".repeat(len)), ("readKey", DID.to_owned())]);
        parse_kind("sys.key", record_keys::SPACE_KEY, body)
    };
    assert!(change(MAX_KEY_ID_LEN).is_ok());
    assert_eq!(change(MAX_KEY_ID_LEN + 1), Err(EventError::InvalidField));
}

fn role(title: usize, grants: usize, nests: usize, nonce: usize) -> Result<Kind, EventError> {
    let grant = Object::from([
        ("iss", Value::from(&*account().to_string())),
        ("aud", "role:editor".into()),
        ("sub", (&*format!("space:{}", test_space())).into()),
        ("cmd", "/record".into()),
        ("pol", Value::Array(Vec::new())),
        ("nonce", (&*"n".repeat(nonce)).into()),
    ]);
    let body = Object::from([
        ("name", Value::from("editor")),
        ("title", (&*"t".repeat(title)).into()),
        ("grants", Value::Array(vec![grant.into(); grants])),
        ("nests", strings(nests, "r")),
    ]);
    parse_kind("sys.role", &record_keys::role("editor"), body)
}

#[test]
fn role_definition_limits_are_enforced() {
    assert!(role(MAX_TITLE, MAX_GRANTS, MAX_NESTS, MAX_NONCE_LENGTH).is_ok());
    assert!(role(0, 1, 0, 1).is_ok());
    for refused in [
        role(MAX_TITLE + 1, 1, 0, 1),
        role(0, MAX_GRANTS + 1, 0, 1),
        role(0, 1, MAX_NESTS + 1, 1),
        role(0, 1, 0, MAX_NONCE_LENGTH + 1),
        role(0, 1, 0, 0),
    ] {
        assert_eq!(refused, Err(EventError::InvalidRoleDefinition));
    }
}
