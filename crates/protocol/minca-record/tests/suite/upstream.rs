//! Runs the upstream example values for parts 01 to 03.

use minca_record::command::{covers, is_command};
use minca_record::content_id::ContentId;
use minca_record::definition::{Rules, parse_definition};
use minca_record::derive::{SpaceKey, account_key, contact_key, identity_key, member_key};
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::links::Link;
use minca_record::note::Note;
use minca_record::one_per::{OnePerKey, derived_keys};
use minca_record::policy::{Pattern, Policy, Selector};
use minca_record::protocol::Protocol;
use minca_record::requirement::Requirement;
use minca_record::topics::{TagKey, Topic, tags};
use minca_record::{envelope, hex, version};
use serde_json::Value as Case;

use crate::support::{id, section, string, to_object, to_value};

#[test]
fn every_published_example_is_reproduced() {
    let cases = section("upstream/01-02-03.json", "cases");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 124);
    for case in cases {
        assert_eq!(evaluate(case), to_value(&case["expect"]), "{case}");
    }
}

fn bytes<const LENGTH: usize>(case: &Case, name: &str) -> [u8; LENGTH] {
    hex::decode_exact(string(case, name)).unwrap()
}

fn evaluate(case: &Case) -> Value {
    let text = |name| string(case, name);
    let value = |name: &str| to_value(&case[name]);
    let seed = || bytes::<16>(case, "seed");
    let arguments = || to_object(&case["args"]);
    let note = || Note::check(&value("note"), &Did::parse(text("author")).unwrap());
    let selector = || Selector::parse(text("selector"));
    let policy = || Policy::from_json(&value("policy"));
    match text("kind") {
        "rootDid" => identity_key(&seed()).did().to_string().into(),
        "rootScalar" => hex::encode(&identity_key(&seed()).scalar()).into(),
        "contactScalar" => hex::encode(&contact_key(&seed()).scalar()).into(),
        "accountKey" => hex::encode(&account_key(&seed())).into(),
        "memberScalar" => {
            hex::encode(&member_key(&account_key(&seed()), text("space")).scalar()).into()
        }
        "didRoundTrip" => Did::parse(text("did")).unwrap().to_string().into(),
        "envelope" => seal(case).into(),
        "noteValid" => note().is_ok().into(),
        "noteInTime" => note()
            .unwrap()
            .is_valid_at(case["at"].as_u64().unwrap())
            .into(),
        "noteGrants" => Value::from(note().unwrap().grants(&Requirement {
            command: text("command"),
            space: case["inSpace"].as_str(),
            arguments: arguments(),
        })),
        "contentId" => ContentId::of(&value("value").canonical())
            .to_string()
            .into(),
        "canonical" => {
            let parsed = json::from_slice(text("json").as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
            String::from_utf8(parsed.canonical()).unwrap().into()
        }
        "versionValid" => Value::from(version::check(value("version"), id(case, "space")).is_ok()),
        "ownedKey" => Protocol::ALL[0]
            .owned_key(text("root"), "", text("name"))
            .into(),
        "onePerKey" => one_per_key(case, &links(&value("links"))).into(),
        "tag" => tag(case, &links(&value("links"))).into(),
        "definitionValid" => parse_definition(text("key"), &value("body")).is_ok().into(),
        "commandValid" => value("command").as_text().is_some_and(is_command).into(),
        "covers" => covers(&text("granted").into(), text("command")).into(),
        "select" => match selector().unwrap().select(&arguments()) {
            Some(found) => Object::from([("value", found)]).into(),
            None => "no-data".into(),
        },
        "selectorValid" => selector().is_ok().into(),
        "policyValid" => policy().is_ok().into(),
        "policyHolds" => policy().unwrap().holds(&arguments()).into(),
        "like" => Value::from(Pattern::new(&text("pattern").into()).matches(&text("text").into())),
        other => panic!("unknown kind {other}"),
    }
}

fn links(list: &Value) -> Vec<Link<'_>> {
    let list = list.as_array().unwrap();
    list.iter()
        .map(|link| Link::from_json(link).unwrap())
        .collect()
}

fn seal(case: &Case) -> String {
    let sealed = envelope::seal(
        &bytes(case, "key"),
        string(case, "label"),
        &to_object(&case["bound"]),
        string(case, "plaintext").as_bytes(),
        bytes(case, "nonce"),
    );
    hex::encode(&sealed.unwrap())
}

fn one_per_key(case: &Case, links: &[Link<'_>]) -> String {
    let key = match case.get("firstSpaceKey") {
        Some(_) => OnePerKey::from_first_space_key(&SpaceKey::new(bytes(case, "firstSpaceKey"))),
        None => OnePerKey::for_public_space(id(case, "space")),
    };
    let parts = Rules::from_json(&to_value(&case["rules"]))
        .unwrap()
        .one_per
        .unwrap();
    let collection = string(case, "collection");
    let root = string(case, "root");
    let [oldest, ..] = derived_keys(
        &key,
        collection,
        &parts,
        root,
        &to_value(&case["body"]),
        links,
    )
    .unwrap();
    oldest
}

fn tag(case: &Case, links: &[Link<'_>]) -> String {
    let key = TagKey::for_public_space(id(case, "space"));
    let topics = [Topic::parse(string(case, "topic")).unwrap()];
    let body = to_value(&case["body"]);
    tags(&key, string(case, "collection"), &topics, &body, links)
        .into_iter()
        .collect::<String>()
}
