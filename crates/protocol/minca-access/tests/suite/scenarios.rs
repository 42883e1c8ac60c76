//! Small scenarios for the examples in part 03, and for our interpretation where the specification
//! is ambiguous. Each is also checked against the reference model.

use crate::support::scenario::{
    ALICE, ANN, BOB, CAROL, DAN, Scenario, assign, assign_text, define, delete, join, key,
    open_invite, remove, revoke, role, role_with_policy, step_down, succeed, text, unassign,
};
use minca_access::case::ProbeBody;
use minca_record::content_id::ContentId;
use minca_record::json::Text;

#[test]
fn section_2_3_self_policy_blocks_only_the_invokers_own_account() {
    let mut scenario = Scenario::new(&[ALICE]);
    let policy = r#"[["==", ".role", "member"], ["==", ".self", false]]"#;
    let defined = scenario.add(ALICE, &[], role_with_policy("mod", "/role/assign", policy));
    let bob = scenario.add(ALICE, &[defined], assign(BOB, "mod"));
    let changes = [(BOB, "member"), (DAN, "admin"), (DAN, "member")]
        .map(|(target, role)| scenario.add(BOB, &[bob], assign(target, role)));
    let outcome = scenario.replay();
    assert_eq!(
        changes.map(|id| outcome.status(id)),
        ["refused", "refused", "applied"]
    );
}

#[test]
fn section_2_3_roles_policy_does_not_protect_against_a_view_before_the_promotion() {
    let mut scenario = Scenario::new(&[ALICE]);
    let policy = r#"[["not", ["any", ".roles", ["==", ".", "mod"]]]]"#;
    let definition = role_with_policy("mod", "/member/remove", policy);
    let defined = scenario.add(ALICE, &[], definition);
    let bob = scenario.add(ALICE, &[defined], assign(BOB, "mod"));
    let carol = scenario.add(ALICE, &[bob], assign(CAROL, "member"));
    let promotion = scenario.add(ALICE, &[carol], assign(CAROL, "mod"));
    let record = scenario.record(CAROL, 0, &[promotion], None);
    let informed = scenario.add(BOB, &[promotion], remove(CAROL));
    let backdated = scenario.add(BOB, &[carol], remove(CAROL));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(informed), "refused");
    assert_eq!(outcome.status(backdated), "applied");
    assert_eq!(outcome.assigned_roles(CAROL), "{}");
    assert_eq!(outcome.verdict(record), "withdrawn at 4");
}

#[test]
fn section_2_4_rival_definitions_lock_a_role_that_defines_itself() {
    let mut scenario = Scenario::new(&[ALICE]);
    let defined = scenario.add(ALICE, &[], role("mod", &["/role/define", "/record"]));
    let bob = scenario.add(ALICE, &[defined], assign(BOB, "mod"));
    let carol = scenario.add(ALICE, &[bob], assign(CAROL, "mod"));
    let rivals = [
        scenario.add(BOB, &[carol], role("mod", &["/role/define", "/record"])),
        scenario.add(CAROL, &[carol], role("mod", &["/record"])),
    ];
    let record = scenario.record(BOB, 0, &rivals, None);
    let repairs = [BOB, ALICE].map(|by| scenario.add(by, &rivals, role("mod", &["/role/define"])));
    let outcome = scenario.replay();
    assert_eq!(outcome.verdict(record), "stands at 6");
    assert_eq!(repairs.map(|id| outcome.status(id)), ["refused", "applied"]);
}

#[test]
fn section_2_6_definer_keeps_a_grant_that_it_added_to_its_other_role() {
    let mut scenario = Scenario::new(&[ALICE]);
    let admin = scenario.add(ALICE, &[], assign(BOB, "admin"));
    let member = scenario.add(ALICE, &[admin], assign(BOB, "member"));
    let carol = scenario.add(ALICE, &[member], assign(CAROL, "mod"));
    let widened = scenario.add(BOB, &[carol], role("member", &["/member/remove"]));
    let demotion = scenario.add(ALICE, &[widened], unassign(BOB, "admin"));
    let removal = scenario.add(BOB, &[demotion], remove(CAROL));
    assert_eq!(scenario.replay().status(removal), "applied");
}

#[test]
fn section_2_7_any_member_of_a_headless_space_names_a_successor() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "member"));
    let left = scenario.add(ALICE, &[bob], remove(ALICE));
    let changes = [(BOB, bob), (DAN, left), (BOB, left)]
        .map(|(by, seen)| scenario.add(by, &[seen], succeed()));
    let outcome = scenario.replay();
    assert_eq!(
        changes.map(|id| outcome.status(id)),
        ["refused", "refused", "applied"]
    );
    assert_eq!(outcome.successors(), [[BOB]]);
}

#[test]
fn section_4_6_removal_strikes_a_concurrent_ban_by_the_removed_account() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "mod"));
    let carol = scenario.add(ALICE, &[bob], assign(CAROL, "member"));
    let removal = scenario.add(ALICE, &[carol], remove(BOB));
    let ban = scenario.add(BOB, &[carol], remove(CAROL));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(removal), "applied");
    assert_eq!(outcome.status(ban), "struck");
    assert_eq!(outcome.assigned_roles(BOB), "{}");
    assert_eq!(
        outcome.assigned_roles(CAROL),
        format!("{{\"member\":\"{carol}\"}}")
    );
    scenario.assert_order_independent();
}

#[test]
fn section_4_6_struck_definition_invalidates_the_changes_and_records_that_need_it() {
    let mut scenario = Scenario::new(&[ALICE]);
    let emptied = scenario.add(ALICE, &[], role("member", &[]));
    let dan = scenario.add(ALICE, &[emptied], assign(DAN, "admin"));
    let bob = scenario.add(ALICE, &[dan], assign(BOB, "member"));
    let carol = scenario.add(ALICE, &[bob], assign(CAROL, "member"));
    let demotion = scenario.add(ALICE, &[carol], unassign(DAN, "admin"));
    let widened = role("member", &["/member/remove", "/record"]);
    let definition = scenario.add(DAN, &[carol], widened);
    let removal = scenario.add(BOB, &[definition], remove(CAROL));
    let record = scenario.record(BOB, 0, &[definition], None);
    let outcome = scenario.replay();
    assert_eq!(outcome.status(demotion), "applied");
    assert_eq!(outcome.status(definition), "struck");
    assert_eq!(outcome.status(removal), "struck");
    assert_ne!(outcome.assigned_roles(CAROL), "{}");
    assert_eq!(outcome.verdict(record), "withdrawn at 5");
}

#[test]
fn section_4_6_former_founder_cannot_backdate_changes() {
    let mut scenario = Scenario::new(&[ALICE, BOB]);
    let own_role = scenario.add(ALICE, &[], assign(ALICE, "member"));
    let carol = scenario.add(BOB, &[own_role], assign(CAROL, "admin"));
    let stepdown = scenario.add(ALICE, &[carol], step_down(ALICE));
    let backdated = scenario.add(ALICE, &[carol], assign(DAN, "admin"));
    let too_early = scenario.add(CAROL, &[carol], remove(ALICE));
    let removal = scenario.add(CAROL, &[stepdown], remove(ALICE));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(stepdown), "applied");
    assert_eq!(outcome.status(backdated), "struck");
    assert_eq!(outcome.status(too_early), "refused");
    assert_eq!(outcome.status(removal), "applied");
}

#[test]
fn section_6_4_owners_revoke_overrides_the_cutoff_of_a_thiefs_revoke() {
    let mut scenario = Scenario::new(&[ALICE]);
    let record = scenario.record(ALICE, 1, &[], None);
    scenario.cover(ALICE, 1, "app.chat", 0);
    let by_thief = scenario.add_from_device(ALICE, 1, &[], revoke(ALICE, 1));
    assert_eq!(scenario.replay().verdict(record), "stands at 6");
    scenario.add_from_device(ALICE, 2, &[by_thief], revoke(ALICE, 1));
    assert_eq!(scenario.replay().verdict(record), "withdrawn at 2");
}

#[test]
fn events_in_a_seen_cycle_wait() {
    let mut scenario = Scenario::new(&[ALICE]);
    let first = scenario.next_id();
    let second = scenario.id_after(1);
    scenario.add(ALICE, &[second], assign(BOB, "member"));
    scenario.add(ALICE, &[first], assign(CAROL, "member"));
    let third = scenario.add(ALICE, &[second], assign(DAN, "member"));
    let outcome = scenario.replay();
    for id in [first, second, third] {
        assert_eq!(outcome.status(id), "waiting");
    }
}

#[test]
fn a_revoke_disarms_a_stepdown_only_past_its_cutoff() {
    let mut scenario = Scenario::new(&[ALICE]);
    let stepdown = scenario.add_from_device(ALICE, 1, &[], step_down(ALICE));
    let concurrent = scenario.add_from_device(ALICE, 2, &[], assign(DAN, "admin"));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(concurrent), "struck");

    scenario.cover(ALICE, 1, "sys.stepdown", 0);
    scenario.add_from_device(ALICE, 2, &[], revoke(ALICE, 1));
    assert_eq!(scenario.replay().status(concurrent), "struck");

    scenario.add_from_device(ALICE, 2, &[], revoke(ALICE, 1));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(stepdown), "applied");
    assert_eq!(outcome.status(concurrent), "applied");
    assert_eq!(outcome.current("founders"), "[]");
}

#[test]
fn disarmed_stepdown_does_not_withdraw_a_cited_record() {
    let mut scenario = Scenario::new(&[ALICE]);
    let stepdown = scenario.add_from_device(ALICE, 1, &[], step_down(ALICE));
    let record = scenario.record(ALICE, 2, &[], Some(&[stepdown]));
    assert_eq!(scenario.replay().verdict(record), "withdrawn at 4");
    scenario.add_from_device(ALICE, 2, &[], revoke(ALICE, 1));
    assert_eq!(scenario.replay().verdict(record), "stands at 6");
}

#[test]
fn stepdown_is_disarmed_by_an_earlier_revoke() {
    let mut scenario = Scenario::new(&[ALICE]);
    scenario.add_from_device(ALICE, 2, &[], revoke(ALICE, 1));
    scenario.add_from_device(ALICE, 1, &[], step_down(ALICE));
    let concurrent = scenario.add_from_device(ALICE, 2, &[], assign(DAN, "admin"));
    assert_eq!(scenario.replay().status(concurrent), "applied");
}

#[test]
fn a_stepdown_is_disarmed_in_views_that_lack_the_revoke() {
    let mut scenario = Scenario::new(&[ALICE]);
    let stepdown = scenario.add_from_device(ALICE, 1, &[], step_down(ALICE));
    let concurrent = scenario.add_from_device(ALICE, 2, &[], assign(DAN, "member"));
    let revoked = scenario.add_from_device(ALICE, 2, &[], revoke(ALICE, 1));
    let without = scenario.record(DAN, 0, &[stepdown, concurrent], None);
    let with = scenario.record(DAN, 0, &[stepdown, concurrent, revoked], None);
    let outcome = scenario.replay();
    assert_eq!(outcome.status(concurrent), "applied");
    assert_eq!(outcome.verdict(without), "stands at 6");
    assert_eq!(outcome.verdict(with), "stands at 6");
}

#[test]
fn disarming_a_stepdown_invalidates_cached_views() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let seen = [
        scenario.add_from_device(ALICE, 1, &[], step_down(ALICE)),
        scenario.add_from_device(ALICE, 2, &[], assign(DAN, "member")),
        scenario.add(ANN, &[], assign(BOB, "member")),
    ];
    // A strike from outside the view forces a separate replay, whose result is cached.
    scenario.add(ANN, &[], remove(ANN));
    let mut history = scenario.history();
    assert!(
        !history
            .seen_as(&seen)
            .unwrap()
            .assigned
            .contains_key(&text(DAN))
    );
    scenario.add_from_device(ALICE, 2, &[], revoke(ALICE, 1));
    history.add(scenario.last_event());
    assert!(
        history
            .seen_as(&seen)
            .unwrap()
            .assigned
            .contains_key(&text(DAN))
    );
}

#[test]
fn concurrent_stepdown_and_self_removal_both_stand() {
    for kinds in [
        [step_down(ALICE), remove(ALICE)],
        [remove(ALICE), step_down(ALICE)],
    ] {
        let mut scenario = Scenario::new(&[ALICE]);
        let role = scenario.add(ALICE, &[], assign(ALICE, "member"));
        let both = kinds.map(|kind| scenario.add(ALICE, &[role], kind));
        let outcome = scenario.replay();
        assert_eq!(both.map(|id| outcome.status(id)), ["applied"; 2]);
        assert_eq!(outcome.assigned_roles(ALICE), "{}");
        assert_eq!(scenario.history().strike_cycles(), [both]);
    }
}

#[test]
fn a_one_way_strike_leaves_a_stepdown_standing() {
    let mut scenario = Scenario::new(&[ALICE]);
    let left = scenario.add_from_device(ALICE, 2, &[], remove(ALICE));
    scenario.cover(ALICE, 2, "sys.remove", 0);
    let stepdown = scenario.add_from_device(ALICE, 1, &[], step_down(ALICE));
    let outcome = scenario.replay();
    assert_eq!(
        [left, stepdown].map(|id| outcome.status(id)),
        ["applied"; 2]
    );
    assert_eq!(scenario.history().struck_by(&stepdown), []);
}

#[test]
fn closing_an_already_closed_invite_still_strikes_joins() {
    let mut scenario = Scenario::new(&[ALICE]);
    let opened = scenario.add(ALICE, &[], open_invite("member", true));
    let closed = scenario.add(ALICE, &[opened], open_invite("member", false));
    let reopened = scenario.add(ALICE, &[closed], open_invite("member", true));
    let joined = scenario.add(DAN, &[reopened], join(DAN, "member"));
    assert_eq!(scenario.replay().status(joined), "applied");
    scenario.add(ALICE, &[closed], open_invite("member", false));
    assert_eq!(scenario.replay().status(joined), "struck");
}

#[test]
fn first_definer_is_reset_by_a_delete_but_not_by_a_member_removal() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "admin"));
    let carol = scenario.add(ALICE, &[bob], assign(CAROL, "member"));
    let defined = scenario.add(BOB, &[carol], define());
    let removal = scenario.add(ALICE, &[defined], remove(CAROL));
    let changed = scenario.add(ALICE, &[removal], define());
    assert_eq!(scenario.replay().definition(), (changed, Some(BOB)));
    let deleted = scenario.add(ALICE, &[changed], delete());
    assert_eq!(scenario.replay().current("definitions"), "{}");
    let redefined = scenario.add(ALICE, &[deleted], define());
    assert_eq!(scenario.replay().definition(), (redefined, Some(ALICE)));
}

#[test]
fn concurrent_definitions_without_a_common_first_definer_are_contested() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let first = scenario.add(ALICE, &[], define());
    let second = scenario.add(ANN, &[], define());
    let outcome = scenario.replay();
    assert_eq!(
        outcome.current("contested"),
        format!("{{\"app.chat\":[\"{first}\",\"{second}\"]}}")
    );
    let settled = scenario.add(ALICE, &[first, second], define());
    let outcome = scenario.replay();
    assert_eq!(outcome.current("contested"), "{}");
    assert_eq!(outcome.definition(), (settled, None));
}

#[test]
fn delete_is_never_a_first_definition() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let original = scenario.add(ALICE, &[], define());
    let deleted = scenario.add(ALICE, &[original], delete());
    let changed = scenario.add(ANN, &[original], define());
    let winner = scenario.add(ALICE, &[deleted], define());
    let deleted_again = scenario.add(ANN, &[deleted, changed], delete());
    scenario.add(ALICE, &[deleted_again], define());
    let outcome = scenario.replay();
    assert_eq!(outcome.status(deleted_again), "applied");
    assert_eq!(outcome.definition(), (winner, Some(ALICE)));
}

#[test]
fn deleting_a_definition_that_does_not_exist_is_refused() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let defined = scenario.add(ALICE, &[], define());
    let backdated = scenario.add(ANN, &[], delete());
    let outcome = scenario.replay();
    assert_eq!(outcome.status(backdated), "refused");
    assert_eq!(outcome.definition(), (defined, Some(ALICE)));
}

#[test]
fn changes_without_a_first_definer_are_uncontested_if_each_saw_all_first_definitions() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let firsts = [ALICE, ANN].map(|by| scenario.add(by, &[], define()));
    let [lowest, _] = [ALICE, ANN].map(|by| scenario.add(by, &firsts, define()));
    assert_eq!(scenario.replay().definition(), (lowest, None));
    scenario.add(ANN, &firsts[1..], define());
    assert_ne!(scenario.replay().current("contested"), "{}");
}

#[test]
fn first_definers_are_found_among_all_merged_events() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let first = scenario.add(ALICE, &[], define());
    let second = scenario.add(ANN, &[], define());
    let third = scenario.add(ALICE, &[second], define());
    let outcome = scenario.replay();
    assert_eq!(outcome.definition(), (first, None));
    assert_ne!(first, third);
}

#[test]
fn struck_delete_does_not_reset_the_first_definer() {
    let mut scenario = Scenario::new(&[ALICE]);
    let carol = scenario.add(ALICE, &[], assign(CAROL, "admin"));
    let bob = scenario.add(ALICE, &[carol], assign(BOB, "admin"));
    let defined = scenario.add(CAROL, &[bob], define());
    let deleted = scenario.add(BOB, &[defined], delete());
    let changed = scenario.add(ALICE, &[deleted], define());
    assert_eq!(scenario.replay().definition(), (changed, Some(ALICE)));
    scenario.add(ALICE, &[defined], unassign(BOB, "admin"));
    assert_eq!(scenario.replay().definition(), (changed, Some(CAROL)));
}

#[test]
fn concurrent_keys_are_ordered_by_event_id() {
    let mut scenario = Scenario::new(&[ALICE]);
    let first = scenario.add(ALICE, &[], key("zzz", 1));
    let second = scenario.add(ALICE, &[], key("aaa", 2));
    assert_eq!(scenario.replay().key_ids(), ["first", "aaa", "zzz"]);
    scenario.add(ALICE, &[first, second], key("mmm", 3));
    assert_eq!(scenario.replay().key_ids(), ["first", "zzz", "aaa", "mmm"]);
}

#[test]
fn key_is_due_while_a_member_of_its_own_view_is_not_a_reader() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "admin"));
    let dan = scenario.add(BOB, &[bob], assign(DAN, "member"));
    let key_change = scenario.add(ALICE, &[dan], key("a", 1));
    assert!(!scenario.replay().key_due());
    let demotion = scenario.add(ALICE, &[bob], unassign(BOB, "admin"));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(dan), "struck");
    assert!(outcome.key_due());
    // The struck assignment stays in the own view of every later key, until a removal.
    let second = scenario.add(ALICE, &[key_change, demotion], key("b", 2));
    assert!(scenario.replay().key_due());
    let removal = scenario.add(ALICE, &[second], remove(DAN));
    scenario.add(ALICE, &[removal], key("c", 3));
    assert!(!scenario.replay().key_due());
}

#[test]
fn an_unseen_unassignment_that_leaves_a_role_makes_a_key_holder() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let roles = ["member", "mod"].map(|role| scenario.add(ALICE, &[], assign(DAN, role)));
    let removal = scenario.add(ALICE, &roles, remove(DAN));
    scenario.add(ALICE, &[removal], key("a", 1));
    assert!(!scenario.replay().key_due());
    scenario.add(ANN, &roles, unassign(DAN, "mod"));
    assert!(scenario.replay().key_due());
}

#[test]
fn assignment_unseen_by_the_key_change_makes_a_key_holder() {
    let mut scenario = Scenario::new(&[ALICE, ANN]);
    let dan = scenario.add(ALICE, &[], assign(DAN, "member"));
    let removal = scenario.add(ALICE, &[dan], remove(DAN));
    scenario.add(ALICE, &[removal], key("a", 1));
    assert!(!scenario.replay().key_due());
    let second = scenario.add(ANN, &[dan], assign(DAN, "mod"));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(second), "applied");
    assert_eq!(outcome.assigned_roles(DAN), "{}");
    assert!(outcome.key_due());
}

#[test]
fn waiting_assignment_names_its_account() {
    let mut scenario = Scenario::new(&[ALICE]);
    assert!(!scenario.replay().is_named(BOB));
    let waiting = scenario.add(ALICE, &[ContentId::of(b"missing")], assign(BOB, "member"));
    let outcome = scenario.replay();
    assert_eq!(outcome.status(waiting), "waiting");
    assert!(outcome.is_named(BOB));
}

#[test]
fn account_that_names_a_successor_twice_is_listed_once() {
    let mut scenario = Scenario::new(&[ALICE]);
    scenario.add_from_device(ALICE, 1, &[], succeed());
    scenario.add_from_device(ALICE, 2, &[], succeed());
    assert_eq!(scenario.replay().successors(), [[ALICE]]);
}

#[test]
fn record_that_depends_on_a_struck_change_is_withdrawn() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "admin"));
    let carol = scenario.add(BOB, &[bob], assign(CAROL, "member"));
    let record = scenario.record(CAROL, 0, &[carol], None);
    assert_eq!(scenario.replay().verdict(record), "stands at 6");
    scenario.add(ALICE, &[bob], remove(BOB));
    assert_eq!(scenario.replay().verdict(record), "withdrawn at 5");
}

#[test]
fn unauthorized_record_by_a_revoked_key_is_withdrawn_by_judge_but_refused_by_standing() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "member"));
    scenario.add_from_device(BOB, 0, &[bob], revoke(BOB, 1));
    let record = scenario.record(BOB, 1, &[], None);
    let outcome = scenario.replay();
    assert_eq!(outcome.verdict(record), "withdrawn at 2");
    assert_eq!(outcome.standing(record), "refused at 5.2.7");
}

#[test]
fn assignments_with_colliding_record_keys_stay_distinct() {
    let mut scenario = Scenario::new(&[ALICE]);
    let colliding_did: Text = format!("{}|x", text(BOB).as_str().unwrap()).into();
    let colliding = scenario.add(ALICE, &[], assign_text(&colliding_did, "member"));
    let refused = scenario.add(ALICE, &[colliding], assign(BOB, "x|member"));
    let record = scenario.record_in("sys.profile", BOB, 0, &[colliding, refused], None);
    let outcome = scenario.replay();
    assert_eq!(outcome.status(colliding), "applied");
    assert_eq!(outcome.status(refused), "refused");
    assert_eq!(outcome.assigned_roles(BOB), "{}");
    assert_eq!(outcome.verdict(record), "refused at 3");
}

#[test]
fn empty_within_judges_a_record_as_its_writer_saw_it() {
    let mut scenario = Scenario::new(&[ALICE]);
    let bob = scenario.add(ALICE, &[], assign(BOB, "admin"));
    let carol = scenario.add(BOB, &[bob], assign(CAROL, "member"));
    scenario.add(ALICE, &[bob], remove(BOB));
    let cited = scenario.record(CAROL, 0, &[carol], Some(&[]));
    let not_cited = scenario.record(CAROL, 0, &[carol], None);
    let outcome = scenario.replay();
    assert_eq!(outcome.verdict(cited), "stands at 6");
    assert_eq!(outcome.verdict(not_cited), "withdrawn at 5");
    let mut history = scenario.history();
    let as_seen = history.seen_as(&[carol]).unwrap();
    assert_eq!(history.at(&[carol], Some(&[])), Ok(as_seen));
    let stands = history.at(&[carol], None).unwrap();
    assert!(!stands.assigned.contains_key(&text(CAROL)));
}

#[test]
fn body_policies_are_not_assumed_to_hold_for_a_delete() {
    let mut scenario = Scenario::new(&[ALICE]);
    let notes = role_with_policy("mod", "/record", r#"[["==", ".body.kind", "note"]]"#);
    let defined = scenario.add(ALICE, &[], notes);
    let bob = scenario.add(ALICE, &[defined], assign(BOB, "mod"));
    let written = scenario.record(BOB, 0, &[bob], None);
    let deleted = scenario.record(BOB, 0, &[bob], None);
    for (index, deletes) in [false, true].into_iter().enumerate() {
        let probe = scenario.probe_mut(index);
        probe.body = ProbeBody::Sealed;
        probe.deletes = deletes;
    }
    let outcome = scenario.replay();
    assert_eq!(outcome.standing(written), "stands at 5.1.6");
    assert_eq!(outcome.standing(deleted), "refused at 5.2.7");
}
