//! The record keys of each supported version (02 §4.1). The expected keys are those that
//! upstream's library derives.

use minca_record::definition::{DefinitionStatus, parse_definition};
use minca_record::json::{Object, Value};
use minca_record::one_per::{OnePerKey, derived_keys};
use minca_record::protocol::Protocol;
use minca_record::record_key::{is_line_key, is_record_key, is_shared_key};
use minca_record::rules::{BodyAccess, FirstVersion, RuleError, check_rules};
use minca_record::segment::{SegmentWriter, parse_segment};
use minca_record::topics::TagKey;
use minca_record::version::{Version, check_owner};
use proptest::prelude::*;
use serde_json::json;

use crate::support::{changed_version, to_value};

const ROOT: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
const DIGEST: &str = "0123456789abcdef0123456789abcdef01234567";

fn first_version(collection: &str, key: &str) -> Version {
    let changes = [
        ("author", json!(ROOT)),
        ("collection", json!(collection)),
        ("key", json!(key)),
        ("retain", json!(true)),
        ("body", json!({"poll": 1})),
    ];
    Version::from_json(to_value(&changed_version(&changes))).unwrap()
}

#[test]
fn keys_match_the_vectors() {
    let vectors = [
        (8, "app.note", "qovqsjh67br54lk2vzutwcypue", ""),
        (8, "app.é|x", "qovqsjh67br54lk2vzutwcypue", ""),
        (
            9,
            "app.note",
            "zdw35wj54vyq7iyptmwfujf7lu",
            "o47mithalihucqailci33eqxne.",
        ),
        (
            9,
            "app.é|x",
            "4kzg7e7usrjhrqriq255ffumwa",
            "wm2c6amj6k37ip5uogq6zu25ei.",
        ),
    ];
    for (number, collection, owner, infix) in vectors {
        let protocol = Protocol::from_number(number).unwrap();
        assert_eq!(
            protocol.owned_key(ROOT, collection, "x"),
            format!("{owner}.x")
        );
        assert_eq!(
            protocol.shared_key(collection, DIGEST),
            format!("one:{infix}{DIGEST}")
        );
    }

    assert!(is_line_key(
        "qovqsjh67br54lk2vzutwcypue.line:ks3flfig6icitkdkdglhk3vm7m"
    ));
    assert!(is_line_key("zdw35wj54vyq7iyptmwfujf7lu.line"));
    for name in ["lines", "line:", "line:x", "x.line"] {
        assert!(!is_line_key(&format!("zdw35wj54vyq7iyptmwfujf7lu.{name}")));
    }
}

#[test]
fn a_key_that_names_its_collection_is_refused_in_another() {
    let owned = Protocol::LATEST.owned_key(ROOT, "app.note", "x");
    let shared = Protocol::LATEST.shared_key("app.note", DIGEST);
    for key in [owned, shared] {
        assert!(check_owner(&first_version("app.note", &key)).is_ok());
        assert!(check_owner(&first_version("app.other", &key)).is_err());
    }
}

#[test]
fn only_a_key_that_names_no_collection_is_reserved_for_one_per() {
    for protocol in Protocol::ALL {
        let owned = protocol.owned_key(ROOT, "app.note", &format!("one:{DIGEST}"));
        for key in [owned, protocol.shared_key("app.note", DIGEST)] {
            let verdict = DefinitionStatus::Absent.check(&first_version("app.note", &key));
            assert_eq!(verdict.is_err(), protocol.number == 8, "{key}");
        }
    }
}

#[test]
fn one_per_accepts_the_key_of_every_version_and_no_other() {
    let space = first_version("app.vote", "x").space().unwrap();
    let access = BodyAccess::Public(TagKey::for_public_space(space));
    for parts in [json!(["poll"]), json!(["@author", "poll"])] {
        let body =
            json!({"name": "app.vote", "version": 1, "schema": {}, "rules": {"onePer": parts}});
        let definition = parse_definition("collection:app.vote", &to_value(&body)).unwrap();
        let parts = definition.rules.one_per.as_ref().unwrap();
        for (poll, expected) in [(1u32, Ok(())), (2, Err(RuleError::OnePer))] {
            let body = Value::from(Object::from([("poll", poll)]));
            let secret = OnePerKey::for_public_space(space);
            for key in derived_keys(&secret, "app.vote", parts, ROOT, &body, &[]).unwrap() {
                let version = first_version("app.vote", &key);
                let first = FirstVersion::default();
                assert!(check_owner(&version).is_ok());
                assert_eq!(
                    check_rules(&access, Some(&definition), &version, ROOT, first),
                    expected
                );
            }
        }
    }
}

#[test]
fn segments_of_every_supported_version_are_read_and_reproduced() {
    for number in 7..=10 {
        let segment = format!(r#"{{"v":{number},"versions":[{{"id":"x"}}]}}"#).into_bytes();
        let is_supported = Protocol::from_number(number).is_some();
        assert_eq!(parse_segment(&segment).is_some(), is_supported);
        let mut writer = SegmentWriter::in_format_of(&segment);
        writer.push(br#"{"id":"x"}"#);
        assert_eq!(writer.finish() == segment, is_supported);
    }
}

proptest! {
    #[test]
    fn every_form_is_allowed_outside_sys_and_refused_in_it(
        name in "[a-z0-9:._-]{1,101}",
        digest in "[0-9a-f]{40}",
        collection in "[a-z]{1,20}",
    ) {
        for protocol in Protocol::ALL {
            for prefix in ["app", "sys"] {
                let collection = format!("{prefix}.{collection}");
                let shared = protocol.shared_key(&collection, &digest);
                prop_assert!(is_shared_key(&shared) && is_record_key(&shared));
                for key in [protocol.owned_key(ROOT, &collection, &name), shared] {
                    prop_assert_eq!(Protocol::allowing(&key, ROOT, &collection), Some(protocol));
                    let verdict = check_owner(&first_version(&collection, &key));
                    prop_assert_eq!(verdict.is_ok(), prefix == "app");
                }
            }
        }
    }
}
