//! Explanations of every verdict on a version outside the access collections, by protocol step.

use explain::{BodyFacts, DefinitionFacts, Explanation, RecordFacts};
use minca_client::{Write, access};
use minca_record::content_id::ContentId;
use minca_record::definition::KeyPart;
use minca_record::hash::hex40;
use minca_record::json::{Object, Value};
use minca_record::one_per::{OnePerKey, derived_keys};
use minca_record::record_key::owned_key;
use minca_record::topics::{TagKey, Topic, tags};

use super::scenario::{
    ALICE, AMY, BOB, CAROL, COLLECTION, DAN, Scenario, assert_verdict, note, record, value,
};

fn facts(explanation: &Explanation) -> &RecordFacts {
    explanation.record.as_ref().unwrap()
}

fn withdrawn_by(explanation: &Explanation) -> ContentId {
    facts(explanation).withdrawn_by.as_ref().unwrap().id
}

#[test]
fn a_standing_version_reports_its_authors_roles() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "editor");
    let id = scenario.write(BOB, &[bob], note());
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "stands", "03 §5.1.6", None);
    let facts = facts(&explanation);
    assert_eq!(facts.command, Some("/record/write"));
    assert_eq!(facts.by_creator, Some(true));
    assert_eq!(facts.body, BodyFacts::Readable);
    assert_eq!(
        facts.author_as_seen.as_ref().unwrap().roles[0].assigned_by,
        bob
    );
    assert_eq!(facts.definition, Some(DefinitionFacts::None));
    let version = explanation.version.as_ref().unwrap();
    assert_eq!(version.seen[0].id, bob);
    assert_eq!(version.seen[0].status, "applied");
    assert_eq!(version.account, Some(scenario.account(BOB)));
}

#[test]
fn a_version_with_a_missing_dependency_is_not_judged_yet() {
    let mut scenario = Scenario::public();
    let missing = ContentId::of(b"missing");
    let id = scenario.write(ALICE, &[missing], note());
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "not-yet", "03 §5.2.5", Some("seen-missing"));
    assert_eq!(facts(&explanation).missing[0].id, missing);
    assert_eq!(facts(&explanation).author_as_seen, None);
    assert_eq!(facts(&explanation).definition, None);
}

#[test]
fn a_version_without_permission_is_refused() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "noter");
    let stranger = scenario.write(DAN, &[bob], note());
    assert_verdict(
        &scenario.explain(stranger),
        "refused",
        "03 §5.2.7",
        Some("not-allowed"),
    );
    let other = scenario.write(BOB, &[bob], record(r#"{"kind":"essay"}"#));
    assert_verdict(
        &scenario.explain(other),
        "refused",
        "03 §5.2.7",
        Some("not-allowed"),
    );
    let good = scenario.write(BOB, &[bob], note());
    assert_verdict(&scenario.explain(good), "stands", "03 §5.1.6", None);
}

#[test]
fn a_stub_is_not_judged_yet_if_a_policy_reads_the_body() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "noter");
    let id = scenario.write(BOB, &[bob], note());
    scenario.replace_with_stub(id);
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "not-yet", "03 §5.2.8", Some("stub"));
    assert_eq!(facts(&explanation).body, BodyFacts::Missing);
}

#[test]
fn policies_on_a_sealed_body_are_assumed_to_hold() {
    let mut scenario = Scenario::private();
    let bob = scenario.assign(ALICE, &[], BOB, "noter");
    let id = scenario.write(BOB, &[bob], record(r#"{"kind":"essay"}"#));
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "stands", "03 §5.1.6", None);
    assert_eq!(facts(&explanation).body, BodyFacts::Sealed);
    scenario.replace_with_stub(id);
    assert_verdict(&scenario.explain(id), "stands", "03 §5.1.6", None);
}

#[test]
fn a_version_signed_with_a_revoked_key_is_withdrawn_by_the_revoke() {
    let mut scenario = Scenario::public();
    let id = scenario.write_by_device(ALICE, &[], note());
    let device = scenario.device(ALICE);
    let write = access::revoke(&device.did(), &device.account().did(), Object::new());
    let revoke = scenario.write(ALICE, &[], write);
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "withdrawn", "03 §5.1.2", Some("key-revoked"));
    assert_eq!(withdrawn_by(&explanation), revoke);
    assert_eq!(
        facts(&explanation).withdrawn_by.as_ref().unwrap().kind,
        Some("revoke")
    );
}

#[test]
fn a_version_on_a_forked_line_is_withdrawn_by_the_proof() {
    let mut scenario = Scenario::public();
    let first = scenario.write(BOB, &[], note());
    let again = scenario.draft((BOB, 0), &[], note());
    let again = again.set("log", Object::from([("n", Value::from(0u32))]));
    let second = scenario.sign_and_store((BOB, 0), again);
    let mut ids = [first, second];
    ids.sort();
    let [a, b] = ids.map(|id| scenario.without_body(id));
    let bob = scenario.assign(ALICE, &[], BOB, "editor");
    let after = scenario.write(BOB, &[bob], note());
    let write = access::fork(&scenario.device(BOB).account().did(), a, b);
    let proof = scenario.write(ALICE, &[], write);
    let explanation = scenario.explain(after);
    assert_verdict(&explanation, "withdrawn", "03 §5.1.2", Some("line-forked"));
    assert_eq!(withdrawn_by(&explanation), proof);
}

#[test]
fn a_version_is_withdrawn_by_a_concurrent_removal_of_its_author() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "editor");
    let id = scenario.write(BOB, &[bob], note());
    let removal = scenario.remove(ALICE, &[bob], BOB);
    let explanation = scenario.explain(id);
    assert_verdict(
        &explanation,
        "withdrawn",
        "03 §5.1.4",
        Some("author-reduced"),
    );
    assert_eq!(withdrawn_by(&explanation), removal);
    assert!(
        explanation
            .to_text()
            .contains(&format!("{removal}  remove by {}", scenario.account(ALICE)))
    );
}

#[test]
fn a_version_that_depends_on_a_struck_change_is_withdrawn_and_reports_it() {
    let mut scenario = Scenario::public();
    let carol = scenario.assign(ALICE, &[], CAROL, "mod");
    let bob = scenario.assign(CAROL, &[carol], BOB, "editor");
    scenario.remove(ALICE, &[carol], CAROL);
    let id = scenario.write(BOB, &[bob], note());
    let explanation = scenario.explain(id);
    assert_verdict(
        &explanation,
        "withdrawn",
        "03 §5.1.5",
        Some("change-struck"),
    );
    let facts = facts(&explanation);
    assert_eq!(facts.seen_but_struck[0].id, bob);
    assert_eq!(facts.withdrawn_by, None);
    assert!(!facts.author_as_seen.as_ref().unwrap().roles.is_empty());
    assert!(facts.author_among_valid.as_ref().unwrap().roles.is_empty());
}

#[test]
fn an_update_in_a_final_collection_is_refused_even_if_withdrawn() {
    let mut scenario = Scenario::public();
    let defined = scenario.define(ALICE, &[], r#","rules":{"final":true}"#);
    let bob = scenario.assign(ALICE, &[defined], BOB, "editor");
    let first = scenario.draft((BOB, 0), &[bob], note());
    let first = scenario.sign_and_store((BOB, 0), first);
    assert_verdict(&scenario.explain(first), "stands", "03 §5.1.6", None);

    let key = scenario
        .versions
        .last()
        .unwrap()
        .as_object()
        .unwrap()
        .get("key");
    let key = key.unwrap().as_str().unwrap().to_owned();
    let second = scenario.write(
        BOB,
        &[bob],
        Write {
            key: Some(key),
            ..note()
        },
    );
    let explanation = scenario.explain(second);
    assert_verdict(&explanation, "refused", "03 §5.2.9", Some("final"));
    let Some(DefinitionFacts::InForce { event, rules }) = &facts(&explanation).definition else {
        panic!("a definition is in force");
    };
    assert_eq!(event.id, defined);
    assert_eq!(rules.as_deref(), Some(&["final"][..]));

    scenario.remove(ALICE, &[bob], BOB);
    assert_verdict(
        &scenario.explain(second),
        "refused",
        "03 §5.2.9",
        Some("final"),
    );
    assert_verdict(
        &scenario.explain(first),
        "withdrawn",
        "03 §5.1.4",
        Some("author-reduced"),
    );
}

#[test]
fn tags_that_do_not_match_the_topics_are_refused() {
    let mut scenario = Scenario::public();
    let defined = scenario.define(ALICE, &[], r#","topics":["kind"]"#);
    let without = scenario.write(ALICE, &[defined], note());
    assert_verdict(
        &scenario.explain(without),
        "refused",
        "03 §5.2.11",
        Some("tags"),
    );
    let body = note().body.unwrap();
    let topics = [Topic::parse("kind").unwrap()];
    let key = TagKey::for_public_space(scenario.id());
    let expected_tags = tags(&key, "app.note", &topics, &body, &[]);
    let expected_tags: Vec<Value> = expected_tags.into_iter().map(Value::from).collect();
    let draft = scenario
        .draft((ALICE, 0), &[defined], note())
        .set("tags", expected_tags);
    let with = scenario.sign_and_store((ALICE, 0), draft);
    assert_verdict(&scenario.explain(with), "stands", "03 §5.1.6", None);
    scenario.replace_with_stub(with);
    let explanation = scenario.explain(with);
    assert_verdict(&explanation, "stands", "03 §5.1.6", None);
    assert_eq!(facts(&explanation).unchecked, ["tags"]);
}

#[test]
fn one_per_requires_a_retained_first_version_at_the_derived_key() {
    let mut scenario = Scenario::public();
    let defined = scenario.define(ALICE, &[], r#","rules":{"onePer":["@author","kind"]}"#);
    let unretained = scenario.write(ALICE, &[defined], note());
    assert_verdict(
        &scenario.explain(unretained),
        "refused",
        "03 §5.2.11",
        Some("not-retained"),
    );

    let retained = Write {
        retain: true,
        ..note()
    };
    let wrong_key = scenario.write(ALICE, &[defined], retained.clone());
    assert_verdict(
        &scenario.explain(wrong_key),
        "refused",
        "03 §5.2.11",
        Some("one-per"),
    );

    let parts = [KeyPart::Author, KeyPart::Field("kind".into())];
    let body = note().body.unwrap();
    let root = scenario.account(ALICE);
    let keys = derived_keys(
        &OnePerKey::for_public_space(scenario.space.id()),
        "app.note",
        &parts,
        &root,
        &body,
        &[],
    );
    let mut undefined = Scenario::public();
    // Only the oldest rule reserves such keys.
    let key = keys.map(|[oldest, ..]| oldest);
    let write = Write { key, ..retained };
    let id = undefined.write(ALICE, &[], write.clone());
    assert_verdict(
        &undefined.explain(id),
        "refused",
        "02 §4.1",
        Some("one-per-key"),
    );

    let derived = scenario.write(ALICE, &[defined], write);
    assert_verdict(&scenario.explain(derived), "stands", "03 §5.1.6", None);
}

#[test]
fn changing_a_fixed_field_is_refused() {
    let mut scenario = Scenario::public();
    let defined = scenario.define(ALICE, &[], r#","rules":{"fixed":["kind"]}"#);
    let key = owned_key(&scenario.account(ALICE), COLLECTION, "fixed");
    let with_key = |write: Write| Write {
        key: Some(key.clone()),
        retain: true,
        ..write
    };
    let first = scenario.write(ALICE, &[defined], with_key(note()));
    let changed = scenario.write(ALICE, &[defined], with_key(record(r#"{"kind":"essay"}"#)));
    assert_verdict(&scenario.explain(first), "stands", "03 §5.1.6", None);
    let explanation = scenario.explain(changed);
    assert_verdict(&explanation, "refused", "03 §5.2.11", Some("fixed"));
    assert_eq!(facts(&explanation).unchecked, Vec::<&str>::new());
    scenario.drop_version(first);
    let explanation = scenario.explain(changed);
    assert_verdict(
        &explanation,
        "not-yet",
        "02 §9 step 7",
        Some("prev-missing"),
    );
    assert_eq!(facts(&explanation).missing[0].id, first);
    assert_eq!(facts(&explanation).by_creator, None);
}

#[test]
fn a_sealed_definition_is_reported_without_rules() {
    let mut scenario = Scenario::private();
    let defined = scenario.define(ALICE, &[], r#","rules":{"final":true}"#);
    let id = scenario.write(ALICE, &[defined], note());
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "stands", "03 §5.1.6", None);
    let Some(DefinitionFacts::InForce { event, rules: None }) = &facts(&explanation).definition
    else {
        panic!("expected a sealed definition in force");
    };
    assert_eq!(event.id, defined);
    assert!(explanation.to_text().contains("the body is encrypted"));
}

#[test]
fn a_contested_definition_refuses_writes_and_names_its_rivals() {
    let mut scenario = Scenario::public();
    let one = scenario.define(ALICE, &[], r#","rules":{"final":true}"#);
    let other = scenario.draft(
        (AMY, 0),
        &[],
        access::define_collection(
            value(r#"{"name":"app.note","version":1,"schema":{}}"#)
                .into_object()
                .unwrap(),
        ),
    );
    let other = other.set("seq", 0u32).without("prev").without("genesis");
    let other = scenario.sign_and_store((AMY, 0), other);
    let id = scenario.write(ALICE, &[one, other], note());
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "refused", "02 §6.3", Some("contested"));
    let Some(DefinitionFacts::Contested(rivals)) = &facts(&explanation).definition else {
        panic!("the definition is contested");
    };
    let mut rivals: Vec<ContentId> = rivals.iter().map(|rival| rival.id).collect();
    rivals.sort();
    let mut expected = [one, other];
    expected.sort();
    assert_eq!(rivals, expected);
}

#[test]
fn system_records_require_only_membership() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "mod");
    let profile = |scenario: &Scenario| Write {
        collection: "sys.profile".to_owned(),
        key: Some(format!("profile:{}", hex40(&scenario.account(BOB)))),
        ..note()
    };
    let write = profile(&scenario);
    let id = scenario.write(BOB, &[bob], write.clone());
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "stands", "03 §5.1.6", None);
    assert_eq!(facts(&explanation).command, None);
    assert_eq!(
        facts(&explanation).definition,
        Some(DefinitionFacts::NotApplicable)
    );
    let early = scenario.write(BOB, &[], write);
    assert_verdict(
        &scenario.explain(early),
        "refused",
        "03 §5.2.7",
        Some("not-allowed"),
    );
}

#[test]
fn a_delete_reports_its_command_and_whether_the_author_created_the_record() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "editor");
    let key = owned_key(&scenario.account(ALICE), COLLECTION, "shared");
    let with_key = |body: Option<Value>| Write {
        key: Some(key.clone()),
        body,
        ..note()
    };
    scenario.write(ALICE, &[bob], with_key(note().body));
    let id = scenario.write(BOB, &[bob], with_key(None));
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "stands", "03 §5.1.6", None);
    assert_eq!(facts(&explanation).command, Some("/record/delete"));
    assert_eq!(facts(&explanation).by_creator, Some(false));
    assert_eq!(facts(&explanation).body, BodyFacts::None);
    assert!(explanation.version.as_ref().unwrap().is_delete);
}

#[test]
fn failures_in_steps_one_to_six_report_the_step_number() {
    let mut scenario = Scenario::public();
    let id = scenario.write_by_device(ALICE, &[], note());
    let good = scenario.versions[0].clone();
    let changed = |name: &str, value: Value| {
        let mut object = good.as_object().unwrap().clone();
        object.insert(name, value);
        Value::from(object)
    };

    for (copy, step, reason) in [
        (changed("seq", "0".into()), "02 §9 step 1", "bad-seq"),
        (changed("space", "b".into()), "02 §9 step 2", "wrong-space"),
        (
            changed("createdAt", "now".into()),
            "02 §9 step 4",
            "id-mismatch",
        ),
        (
            changed("body", 1u32.into()),
            "02 §9 step 4",
            "body-mismatch",
        ),
    ] {
        scenario.versions = vec![copy];
        assert_verdict(&scenario.explain(id), "refused", step, Some(reason));
    }

    let draft = scenario.draft((ALICE, 1), &[], note());
    let id = scenario.sign_and_store((ALICE, 1), draft.set("proof", Object::new()));
    assert_verdict(
        &scenario.explain(id),
        "refused",
        "02 §9 step 5",
        Some("note-shape"),
    );

    let key = owned_key(&scenario.account(BOB), COLLECTION, "theirs");
    let id = scenario.write(
        ALICE,
        &[],
        Write {
            key: Some(key),
            ..note()
        },
    );
    assert_verdict(
        &scenario.explain(id),
        "refused",
        "02 §9 step 6",
        Some("key-owner"),
    );
}
