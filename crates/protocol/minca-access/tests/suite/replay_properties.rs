//! Property tests on random histories: agreement with the reference model, and invariants of the
//! replay.

use crate::support::histories;
use std::collections::{BTreeMap, BTreeSet};

use crate::support::cases::differences;
use crate::support::histories::{
    accounts_and_invites, arrival_order, histories, histories_with_sizes,
};
use crate::support::model::Model;
use crate::support::model::dump::Queries;
use minca_access::case::Case;
use minca_access::history::{History, Status};
use minca_access::{Event, Kind};
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Text, Value};
use proptest::prelude::*;

/// The fuel per call in tests that interrupt the replay.
const SMALL_FUEL: u64 = 40;

/// Runs `cases` cases, scaled by the ratio of `PROPTEST_CASES` to its default.
fn config(cases: u32) -> ProptestConfig {
    const DEFAULT_CASES: u32 = 256;
    let default = ProptestConfig::default();
    ProptestConfig {
        cases: (cases * default.cases / DEFAULT_CASES).max(1),
        max_shrink_iters: 1_024,
        ..default
    }
}

/// Builds a case from `events` and the history's probes, querying every account and invite.
fn build_case(random: &histories::RandomHistory, events: &[Event]) -> Case {
    let (accounts, invites) = accounts_and_invites();
    let query_object = |names: Vec<Text>| -> Object {
        names.into_iter().map(|name| (name, Value::Null)).collect()
    };
    Case {
        constitution: random.constitution.clone(),
        events: events.to_vec(),
        probes: random.probes.clone(),
        expect: Some(Object::from([
            ("named", query_object(accounts)),
            ("knownInvites", query_object(invites)),
        ])),
    }
}

fn model_outcome(case: &Case) -> Object {
    let (named, invites) = accounts_and_invites();
    let model = Model::replay(&case.constitution, &case.events);
    model.dump(&case.probes, &Queries { named, invites })
}

fn build_history(case: &Case) -> History {
    let mut history = History::new(&case.constitution);
    for event in &case.events {
        history.add(event.clone());
    }
    history
}

/// The status of each event, by id.
fn statuses(history: &mut History) -> BTreeMap<ContentId, Status> {
    let ids = history.ids();
    let status = |id| (id, history.status(&id).unwrap());
    ids.into_iter().map(status).collect()
}

fn is_applied(history: &mut History, event: &Event) -> bool {
    history.status(&event.id) == Some(Status::Applied)
}

fn is_revoke_or_fork(event: &Event) -> bool {
    matches!(event.kind, Kind::Revoke { .. } | Kind::Fork { .. })
}

/// The ancestors of each event, computed by fixed-point iteration.
fn ancestor_sets(events: &[Event]) -> BTreeMap<ContentId, BTreeSet<ContentId>> {
    let mut ancestors: BTreeMap<ContentId, BTreeSet<ContentId>> = BTreeMap::new();
    loop {
        let mut grew = false;
        for event in events {
            let mut seen: BTreeSet<ContentId> = event.seen.iter().copied().collect();
            for id in &event.seen {
                seen.extend(ancestors.get(id).into_iter().flatten());
            }
            grew |= ancestors.get(&event.id) != Some(&seen);
            ancestors.insert(event.id, seen);
        }
        if !grew {
            return ancestors;
        }
    }
}

proptest! {
    #![proptest_config(config(96))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn replay_matches_the_model(random in histories(36, 8)) {
        let case = build_case(&random, &random.events);
        let differences = differences(&model_outcome(&case), &case.outcome());
        prop_assert!(differences.is_empty(), "{:#?}", differences);
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn outcome_is_independent_of_arrival_order(random in histories(36, 4), other: u64) {
        let first = build_case(&random, &random.written).outcome().canonical();
        let second = build_case(&random, &random.events).outcome().canonical();
        let third = build_case(&random, &arrival_order(&random.written, other)).outcome().canonical();
        prop_assert_eq!(String::from_utf8(first.clone()), String::from_utf8(second));
        prop_assert_eq!(String::from_utf8(first), String::from_utf8(third));
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn placing_an_event_stays_within_its_step_bound(random in histories(36, 0)) {
        let mut history = History::new(&random.constitution);
        for event in &random.events {
            let max_steps = history.max_steps_to_place(event);
            let before = history.steps_spent();
            history.add(event.clone());
            // A single step places the event.
            history.advance(1);
            let steps = history.steps_spent() - before;
            prop_assert!(steps <= max_steps, "{steps} steps exceed the bound of {max_steps}: {event:?}");
            history.advance(u64::MAX);
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn former_members_are_past_readers(random in histories(36, 0)) {
        let case = build_case(&random, &random.events);
        let mut history = build_history(&case);
        let state = history.current();
        let founders = random.constitution.founders();
        let assigned = random.constitution.assigned().iter().map(|assignment| assignment.account.clone());
        let mut past_readers: BTreeSet<Text> = founders.iter().cloned().chain(assigned).collect();
        for event in &random.events {
            if let Kind::Assign { did, .. } | Kind::Remove { did } | Kind::StepDown { did } = &event.kind
                && is_applied(&mut history, event)
            {
                past_readers.insert(did.clone());
            }
        }
        for name in accounts_and_invites().0 {
            let did = name.as_str().unwrap().parse().unwrap();
            let is_reader = state.founders.contains(&name) || state.assigned.contains_key(&name);
            prop_assert_eq!(history.is_member(&did), is_reader);
            prop_assert_eq!(history.is_former_member(&did), past_readers.contains(&name) && !is_reader);
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn interrupted_replay_has_the_same_outcome(random in histories(36, 4)) {
        let case = build_case(&random, &random.events);
        let mut history = History::new(&case.constitution);
        for event in &case.events {
            history.add(event.clone());
            history.advance(SMALL_FUEL);
        }
        let mut interruptions = 0;
        while !history.advance(SMALL_FUEL) {
            interruptions += 1;
            prop_assert!(interruptions < 1_000_000, "the replay makes no progress");
        }
        prop_assert!(history.is_settled());
        let interrupted = case.outcome_in(&mut history).canonical();
        prop_assert_eq!(String::from_utf8(interrupted), String::from_utf8(case.outcome().canonical()));
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn replay_without_a_view_cache_has_the_same_outcome(random in histories(30, 8)) {
        let case = build_case(&random, &random.events);
        let mut uncached = History::with_cache_budget(&case.constitution, 0);
        for event in &case.events {
            uncached.add(event.clone());
        }
        let outcome = case.outcome_in(&mut uncached).canonical();
        prop_assert_eq!(String::from_utf8(outcome), String::from_utf8(case.outcome().canonical()));
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn whether_a_placed_event_is_refused_never_changes(random in histories(30, 0)) {
        let mut history = History::new(&random.constitution);
        let mut was_refused: BTreeMap<ContentId, bool> = BTreeMap::new();
        for event in &random.events {
            history.add(event.clone());
            for (id, status) in statuses(&mut history) {
                let is_refused = match status {
                    Status::Waiting => {
                        prop_assert!(!was_refused.contains_key(&id), "{} waits again", id);
                        continue;
                    }
                    Status::Refused(_) => true,
                    Status::Applied | Status::Struck { .. } => false,
                };
                prop_assert_eq!(*was_refused.entry(id).or_insert(is_refused), is_refused);
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn revokes_fork_proofs_and_stepdowns_are_never_struck_directly(random in histories(36, 0)) {
        let mut history = build_history(&build_case(&random, &random.events));
        for event in &random.written {
            let is_exempt = is_revoke_or_fork(event) || matches!(event.kind, Kind::StepDown { .. });
            if let (true, Some(Status::Struck { by, .. })) = (is_exempt, history.status(&event.id)) {
                prop_assert!(by.is_empty(), "{:?} struck {:?}", by, event);
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn only_a_founder_can_end_its_own_founder_status(random in histories(36, 0)) {
        let mut history = build_history(&build_case(&random, &random.events));
        let founders = history.current().founders;
        for founder in random.constitution.founders() {
            let ends_status = |event: &Event| {
                let did = match &event.kind {
                    Kind::Remove { did } | Kind::StepDown { did } => did,
                    _ => return false,
                };
                did == founder && *founder == *event.root.to_string()
            };
            let mut own = random.written.iter().filter(|event| ends_status(event));
            let ended = own.any(|event| is_applied(&mut history, event));
            prop_assert_eq!(founders.contains(founder), !ended);
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn only_a_founder_can_change_its_own_roles(random in histories(36, 0)) {
        let mut history = build_history(&build_case(&random, &random.events));
        let founders = history.current().founders;
        for event in &random.written {
            let (Kind::Assign { did, .. } | Kind::Remove { did }) = &event.kind else {
                continue;
            };
            if founders.contains(did) && *did != *event.root.to_string() {
                prop_assert!(!is_applied(&mut history, event), "{:?}", event);
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn removal_strikes_concurrent_uncovered_events(random in histories(36, 0)) {
        let mut history = build_history(&build_case(&random, &random.events));
        let saw = ancestor_sets(&random.written);
        let groups = history.strike_cycles();
        for removal in &random.written {
            let Kind::Remove { did } = &removal.kind else {
                continue;
            };
            if !is_applied(&mut history, removal) {
                continue;
            }
            for event in &random.written {
                let is_covered = removal.cutoff.covers(
                    &event.author.to_string().into(),
                    &event.kind.collection().into(),
                    event.log_position,
                );
                let stands_anyway = is_covered
                    || is_revoke_or_fork(event)
                    || matches!(event.kind, Kind::StepDown { .. })
                    || groups
                        .iter()
                        .any(|group| group.contains(&event.id) && group.contains(&removal.id));
                if *did == *event.root.to_string()
                    && event.id != removal.id
                    && !saw[&event.id].contains(&removal.id)
                    && !saw[&removal.id].contains(&event.id)
                    && !stands_anyway
                {
                    prop_assert!(!is_applied(&mut history, event), "{:?}", event);
                }
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn heads_are_applied_and_never_a_revoke_or_a_fork_proof(random in histories(36, 0)) {
        let mut history = build_history(&build_case(&random, &random.events));
        let heads = history.heads();
        let saw = ancestor_sets(&random.written);
        for event in random.written.iter().filter(|event| heads.contains(&event.id)) {
            prop_assert!(is_applied(&mut history, event));
            prop_assert!(!is_revoke_or_fork(event));
            prop_assert!(!heads.iter().any(|head| saw[head].contains(&event.id)));
        }
        let mut others = random.written.iter().filter(|event| !is_revoke_or_fork(event));
        let some = others.any(|event| is_applied(&mut history, event));
        prop_assert_eq!(some, !heads.is_empty());
    }
}

proptest! {
    #![proptest_config(config(24))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn incremental_replay_matches_the_model_after_every_event(
        random in histories_with_sizes(8..=30, 10),
    ) {
        let mut history = History::new(&random.constitution);
        for (index, event) in random.events.iter().enumerate() {
            history.add(event.clone());
            let case = build_case(&random, &random.events[..=index]);
            let actual = case.outcome_in(&mut history);
            let differences = differences(&model_outcome(&case), &actual);
            prop_assert!(differences.is_empty(), "after {}: {:#?}", index + 1, differences);
        }
    }
}
