//! Definitions, `onePer` keys and topics (02 §6–§8).

use crate::support::{id, list, section, string, to_value};
use minca_record::definition::{Rules, parse_definition};
use minca_record::derive::SpaceKey;
use minca_record::hex;
use minca_record::json::Value;
use minca_record::links::Link;
use minca_record::one_per::{OnePerKey, derived_keys};
use minca_record::topics::{TagKey, Topic, tags};
use serde_json::Value as Case;

#[test]
fn definition_validity_matches_the_vectors() {
    let cases = section("records.json", "definitions");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 34);
    for case in cases {
        let parsed = parse_definition(string(case, "key"), &to_value(&case["body"]));
        assert_eq!(parsed.is_ok(), case["valid"] == true, "{}", case["name"]);
        let reason = parsed.err().map(|error| error.reason());
        assert_eq!(reason, case["reason"].as_str(), "{}", case["name"]);
    }
}

fn parse_links(list: &Value) -> Vec<Link<'_>> {
    let links = list.as_array().unwrap().iter();
    links
        .map(|link| Link::from_json(link).expect("a link"))
        .collect()
}

fn parse_space_key(hex: &str) -> SpaceKey {
    SpaceKey::new(hex::decode_exact(hex).expect("32 bytes"))
}

#[test]
fn one_per_keys_match_the_vectors() {
    let cases = section("records.json", "onePer");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 11);
    for case in cases {
        let rules: Case = [("onePer", case["onePer"].clone())].into_iter().collect();
        let parts = Rules::from_json(&to_value(&rules))
            .unwrap()
            .one_per
            .unwrap();
        let key = match case["firstSpaceKey"].as_str() {
            None => OnePerKey::for_public_space(id(case, "space")),
            Some(first) => OnePerKey::from_first_space_key(&parse_space_key(first)),
        };
        let body = to_value(&case["body"]);
        let links = to_value(&case["links"]);
        let links = parse_links(&links);
        let derived = derived_keys(
            &key,
            string(case, "collection"),
            &parts,
            string(case, "root"),
            &body,
            &links,
        );
        let derived = derived.map(|[oldest, ..]| oldest);
        assert_eq!(derived.as_deref(), case["key"].as_str(), "{}", case["name"]);
    }
}

#[test]
fn tags_match_the_vectors() {
    let topics = section("records.json", "topics");
    let public = &topics["public"];
    let private = &topics["private"];
    let public_key = TagKey::for_public_space(id(public, "space"));
    assert_eq!(hex::encode(public_key.as_bytes()), string(public, "tagKey"));
    let private_key = TagKey::from_space_key(&parse_space_key(string(private, "spaceKey")));
    assert_eq!(
        hex::encode(private_key.as_bytes()),
        string(private, "tagKey")
    );

    let cases = list(&topics, "cases");
    assert!(cases.len() >= 8, "{}", cases.len());
    for case in cases {
        let topics: Vec<Topic> = list(case, "topics")
            .iter()
            .map(|topic| Topic::parse(topic.as_str().unwrap()).expect("a topic"))
            .collect();
        let body = to_value(&case["body"]);
        let links = to_value(&case["links"]);
        let links = parse_links(&links);
        for (key, expected) in [(&public_key, "publicTags"), (&private_key, "privateTags")] {
            let collection = string(case, "collection");
            let tags = tags(key, collection, &topics, &body, &links);
            let expected: Vec<&str> = list(case, expected)
                .iter()
                .filter_map(Case::as_str)
                .collect();
            assert!(tags.iter().eq(expected.iter()), "{case}");
        }
    }
}

#[test]
fn topic_must_be_a_short_path_or_a_link_role() {
    let part = "a".repeat(64);
    for good in [
        "a",
        "_",
        "a_1.B",
        &format!("{part}.{part}.{part}.{part}"),
        "link:a1",
    ] {
        assert!(Topic::parse(good).is_some(), "{good}");
    }
    for bad in [
        "",
        "1",
        "a.",
        ".a",
        "a.b.c.d.e",
        &format!("{part}a"),
        "link:",
        "link:A",
        "a-b",
        "é",
    ] {
        assert_eq!(Topic::parse(bad), None, "{bad}");
    }
}
