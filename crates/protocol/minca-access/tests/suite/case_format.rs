//! Tests for parsing the JSON test case format and for its error messages.

use std::assert_matches;

use crate::support::cases::{cases, differences};
use minca_access::case::{Case, CaseError, JsonType};
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};

const FILE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../tests/data/vectors/access/case-015.json"
);

fn case() -> Object {
    let text = std::fs::read(FILE).unwrap();
    let value = from_slice(&text, MAX_MESSAGE_DEPTH).unwrap();
    value.into_object().unwrap()
}

/// The parse error after setting member `name` of the first element of `list`.
fn error_with(list: &str, name: &str, value: impl Into<Value>) -> String {
    let mut case = case();
    let mut elements = case.get(list).and_then(Value::as_array).unwrap().to_vec();
    let first = elements[0].as_object_mut().unwrap();
    first.insert(name, value);
    case.insert(list, elements);
    Case::from_json(case.into()).unwrap_err().to_string()
}

#[test]
fn parsed_events_and_probes_match_the_file() {
    let (_, parsed) = cases().remove(0);
    let json = case();
    let list = |name| json.get(name).and_then(Value::as_array).unwrap();
    assert_eq!(parsed.events.len(), list("events").len());
    assert_eq!(parsed.probes.len(), list("probes").len());
    assert_eq!(
        parsed.expect.as_ref(),
        json.get("expect").and_then(Value::as_object)
    );
    let has_string = |json: &Value, name, id: &str| {
        let json = json.as_object().and_then(|object| object.get(name));
        json.and_then(Value::as_str) == Some(id)
    };
    for (event, json) in parsed.events.iter().zip(list("events")) {
        assert!(has_string(json, "id", &event.id.to_string()));
        assert!(has_string(json, "key", &event.key));
        assert!(has_string(json, "kind", event.kind.name()));
        assert!(has_string(json, "root", &event.root.to_string()));
        assert!(has_string(json, "author", &event.author.to_string()));
    }
    for (probe, json) in parsed.probes.iter().zip(list("probes")) {
        assert!(has_string(json, "id", &probe.id.to_string()));
        assert!(has_string(json, "collection", &probe.collection));
        assert!(has_string(
            json,
            "op",
            if probe.deletes { "delete" } else { "write" }
        ));
    }
}

#[test]
fn error_reports_the_path_and_expected_value() {
    assert_eq!(
        error_with("events", "did", 7u32),
        "events[0].did: expected a string, found a number"
    );
    assert_eq!(
        error_with("events", "seen", vec![Value::from("b")]),
        "events[0].seen: expected an array of content ids, found an array"
    );
    assert_eq!(
        error_with("events", "role", "another"),
        "events[0].key: expected the record key derived from the event's fields, found a string"
    );
    assert_eq!(
        error_with("probes", "op", "read"),
        "probes[0].op: expected \"write\" or \"delete\", found a string"
    );
    assert_eq!(
        error_with("probes", "n", Value::Null),
        "probes[0].n: expected a whole number from 0 to 2^53 - 1, found null"
    );
}

#[test]
fn error_in_a_grant_reports_the_full_path() {
    let mut case = case();
    let mut events = case
        .get("events")
        .and_then(Value::as_array)
        .unwrap()
        .to_vec();
    let is_role = |event: &Value| event.as_object().unwrap().get("kind") == Some(&"role".into());
    let index = events.iter().position(is_role).unwrap();
    let grant = Object::from([("cmd", "/Record")]);
    let event = events[index].as_object_mut().unwrap();
    event.insert("grants", vec![grant.into()]);
    case.insert("events", events);
    assert_eq!(
        Case::from_json(case.into()).unwrap_err(),
        CaseError::Mismatch {
            path: format!("events[{index}].grants[0].cmd"),
            expected: "a command path",
            found: JsonType::String,
        }
    );
}

#[test]
fn constitution_must_match_the_space_id() {
    let mut case = case();
    let other = minca_record::content_id::ContentId::of(b"another space");
    case.insert("space", other.to_string());
    let error = Case::from_json(case.into()).unwrap_err();
    assert_matches!(error, CaseError::Constitution(_), "{error}");
}

#[test]
fn missing_required_members_are_reported() {
    for name in ["format", "space", "constitution", "events", "probes"] {
        let mut case = case();
        case.remove(name);
        match Case::from_json(case.into()).unwrap_err() {
            CaseError::Mismatch { path, found, .. } => {
                assert_eq!((&*path, found), (name, JsonType::Missing))
            }
            error => panic!("{name}: {error}"),
        }
    }
    let mut case = case();
    case.remove("expect");
    assert_eq!(Case::from_json(case.into()).unwrap().expect, None);
    assert!(Case::from_json(Value::Null).is_err());
}

#[test]
fn only_informational_members_are_ignored() {
    let status = |members: &[(&str, &str)]| -> Object {
        let status: Object = members.iter().copied().collect();
        Object::from([("status", Object::from([("b", status)]))])
    };
    let actual = status(&[("status", "dropped"), ("class", "struck")]);
    let informational = status(&[("status", "dropped"), ("class", "struck"), ("why", "x")]);
    let other = status(&[("status", "dropped"), ("class", "refused")]);
    assert_eq!(differences(&informational, &actual), Vec::<String>::new());
    assert_eq!(
        differences(&other, &actual),
        ["/status/b/class: expected \"refused\", got \"struck\""]
    );
    assert_eq!(differences(&Object::new(), &actual).len(), 1);
    let extra = Object::from([("heads", Value::Array(vec![]))]);
    assert_eq!(differences(&extra, &Object::new()).len(), 1);
}
