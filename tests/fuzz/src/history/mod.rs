//! Differential test of access history replay. Decodes a constitution, events and records from a
//! few bytes each, then compares every replay strategy with the naive model.

mod pool;
mod space;
mod steps;

use arbitrary::{Arbitrary, Result, Unstructured};
use minca_access::case::{Case, differences};
use minca_access::history::History;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Text, Value};

use crate::model::Model;
use crate::model::dump::{Queries, state_object};

/// Maximum number of events. The model's running time is polynomial in it.
const MAX_EVENTS: usize = 60;
/// Maximum number of records to judge.
const MAX_RECORDS: usize = 12;
/// Step budget per event in the interrupted replay.
const STEPS_PER_EVENT: u64 = 30;

/// Checks one input.
pub fn run(data: &[u8]) {
    let Ok((case, seed)) = decode_case(&mut Unstructured::new(data)) else {
        return;
    };
    let expected = model_outcome(&case);
    let actual = case.outcome();
    let mismatches = differences(&expected, &actual);
    assert!(
        mismatches.is_empty(),
        "replay differs from the model: {mismatches:#?}"
    );
    let actual = actual.canonical();
    assert_eq!(
        replay_incrementally(&case).canonical(),
        actual,
        "incremental replay"
    );
    assert_eq!(
        replay_with_interruptions(&case).canonical(),
        actual,
        "interrupted replay"
    );
    let mut uncached = History::with_cache_budget(&case.constitution, 0);
    let mut shuffled = case.clone();
    shuffle(&mut shuffled, seed);
    for event in &shuffled.events {
        uncached.add(event.clone());
    }
    let outcome = case.outcome_in(&mut uncached);
    assert_eq!(
        outcome.canonical(),
        actual,
        "shuffled replay without a cache"
    );
}

/// Decodes a case that queries every account and invite, and a seed for shuffling its events.
fn decode_case(bytes: &mut Unstructured<'_>) -> Result<(Case, u64)> {
    let constitution = space::constitution(bytes)?;
    let seed = u64::from(u8::arbitrary(bytes)?);
    let mut steps = steps::Steps::new(constitution.id(), u8::arbitrary(bytes)?);
    while !bytes.is_empty() {
        if u8::arbitrary(bytes)? % 6 == 5 {
            if steps.probes.len() < MAX_RECORDS {
                steps.add_probe(bytes)?;
            }
        } else if steps.events.len() < MAX_EVENTS {
            steps.add_event(bytes)?;
        } else {
            break;
        }
    }
    let to_object = |names: Vec<Text>| -> Object {
        names.into_iter().map(|name| (name, Value::Null)).collect()
    };
    let Queries { named, invites } = all_queries();
    let case = Case {
        constitution,
        events: steps.events,
        probes: steps.probes,
        expect: Some(Object::from([
            ("named", to_object(named)),
            ("knownInvites", to_object(invites)),
        ])),
    };
    Ok((case, seed))
}

fn all_queries() -> Queries {
    Queries {
        named: pool::accounts().iter().map(pool::text).collect(),
        invites: pool::invites().iter().map(pool::text).collect(),
    }
}

fn model_outcome(case: &Case) -> Object {
    let model = Model::replay(&case.constitution, &case.events);
    let mut history = History::new(&case.constitution);
    for event in &case.events {
        history.add(event.clone());
    }
    // Compare complete states too, because a verdict only reflects part of one.
    for probe in &case.probes {
        let expected = model.seen_as(&probe.seen).map(|state| state_object(&state));
        let actual = history.seen_as(&probe.seen).ok();
        let without_due = |state: minca_access::history::State| {
            let mut object = state.to_json();
            object.remove("keyDue");
            object
        };
        assert_eq!(expected, actual.map(without_due), "seenAs");
        let within = history.at(&probe.seen, Some(&probe.seen)).ok();
        assert_eq!(
            within,
            history.seen_as(&probe.seen).ok(),
            "`at` restricted to the same heads must equal `seen_as`"
        );
        let _ = history.struck_in_view(&probe.seen);
        let _ = history.definition_candidates(&probe.collection, &probe.seen);
        let _ = history.was_member(&probe.root, &probe.seen);
        let _ = history.is_former_member(&probe.root);
    }
    explain(&mut history);
    model.dump(&case.probes, &all_queries())
}

/// Checks that the diagnostic queries never panic.
fn explain(history: &mut History) {
    for id in history.ids() {
        let _ = history.explain_event(&id);
        let _ = history.struck_by(&id);
        let _ = history.strikes(&id);
        let _ = history.disarmed_by(&id);
    }
}

/// Replays to completion after each event. Checks the cost bound of every placement, and
/// periodically compares the outcome with a batch replay.
fn replay_incrementally(case: &Case) -> Object {
    let mut history = History::new(&case.constitution);
    for (number, event) in case.events.iter().enumerate() {
        let max_cost = history.max_steps_to_place(event);
        let before = history.steps_spent();
        history.add(event.clone());
        // The first step places the event.
        history.advance(1);
        let cost = history.steps_spent() - before;
        assert!(
            cost <= max_cost,
            "{cost} steps exceed the bound of {max_cost}: {event:?}"
        );
        history.advance(u64::MAX);
        if number % 16 == 7 {
            let prefix = Case {
                events: case.events[..=number].to_vec(),
                ..case.clone()
            };
            let outcome = prefix.outcome_in(&mut history).canonical();
            assert_eq!(
                outcome,
                prefix.outcome().canonical(),
                "after {}",
                number + 1
            );
        }
    }
    case.outcome_in(&mut history)
}

fn replay_with_interruptions(case: &Case) -> Object {
    let mut history = History::new(&case.constitution);
    for event in &case.events {
        history.add(event.clone());
        history.advance(STEPS_PER_EVENT);
    }
    while !history.advance(1) {}
    case.outcome_in(&mut history)
}

fn shuffle(case: &mut Case, seed: u64) {
    let mut state = seed;
    for index in (1..case.events.len()).rev() {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        case.events
            .swap(index, (state >> 33) as usize % (index + 1));
    }
}

/// The id of the event at `index`. Hashing makes id order independent of event order.
fn event_id(index: usize, salt: u8) -> ContentId {
    ContentId::of(&[salt, index as u8, (index >> 8) as u8])
}
