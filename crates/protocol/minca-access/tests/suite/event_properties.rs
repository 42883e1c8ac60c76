//! Property tests for event parsing, with arbitrary and mutated bodies.

use crate::support::{space, test_space, to_value, unsigned_version, vectors};
use minca_access::parse_event;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Text, Value};
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::{VerifiedVersion, Version, check};
use proptest::prelude::*;
use proptest::strategy::ValueTree;

/// The body members that each event kind uses.
const MEMBERS_BY_COLLECTION: [(&str, &[&str]); 11] = [
    ("sys.role", &["name", "title", "grants", "nests"]),
    (
        "sys.assign",
        &["did", "role", "assigned", "invite", "cutoff"],
    ),
    ("sys.remove", &["did", "cutoff"]),
    ("sys.invite", &["key", "role", "open"]),
    ("sys.revoke", &["key", "cutoff"]),
    ("sys.key", &["keyId", "readKey"]),
    ("sys.relays", &["relays"]),
    ("sys.keepers", &["keepers", "copies"]),
    ("sys.fork", &["a", "b"]),
    ("sys.stepdown", &["did", "cutoff"]),
    ("sys.succeed", &["space"]),
];

/// Arbitrary JSON, biased towards the names and values of access bodies.
fn values() -> impl Strategy<Value = Value> {
    let names = prop_oneof![
        prop::sample::select(vec![
            "did",
            "role",
            "assigned",
            "invite",
            "key",
            "signature",
            "cutoff",
            "open",
            "keyId",
            "readKey",
            "relays",
            "keepers",
            "copies",
            "a",
            "b",
            "space",
            "name",
            "title",
            "grants",
            "nests",
            "sealed",
            "iss",
            "aud",
            "sub",
            "cmd",
            "pol",
            "nonce",
            "meta",
            "log",
            "id",
        ])
        .prop_map(Text::from),
        prop::collection::vec(any::<u16>(), 0..4).prop_map(|units| Text::from_utf16(&units)),
    ];

    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<f64>()
            .prop_filter("JSON has finite numbers", |number| number.is_finite())
            .prop_map(Value::Number),
        (0u32..20).prop_map(Value::from),
        prop::sample::select(vec![
            "did:key:x",
            "/",
            "editor",
            "wss://a.example",
            "role:a"
        ])
        .prop_map(Value::from),
        prop::collection::vec(any::<u16>(), 0..6)
            .prop_map(|units| Value::String(Text::from_utf16(&units))),
    ];

    leaf.prop_recursive(4, 40, 6, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::Array),
            prop::collection::vec((names.clone(), inner), 0..6)
                .prop_map(|members| Value::Object(members.into_iter().collect::<Object>())),
        ]
    })
}

/// The valid versions in the vectors, with their spaces.
fn valid_versions() -> Vec<(VerifiedVersion, ContentId)> {
    let vectors = vectors();
    let mut valid = Vec::new();
    for cases in vectors["events"].as_object().unwrap().values() {
        for case in cases.as_array().unwrap() {
            let space = space(&vectors, case["space"].as_str().unwrap());
            if !case["yields"].is_null() && case["version"]["collection"] != "sys.collection" {
                valid.push((check(to_value(&case["version"]), space).unwrap(), space));
            }
        }
    }
    valid
}

fn with_member(verified: &VerifiedVersion, name: &str, value: Value) -> VerifiedVersion {
    let mut object = verified.version.object().clone();
    let mut body = object.remove("body").unwrap().into_object().unwrap();
    body.insert(name, value);
    object.insert("body", body);
    VerifiedVersion {
        version: Version::from_json(object.into()).unwrap(),
        ..verified.clone()
    }
}

/// Strips the parts of a member that do not affect the event: an invite's signature, and a grant's
/// `nonce` and `meta`.
fn normalize(name: &str, value: &Value) -> Value {
    let without = |value: &Value, members: &[&str]| {
        let mut value = value.clone();
        if let Some(object) = value.as_object_mut() {
            for member in members {
                object.remove(member);
            }
        }
        value
    };
    match (name, value) {
        ("invite", _) => without(value, &["signature"]),
        ("nests", Value::Null) => Value::Array(Vec::new()),
        ("grants", Value::Array(grants)) => {
            let grants = grants.iter();
            let grants = grants.map(|grant| without(grant, &["nonce", "meta"]));
            Value::Array(grants.collect())
        }
        _ => value.clone(),
    }
}

proptest! {
    #[test]
    fn parsing_arbitrary_bodies_never_panics(
        collection in prop::sample::select(ACCESS_COLLECTIONS.to_vec()),
        suffix in prop_oneof![Just("space".to_owned()), "[0-9a-f]{40}", "[a-z.]{1,12}"],
        body in values(),
    ) {
        let prefix = collection.strip_prefix("sys.").unwrap();
        let version = unsigned_version(collection, &format!("{prefix}:{suffix}"), body);
        let event = parse_event(&version, test_space());
        if collection == "sys.collection" {
            prop_assert!(event.is_ok());
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn changing_a_member_changes_or_invalidates_the_event() {
    let valid = valid_versions();
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let strategy = values();

    let mut changed = 0;
    let mut rejected = 0;
    for (index, (verified, space)) in valid.iter().enumerate() {
        let before = parse_event(verified, *space).unwrap();
        let collection = verified.version.collection();
        let body = verified.version.body().unwrap().as_object().unwrap();
        let (_, members) = MEMBERS_BY_COLLECTION
            .iter()
            .find(|(name, _)| *name == collection)
            .unwrap();

        for name in *members {
            let Some(old) = body.get(name) else {
                continue;
            };
            let mut replacements: Vec<Value> = (0..20)
                .map(|_| strategy.new_tree(&mut runner).unwrap().current())
                .collect();
            // Also try the well-formed values from other valid bodies.
            replacements.extend(
                valid
                    .iter()
                    .enumerate()
                    .filter_map(|(other, (verified, _))| {
                        let is_comparable =
                            other != index && verified.version.collection() == collection;
                        let body = verified.version.body().unwrap().as_object().unwrap();
                        is_comparable.then(|| body.get(name).cloned()).flatten()
                    }),
            );

            for value in replacements
                .into_iter()
                .filter(|value| normalize(name, value) != normalize(name, old))
            {
                match parse_event(&with_member(verified, name, value), *space) {
                    Ok(after) => {
                        let has_changed =
                            after.kind != before.kind || after.cutoff != before.cutoff;
                        assert!(has_changed, "{collection} {name}");
                        changed += 1;
                    }
                    Err(_) => rejected += 1,
                }
            }
        }
    }

    assert!(
        changed > 50 && rejected > 1_000,
        "{changed} changed, {rejected} rejected"
    );
}
