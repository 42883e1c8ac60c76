//! Collection rules, checked both with and without access to record bodies (02 §7, §8.4, §9.4).

use crate::support::{changed_version, section, string, to_value};
use minca_record::content_id::ContentId;
use minca_record::definition::{Definition, DefinitionStatus, parse_definition};
use minca_record::rules::{BodyAccess, FirstVersion, RuleError, check_final, check_rules};
use minca_record::topics::TagKey;
use minca_record::version::Version;
use serde_json::{Value, json};

const COLLECTION: &str = "app.todo.item";

fn sealed() -> Value {
    json!({"sealed": "AQ", "keyId": "bgk-m-Kq-gEGgJCOOEYNYw"})
}

fn public() -> BodyAccess {
    BodyAccess::Public(TagKey::for_public_space(ContentId::of(b"a space")))
}

fn definition(rules: Value, topics: Value) -> Definition {
    let body = json!({
        "name": COLLECTION, "version": 1, "schema": {}, "rules": rules, "topics": topics,
    });
    parse_definition(&format!("collection:{COLLECTION}"), &to_value(&body)).expect("a definition")
}

fn version(changes: &[(&str, Value)]) -> Version {
    Version::from_json(to_value(&changed_version(changes))).expect("a version")
}

fn edit(changes: &[(&str, Value)]) -> Version {
    let other = json!(ContentId::of(b"first").to_string());
    let mut all = vec![
        ("seq", json!(1)),
        ("prev", other.clone()),
        ("genesis", other),
    ];
    all.extend_from_slice(changes);
    version(&all)
}

fn judge(
    access: &BodyAccess,
    definition: &Definition,
    version: &Version,
    first: Option<&Version>,
) -> Result<(), RuleError> {
    let root = string(&section("records.json", "versions")[0]["version"], "author").to_owned();
    let first = first.map(FirstVersion::from).unwrap_or_default();
    check_final(Some(definition), version)?;
    check_rules(access, Some(definition), version, &root, first)
}

#[test]
fn final_collection_accepts_only_first_versions() {
    let definition = definition(json!({"final": true}), json!([]));
    for access in [public(), BodyAccess::Blind] {
        assert_eq!(judge(&access, &definition, &version(&[]), None), Ok(()));
        assert_eq!(
            judge(&access, &definition, &edit(&[]), None),
            Err(RuleError::Final)
        );
        let delete = [
            ("deleted", json!(true)),
            ("body", "absent".into()),
            ("bodyHash", "absent".into()),
        ];
        assert_eq!(
            judge(&access, &definition, &edit(&delete), None),
            Err(RuleError::Final)
        );
        assert_eq!(judge(&access, &definition, &version(&delete), None), Ok(()));
    }
}

#[test]
fn first_version_under_fixed_or_one_per_must_be_retained() {
    for rules in [json!({"fixed": ["text"]}), json!({"onePer": ["text"]})] {
        let definition = definition(rules, json!([]));
        let judged = judge(&BodyAccess::Blind, &definition, &version(&[]), None);
        assert_eq!(judged, Err(RuleError::NotRetained));
        let retained = version(&[("retain", json!(true))]);
        assert_eq!(
            judge(&BodyAccess::Blind, &definition, &retained, None),
            Ok(())
        );
        assert_eq!(
            judge(&BodyAccess::Blind, &definition, &edit(&[]), None),
            Ok(())
        );
        let delete = [
            ("deleted", json!(true)),
            ("body", "absent".into()),
            ("bodyHash", "absent".into()),
        ];
        assert_eq!(
            judge(&public(), &definition, &version(&delete), None),
            Ok(())
        );
    }
}

#[test]
fn one_per_applies_only_to_readable_first_versions() {
    let definition = definition(json!({"onePer": ["text"]}), json!([]));
    let first = version(&[("retain", json!(true))]);
    assert_eq!(
        judge(&public(), &definition, &first, None),
        Err(RuleError::OnePer)
    );
    assert_eq!(judge(&BodyAccess::Blind, &definition, &first, None), Ok(()));
    let stub = version(&[("retain", json!(true)), ("body", "absent".into())]);
    assert_eq!(judge(&public(), &definition, &stub, None), Ok(()));
    assert_eq!(judge(&public(), &definition, &edit(&[]), None), Ok(()));
}

#[test]
fn fixed_applies_when_both_bodies_are_readable() {
    let definition = definition(json!({"fixed": ["a", "b"]}), json!([]));
    let body = |body: Value| ("body", body);
    let first = version(&[("retain", json!(true)), body(json!({"a": 1, "c": 1}))]);
    let judge_edit = |access: &BodyAccess, value: Value, first: &Version| {
        judge(access, &definition, &edit(&[body(value)]), Some(first))
    };
    for access in [public(), BodyAccess::Blind] {
        assert_eq!(
            judge_edit(&access, json!({"a": 1.0, "c": 2}), &first),
            Ok(())
        );
        for changed in [
            json!({"a": 2}),
            json!({}),
            json!({"a": 1, "b": null}),
            json!("a"),
        ] {
            assert_eq!(judge_edit(&access, changed, &first), Err(RuleError::Fixed));
        }
        // `fixed` is not enforced if the first version is not retained or has no body.
        let unretained = version(&[body(json!({"a": 1}))]);
        assert_eq!(judge_edit(&access, json!({"a": 2}), &unretained), Ok(()));
        let stub = version(&[("retain", json!(true)), ("body", "absent".into())]);
        assert_eq!(judge_edit(&access, json!({"a": 2}), &stub), Ok(()));
        assert_eq!(
            judge(
                &access,
                &definition,
                &edit(&[("body", "absent".into())]),
                Some(&first)
            ),
            Ok(())
        );
    }
    // A sealed body is unreadable in a public space too.
    assert_eq!(judge_edit(&public(), sealed(), &first), Ok(()));
    assert_eq!(judge_edit(&BodyAccess::Blind, sealed(), &first), Ok(()));
}

#[test]
fn tags_are_checked_when_body_and_key_are_available() {
    let definition = definition(json!({}), json!(["text"]));
    let untagged = version(&[]);
    assert_eq!(
        judge(&public(), &definition, &untagged, None),
        Err(RuleError::Tags)
    );
    assert_eq!(
        judge(&BodyAccess::Blind, &definition, &untagged, None),
        Ok(())
    );
    let stub = version(&[("body", "absent".into())]);
    assert_eq!(judge(&public(), &definition, &stub, None), Ok(()));
    let no_value = version(&[("body", json!({"text": null}))]);
    assert_eq!(judge(&public(), &definition, &no_value, None), Ok(()));
}

#[test]
fn rules_are_skipped_for_system_and_undefined_collections() {
    let all = definition(
        json!({"final": true, "fixed": ["a"], "onePer": ["a"]}),
        json!(["text"]),
    );
    let profile = [("collection", json!("sys.profile"))];
    assert_eq!(judge(&public(), &all, &version(&profile), None), Ok(()));
    assert_eq!(judge(&public(), &all, &edit(&profile), None), Ok(()));
    let anything = edit(&[("tags", json!(["AAAAAAAAAAAAAAAAAAAAAA"]))]);
    assert_eq!(check_final(None, &anything), Ok(()));
    assert_eq!(
        check_rules(&public(), None, &anything, "", FirstVersion::default()),
        Ok(())
    );
}

#[test]
fn definitions_are_valid_absent_unreadable_or_contested() {
    let status = |changes: &[(&str, Value)]| {
        let mut all = vec![
            ("collection", json!("sys.collection")),
            ("key", json!("collection:app.a")),
            ("body", json!({"name": "app.a", "version": 1, "schema": {}})),
        ];
        all.extend_from_slice(changes);
        let version = version(&all);
        DefinitionStatus::from_version(&version, version.body())
    };
    let valid = status(&[]);
    assert!(valid.definition().is_some());
    assert_eq!(
        status(&[("key", json!("collection:app.b"))]),
        DefinitionStatus::Absent
    );
    let delete = status(&[
        ("deleted", json!(true)),
        ("body", "absent".into()),
        ("bodyHash", "absent".into()),
    ]);
    assert_eq!(delete, DefinitionStatus::Absent);
    assert_eq!(
        DefinitionStatus::resolve([valid.clone(), delete.clone()]),
        DefinitionStatus::Contested
    );
    // `sealed` and `keyId` make a body unreadable whatever else it has.
    let both = json!({"name": "app.a", "version": 1, "schema": {}, "sealed": "AQ", "keyId": "x"});
    for body in ["absent".into(), json!(null), sealed(), both] {
        let rivals = [valid.clone(), delete.clone(), status(&[("body", body)])];
        assert_eq!(
            DefinitionStatus::resolve(rivals),
            DefinitionStatus::Unreadable
        );
    }
}

#[test]
fn a_collection_has_at_most_8_topics() {
    let topic_count = |count: usize| {
        let topics: Vec<String> = (0..count).map(|i| format!("t{i}")).collect();
        let body = json!({"name": "app.a", "version": 1, "schema": {}, "topics": topics});
        parse_definition("collection:app.a", &to_value(&body))
            .map(|definition| definition.topics.len())
    };
    assert_eq!(topic_count(8), Ok(8));
    assert!(topic_count(9).is_err());
}

#[test]
fn malformed_tags_are_judged_as_clients_judge_them() {
    for (tags, without_topics, with_topics) in [
        (json!(null), true, true),
        (json!(""), true, true),
        (json!(7), true, false),
        (json!("x"), false, false),
        (json!([7]), false, false),
    ] {
        let version = version(&[("tags", tags.clone())]);
        let passes =
            |topics| judge(&public(), &definition(json!({}), topics), &version, None).is_ok();
        assert_eq!(passes(json!([])), without_topics, "{tags}");
        assert_eq!(passes(json!(["unset"])), with_topics, "{tags}");
    }
}
