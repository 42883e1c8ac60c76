//! Boundary tests for every limit on a version's shape (02 §4.6, §10).

use crate::support::{changed_version, section, to_value};
use minca_record::version::Version;
use serde_json::{Value, json};

const MAX_INTEGER: u64 = (1 << 53) - 1;

/// The shape error's reason code for a version with these changes, if any.
fn rejection_reason(changes: &[(&str, Value)]) -> Option<&'static str> {
    Version::from_json(to_value(&changed_version(changes)))
        .err()
        .map(|error| error.reason())
}

fn id(name: &str) -> Value {
    minca_record::content_id::ContentId::of(name.as_bytes())
        .to_string()
        .into()
}

fn repeated(count: usize, element: Value) -> Value {
    Value::Array(vec![element; count])
}

/// A member name, a valid value, an invalid value and the expected reason code.
type Limit = (&'static str, Value, Value, &'static str);

#[test]
fn limits_are_enforced_at_their_boundaries() {
    let link = json!({"rel": "about", "to": "x"});
    let link_with = |rel: &str, to: &str| json!([{"rel": rel, "to": to}]);
    let limits: Vec<Limit> = vec![
        ("collection", "\0".into(), json!(1), "bad-collection"),
        (
            "createdAt",
            "x".repeat(100).into(),
            json!(1),
            "bad-created-at",
        ),
        (
            "key",
            "k".repeat(128).into(),
            "k".repeat(129).into(),
            "bad-key",
        ),
        (
            "seen",
            repeated(64, id("a")),
            repeated(65, id("a")),
            "bad-seen",
        ),
        ("seen", json!(["x"]), json!([""]), "bad-seen"),
        ("bodyHash", "x".into(), "".into(), "bad-body"),
        (
            "bodyHash",
            "x".repeat(128).into(),
            "x".repeat(129).into(),
            "bad-body",
        ),
        (
            "links",
            repeated(32, link.clone()),
            repeated(33, link),
            "bad-links",
        ),
        (
            "links",
            link_with(&"r".repeat(64), "x"),
            link_with(&"r".repeat(65), "x"),
            "bad-links",
        ),
        (
            "links",
            link_with("r", &"k".repeat(128)),
            link_with("r", &"k".repeat(129)),
            "bad-links",
        ),
        ("deleted", "absent".into(), json!(false), "bad-flag"),
        ("retain", json!(true), json!(1), "bad-flag"),
        ("log", json!({"n": 0}), json!({"n": -1}), "bad-log"),
        (
            "log",
            json!({"n": MAX_INTEGER, "prev": id("a")}),
            json!({"n": MAX_INTEGER + 1, "prev": id("a")}),
            "bad-log",
        ),
        (
            "log",
            json!({"n": 0}),
            json!({"n": 0, "prev": null}),
            "bad-log",
        ),
        ("proof", json!({}), json!([]), "bad-proof"),
        ("space", "absent".into(), json!(1), "wrong-space"),
    ];
    for (name, inside, outside, reason) in limits {
        assert_eq!(
            rejection_reason(&[(name, inside.clone())]),
            None,
            "{name} {inside}"
        );
        // The space is not part of the shape check.
        let expected = (reason != "wrong-space").then_some(reason);
        assert_eq!(
            rejection_reason(&[(name, outside.clone())]),
            expected,
            "{name} {outside}"
        );
    }
}

#[test]
fn seq_is_limited_to_safe_integers() {
    let with_seq =
        |seq: Value| rejection_reason(&[("seq", seq), ("prev", id("p")), ("genesis", id("g"))]);
    assert_eq!(with_seq(json!(1)), None);
    assert_eq!(with_seq(json!(1.0)), None);
    assert_eq!(with_seq(json!(MAX_INTEGER)), None);
    assert_eq!(with_seq(json!(MAX_INTEGER + 1)), Some("bad-seq"));
    assert_eq!(with_seq(json!(0)), Some("bad-chain"));
}

#[test]
fn version_cannot_reference_itself() {
    let own_id = section("records.json", "versions")[0]["id"].clone();
    let chain = |prev: &Value, genesis: &Value| {
        rejection_reason(&[
            ("seq", json!(1)),
            ("prev", prev.clone()),
            ("genesis", genesis.clone()),
        ])
    };
    assert_eq!(chain(&id("p"), &id("g")), None);
    assert_eq!(chain(&own_id, &id("g")), Some("bad-chain"));
    assert_eq!(chain(&id("p"), &own_id), Some("bad-chain"));
    assert_eq!(
        rejection_reason(&[("log", json!({"n": 1, "prev": own_id}))]),
        Some("bad-log")
    );
}

#[test]
fn delete_must_have_no_body() {
    let delete = |body: Value, hash: Value| {
        rejection_reason(&[("deleted", json!(true)), ("body", body), ("bodyHash", hash)])
    };
    assert_eq!(delete("absent".into(), "absent".into()), None);
    assert_eq!(delete(Value::Null, "absent".into()), None);
    assert_eq!(delete(json!({}), "absent".into()), Some("bad-body"));
    assert_eq!(delete("absent".into(), id("x")), Some("bad-body"));
}

#[test]
fn shape_checks_run_in_protocol_order() {
    // Start with every member invalid, then fix them one at a time in check order.
    let mut changes: Vec<(&str, Value)> = [
        "id",
        "author",
        "collection",
        "createdAt",
        "key",
        "seq",
        "prev",
        "seen",
        "retain",
        "bodyHash",
        "links",
        "log",
        "proof",
        "signature",
    ]
    .map(|name| (name, json!(-1)))
    .to_vec();
    let reasons = [
        "bad-id",
        "bad-author",
        "bad-collection",
        "bad-created-at",
        "bad-key",
        "bad-seq",
        "bad-chain",
        "bad-seen",
        "bad-flag",
        "bad-body",
        "bad-links",
        "bad-log",
        "bad-proof",
        "bad-signature-form",
    ];
    for expected in reasons {
        assert_eq!(rejection_reason(&changes), Some(expected));
        changes.remove(0);
    }
    assert_eq!(rejection_reason(&changes), None);
}

#[test]
fn lone_surrogates_are_accepted_in_unrestricted_strings() {
    let text = serde_json::to_string(&changed_version(&[])).unwrap();
    let parse_with = |name: &str, value: &str| {
        let text = format!(
            "{},\"{name}\":\"{value}\"}}",
            text.strip_suffix('}').unwrap()
        );
        let value = minca_record::json::from_slice(text.as_bytes(), 128).unwrap();
        Version::from_json(value).map_err(|error| error.reason())
    };
    assert!(parse_with("author", r"did:key:\ud800").is_ok());
    assert!(parse_with("createdAt", r"\udfff").is_ok());
    assert!(parse_with("more", r"\ud800").is_ok());
    assert_eq!(
        parse_with("collection", r"a\ud800").err(),
        Some("bad-collection")
    );
    assert_eq!(parse_with("key", r"a\ud800").err(), Some("bad-key"));
    assert_eq!(parse_with("createdAt", r"\udfff").unwrap().item().0, 0);
}
