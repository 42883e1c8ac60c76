//! Explanations of every verdict on an access change.

use explain::{ChangeFacts, Explainer, Explanation, RequirementFacts, Verdict};
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::{Role, access};
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use super::scenario::{ALICE, AMY, BOB, CAROL, DAN, SECRET, Scenario, assert_verdict, value};

fn change(explanation: &Explanation) -> &ChangeFacts {
    explanation.change.as_ref().unwrap()
}

fn ids<'a>(changes: impl IntoIterator<Item = &'a explain::ChangeRef>) -> Vec<ContentId> {
    changes.into_iter().map(|change| change.id).collect()
}

#[test]
fn an_applied_change_reports_its_authors_roles_and_its_strikes() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "mod");
    let removal = scenario.remove(ALICE, &[bob], BOB);
    let concurrent = scenario.assign(BOB, &[bob], CAROL, "editor");
    let explanation = scenario.explain(removal);
    assert_verdict(&explanation, "applied", "03 §4.3.4", None);
    let facts = change(&explanation);
    assert_eq!(facts.kind, "remove");
    assert_eq!(
        facts.subject,
        Object::from([("did", scenario.account(BOB))])
    );
    let description = format!("This change removes {}\n", scenario.account(BOB));
    assert!(explanation.to_text().contains(&description));
    assert!(facts.account_is_named && facts.author.as_ref().unwrap().is_founder);
    assert_eq!(
        ids(facts.strikes.iter().map(|strike| &strike.other)),
        [concurrent]
    );
    assert!(facts.strikes[0].takes_effect);

    let struck = scenario.explain(concurrent);
    assert_verdict(&struck, "struck", "03 §4.3.3", Some("struck"));
    let by = &change(&struck).struck_by;
    assert_eq!(ids(by.iter().map(|strike| &strike.other)), [removal]);
    assert_eq!(by[0].other.kind, Some("remove"));
    assert_eq!(by[0].other.account, Some(scenario.account(ALICE)));
    assert!(!by[0].is_mutual);
}

#[test]
fn a_refused_change_reports_the_required_command_and_its_authors_roles() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "editor");
    let refused = scenario.assign(BOB, &[bob], CAROL, "mod");
    let explanation = scenario.explain(refused);
    assert_verdict(&explanation, "refused", "03 §4.5", Some("not-granted"));
    assert!(
        explanation
            .details
            .rule
            .contains("no role of the author grants this change")
    );
    let facts = change(&explanation);
    let author = facts.author.as_ref().unwrap();
    assert_eq!(author.roles.len(), 1);
    assert_eq!(author.roles[0].assigned_by, bob);
    let Some(RequirementFacts::Command { command, accounts }) = &facts.requirement else {
        panic!("an assignment requires a command");
    };
    assert_eq!(*command, "/role/assign");
    let arguments = String::from_utf8(accounts[0].1.canonical()).unwrap();
    assert_eq!(arguments, r#"{"role":"mod","roles":[],"self":false}"#);
    let text = explanation.to_text();
    assert!(text.contains(&format!("editor (by {bob})")), "{text}");
    assert!(text.contains(&arguments), "{text}");
}

#[test]
fn mutual_strikes_are_reported() {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "mod");
    let carol = scenario.assign(ALICE, &[bob], CAROL, "mod");
    let one = scenario.remove(BOB, &[carol], CAROL);
    let other = scenario.remove(CAROL, &[carol], BOB);
    let explanation = scenario.explain(one);
    assert_verdict(&explanation, "applied", "03 §4.3.4", None);
    let by = &change(&explanation).struck_by;
    assert_eq!(ids(by.iter().map(|strike| &strike.other)), [other]);
    assert!(by[0].is_mutual && !by[0].takes_effect);
    assert!(explanation.to_text().contains("mutual strike"));
}

#[test]
fn a_change_that_depends_on_a_struck_one_reports_it_and_the_refusal() {
    let mut scenario = Scenario::public();
    let dan = scenario.assign(ALICE, &[], DAN, "mod");
    scenario.unassign(ALICE, &[dan], DAN, "mod");
    let bob = scenario.assign(DAN, &[dan], BOB, "mod");
    let carol = scenario.assign(BOB, &[bob], CAROL, "editor");
    let explanation = scenario.explain(carol);
    assert_verdict(&explanation, "struck", "03 §4.3.4", Some("not-granted"));
    assert!(
        explanation
            .details
            .rule
            .contains("depends on a struck change")
    );
    let facts = change(&explanation);
    assert_eq!(ids(&facts.seen_but_struck), [bob]);
    assert_eq!(facts.author.as_ref().unwrap().roles[0].assigned_by, bob);
    let among_valid = facts.author_among_valid.as_ref().unwrap();
    assert!(!among_valid.is_founder && among_valid.roles.is_empty());
    assert!(explanation.to_text().contains("not a member"));
}

#[test]
fn a_change_with_a_missing_dependency_is_waiting() {
    let mut scenario = Scenario::public();
    let missing = ContentId::of(b"missing");
    let first = scenario.assign(ALICE, &[missing], BOB, "editor");
    let second = scenario.assign(ALICE, &[first], CAROL, "editor");
    let explanation = scenario.explain(second);
    assert_verdict(&explanation, "waiting", "03 §4.2", Some("seen-missing"));
    let waits = &change(&explanation).waits_for;
    assert_eq!(ids(waits), [first]);
    assert_eq!(waits[0].status, "waiting");
    assert_eq!(
        change(&scenario.explain(first)).waits_for[0].status,
        "missing"
    );
    assert!(change(&explanation).author.is_none() && change(&explanation).requirement.is_none());
}

#[test]
fn a_version_that_yields_no_event_reports_the_reason() {
    let mut scenario = Scenario::public();
    let mut write = access::assign(&scenario.account(BOB), "editor");
    write.body = Some(Object::from([("did", SECRET)]).into());
    let id = scenario.write(ALICE, &[], write.clone());
    let explanation = scenario.explain(id);
    assert_verdict(&explanation, "no-event", "03 §3.3", Some("fields"));
    assert!(explanation.change.is_none());
    let draft = scenario.draft(
        (ALICE, 0),
        &[],
        access::remove(&scenario.account(BOB), Object::new()),
    );
    let id = scenario.sign_and_store((ALICE, 0), draft.without("retain"));
    assert_verdict(
        &scenario.explain(id),
        "no-event",
        "03 §3.3",
        Some("not-retained"),
    );
}

#[test]
fn an_invalid_copy_reports_the_failed_step_and_a_valid_copy_is_preferred() {
    let mut scenario = Scenario::public();
    let id = scenario.assign(ALICE, &[], BOB, "editor");
    let good = scenario.versions[0].clone();
    let bad = scenario.versions[0].as_object_mut().unwrap();
    bad.insert("signature", "A".repeat(86));
    let explanation = scenario.explain(id);
    assert_verdict(
        &explanation,
        "refused",
        "02 §9 step 4",
        Some("signature-invalid"),
    );
    assert_eq!(explanation.version.as_ref().unwrap().account, None);
    scenario.versions.push(good);
    assert_verdict(&scenario.explain(id), "applied", "03 §4.3.4", None);
    scenario.versions.swap(0, 1);
    assert_verdict(&scenario.explain(id), "applied", "03 §4.3.4", None);
}

#[test]
fn a_change_with_a_missing_predecessor_is_not_judged() {
    let mut scenario = Scenario::public();
    let first = scenario.assign(ALICE, &[], BOB, "editor");
    let second = scenario.unassign(ALICE, &[first], BOB, "editor");
    assert_verdict(&scenario.explain(second), "applied", "03 §4.3.4", None);
    scenario.drop_version(first);
    let explanation = scenario.explain(second);
    assert_verdict(
        &explanation,
        "not-yet",
        "02 §9 step 7",
        Some("prev-missing"),
    );
}

#[test]
fn an_account_unknown_to_the_history_is_reported() {
    let mut scenario = Scenario::public();
    let stranger = scenario.remove(DAN, &[], ALICE);
    let explanation = scenario.explain(stranger);
    assert_verdict(
        &explanation,
        "refused",
        "03 §4.5",
        Some("target-is-founder"),
    );
    assert!(!change(&explanation).account_is_named);
    assert!(explanation.to_text().contains("does not name this account"));
}

#[test]
fn a_stepdown_reports_the_revoke_that_disarms_it() {
    let mut scenario = Scenario::public();
    let step_down = access::step_down(&scenario.account(AMY), Object::new());
    let down = scenario.write_by_device(AMY, &[], step_down);
    let revoke = access::revoke(
        &scenario.device(AMY).did(),
        &scenario.device(AMY).account().did(),
        Object::new(),
    );
    let revoke = scenario.write(AMY, &[], revoke);
    let explanation = scenario.explain(down);
    assert_verdict(&explanation, "applied", "03 §4.3.4", None);
    assert_eq!(ids(&change(&explanation).disarmed_by), [revoke]);
    assert_eq!(
        change(&explanation).requirement,
        Some(RequirementFacts::SelfAction)
    );
    assert_eq!(
        change(&scenario.explain(revoke)).requirement,
        Some(RequirementFacts::Membership)
    );
}

#[test]
fn the_overview_has_heads_members_counts_and_everything_not_applied() {
    let mut scenario = Scenario::private();
    let missing = ContentId::of(b"missing");
    let bob = scenario.assign(ALICE, &[], BOB, "mod");
    let removal = scenario.remove(ALICE, &[bob], BOB);
    let struck = scenario.assign(BOB, &[bob], CAROL, "editor");
    let refused = scenario.assign(CAROL, &[bob], CAROL, "mod");
    let dan = scenario.assign(ALICE, &[removal], DAN, "editor");
    let waiting = scenario.assign(ALICE, &[missing], DAN, "mod");

    let overview = scenario.explainer().overview();
    assert_eq!(overview.space, scenario.id());
    assert_eq!(overview.heads, [dan]);
    assert_eq!(overview.key_due, Some(true));
    let counts: Vec<(&str, usize)> = overview
        .counts
        .iter()
        .map(|(verdict, count)| (verdict.as_str(), *count))
        .collect();
    assert_eq!(
        counts,
        [
            ("applied", 3),
            ("struck", 1),
            ("refused", 1),
            ("waiting", 1)
        ]
    );

    let mut members: Vec<(String, bool, usize)> = overview
        .members
        .iter()
        .map(|member| {
            (
                member.account.as_str().unwrap().to_owned(),
                member.status.is_founder,
                member.status.roles.len(),
            )
        })
        .collect();
    members.sort();
    let mut expected = [
        (scenario.account(ALICE), true, 0),
        (scenario.account(AMY), true, 0),
        (scenario.account(DAN), false, 1),
    ];
    expected.sort();
    assert_eq!(members, expected);

    let mut not_applied: Vec<ContentId> = overview
        .not_applied
        .iter()
        .map(|unapplied| unapplied.change.id)
        .collect();
    not_applied.sort();
    let mut expected = [struck, refused, waiting];
    expected.sort();
    assert_eq!(not_applied, expected);
    for unapplied in &overview.not_applied {
        match unapplied.details.verdict {
            Verdict::Struck => assert_eq!(unapplied.struck_by, [removal]),
            Verdict::Refused => assert_eq!(unapplied.details.reason, Some("not-granted")),
            Verdict::Waiting => assert_eq!(unapplied.waits_for[0].id, missing),
            other => panic!("unexpected verdict {other:?}"),
        }
    }

    let text = overview.to_text();
    let json = String::from_utf8(overview.to_json().canonical()).unwrap();
    for output in [&text, &json] {
        assert!(!output.contains(SECRET));
        for id in [dan, struck, refused, waiting, removal, missing] {
            assert!(output.contains(&id.to_string()), "{output}");
        }
    }
    assert!(text.contains("Key rotation is due"), "{text}");
}

#[test]
fn a_new_public_space_has_only_founders_and_no_key_rotation() {
    let scenario = Scenario::public();
    let overview = scenario.explainer().overview();
    assert_eq!(overview.members.len(), 2);
    assert_eq!(overview.key_due, None);
    assert!(overview.heads.is_empty() && overview.not_applied.is_empty());
    assert!(overview.to_text().contains("Access changes: none"));
}

#[test]
fn control_characters_in_untrusted_text_are_escaped() {
    let mut scenario = Scenario::public();
    let role = "\u{1b}[2Jmod\u{202e}";
    let write = access::assign(&scenario.account(BOB), role);
    let id = scenario.write(ALICE, &[], write);
    let text = scenario.explain(id).to_text();
    assert!(
        !text.contains('\u{1b}') && !text.contains('\u{202e}'),
        "{text}"
    );
    assert!(text.contains("\\u{202e}"), "{text}");
}

#[test]
fn values_that_are_not_versions_are_skipped() {
    let mut scenario = Scenario::public();
    let id = scenario.assign(ALICE, &[], BOB, "editor");
    let invalid = [Value::Null, Object::from([("id", "b")]).into()];
    let versions = invalid.into_iter().chain(scenario.versions.clone());
    let mut explainer = Explainer::new(scenario.space.constitution().clone(), versions);
    assert_eq!(explainer.overview().heads, [id]);
    assert!(
        explainer
            .explain(&ContentId::of(b"x"), vec![Value::Null], vec![])
            .is_none()
    );
}

#[test]
fn every_kind_of_change_is_described_with_its_subject() {
    let mut scenario = Scenario::private();
    let bob = scenario.account(BOB);
    let device = scenario.device(ALICE).did();
    let alice = scenario.device(ALICE).account().did();
    let successor = ContentId::of(b"successor");
    let role = Role {
        title: Some(SECRET.to_owned()),
        ..Role::new("guest", [])
    };
    let mut randomness = SeededRandomness::new(1);
    let role = access::define_role(scenario.id(), &alice, &role, &mut randomness);
    let definition = value(r#"{"name":"app.note","version":1,"schema":{}}"#);

    let changes = [
        (
            role.unwrap(),
            "This change defines the role guest\n".to_owned(),
        ),
        (
            access::assign(&bob, "mod"),
            format!("This change assigns the role mod to {bob}\n"),
        ),
        (
            access::unassign(&bob, "mod", Object::new()),
            format!("This change removes the role mod from {bob}\n"),
        ),
        (
            access::invite(&bob, "mod", true),
            format!("This change opens the invite {bob} for the role mod\n"),
        ),
        (
            access::invite(&bob, "mod", false),
            format!("This change closes the invite {bob} for the role mod\n"),
        ),
        (
            access::revoke(&device, &alice, Object::new()),
            format!("This change revokes the key {device}\n"),
        ),
        (
            access::define_collection(definition.into_object().unwrap()),
            "This change defines the collection app.note\n".to_owned(),
        ),
        (
            access::relays(&["wss://relay.example"]),
            "This change sets the space's relays\n".to_owned(),
        ),
        (
            access::keepers(&[(&bob, SECRET)], Some(2)),
            "This change sets the space's keepers\n".to_owned(),
        ),
        (
            access::succeed(successor),
            format!("This change names the space {successor} as a successor\n"),
        ),
        (
            access::step_down(&alice.to_string(), Object::new()),
            format!("This change ends the founder status of {alice}\n"),
        ),
    ];

    let mut seen = Vec::new();
    for (write, description) in changes {
        let id = scenario.write(ALICE, &seen, write);
        let explanation = scenario.explain(id);
        assert_verdict(&explanation, "applied", "03 §4.3.4", None);
        assert!(
            explanation.to_text().contains(&description),
            "{}",
            explanation.to_text()
        );
        let is_bare = ["relays", "keepers"].contains(&change(&explanation).kind);
        assert_eq!(change(&explanation).subject.is_empty(), is_bare);
        seen = vec![id];
    }
}
