//! Membership of shallow sets, and the `shallow` field (05 §5.1).

use minca_record::json;
use minca_sync::message::Message;
use minca_sync::shallow::{Depth, is_always_shallow};

use crate::vectors::load_vectors;

#[test]
fn shallow_set_membership_matches_the_upstream_examples() {
    let mut checked = 0;
    for case in load_vectors("upstream/04-05-07.json")["cases"]
        .as_array()
        .unwrap()
    {
        let always = |seq| is_always_shallow("key", seq, case["retain"] == true, false);
        let found: serde_json::Value = match case["kind"].as_str().unwrap() {
            "inShallowSet" => {
                (case["hasBody"] == true || always(case["seq"].as_u64().unwrap())).into()
            }
            "shallowSet" => {
                let last = case["lastSeq"].as_u64().unwrap();
                let has_body = |seq| seq == last && case["lastHasBody"] == true;
                (0..=last)
                    .filter(|seq| has_body(*seq) || always(*seq))
                    .collect()
            }
            _ => continue,
        };
        assert_eq!(found, case["expect"], "{case}");
        checked += 1;
    }
    assert_eq!(checked, 5);
}

#[test]
fn deletes_and_versions_with_line_record_keys_are_always_shallow() {
    assert!(is_always_shallow("key", 3, false, true));
    let hash = "abcdefghijklmnopqrstuvwx27";
    for (key, expected) in [
        (format!("{hash}.line:{hash}"), true),
        (format!("{hash}.line:{hash}a"), false),
        (format!("{hash}.line:{}1", &hash[1..]), false),
        (format!("{hash}.a.line:{hash}"), false),
        (format!("line:{hash}"), false),
    ] {
        assert_eq!(is_always_shallow(&key, 3, false, false), expected, "{key}");
    }
}

#[test]
fn shallow_sets_are_requested_only_by_boolean_true() {
    for fields in [
        r#""type":"hello","sums":{}"#,
        r#""type":"reconcile","id":1,"collection":"a""#,
    ] {
        for value in ["true", "false", "1", r#""true""#] {
            let text = format!(r#"{{"v":8,{fields},"shallow":{value}}}"#);
            let depth = match Message::from_json(json::from_slice(text.as_bytes(), 8).unwrap()) {
                Ok(Message::Hello(hello)) => hello.depth,
                Ok(Message::Reconcile(round)) => round.depth,
                other => panic!("{other:?}"),
            };
            assert_eq!(depth == Depth::Shallow, value == "true");
        }
    }
}
