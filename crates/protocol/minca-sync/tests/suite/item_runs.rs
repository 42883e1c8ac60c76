//! Model-based tests of `ItemRuns` against a `BTreeSet`.

use std::{collections::BTreeSet, slice::from_ref};

use minca_record::hash::sha256;
use minca_sync::{
    item::Item,
    negentropy::{
        Bound, FrameLimit, Initiator, InitiatorStep, ItemRuns, ItemSet, NotLoaded, Responder,
        ResponderStep, SortedItems, initiate,
    },
    run::{MAX_RUN_ITEMS, Span},
    sum::Sum,
};
use proptest::prelude::*;

use crate::stored_items::{StoredItems, read_span, summarize_runs};

/// An operation on the set or on its backing store.
#[derive(Clone, Debug)]
enum Step {
    /// The store commits a batch that the set does not know about yet.
    Commit(Vec<Item>),
    /// The committed batch is inserted into the set.
    Apply,
    /// A range of items is requested.
    Request(prop::sample::Index, usize),
    /// The store executes the oldest requested read.
    Read,
    /// The oldest read result is delivered to the set.
    Deliver,
    /// Evicts runs that have been unused for this many steps.
    Evict(u64),
}

fn item() -> impl Strategy<Value = Item> {
    // Use few timestamps, so that many items share one, including across run boundaries.
    (0u64..9, 0u64..3_000).prop_map(|(timestamp, number)| Item {
        timestamp,
        id: sha256(&number.to_be_bytes()),
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => prop::collection::vec(item(), 1..9).prop_map(Step::Commit),
        1 => prop::collection::vec(item(), 200..700).prop_map(Step::Commit),
        4 => Just(Step::Apply),
        4 => (any::<prop::sample::Index>(), 0usize..90).prop_map(|(at, length)| Step::Request(at, length)),
        4 => Just(Step::Read),
        4 => Just(Step::Deliver),
        1 => (0u64..20).prop_map(Step::Evict),
    ]
}

/// Asserts that every query either matches the model or reports the items to load.
fn check(set: &ItemRuns, model: &BTreeSet<Item>, at: usize, length: usize) {
    let items: Vec<Item> = model.iter().copied().collect();
    let sum = |items: &[Item]| -> Sum { items.iter().map(|item| &item.id).collect() };
    assert_eq!(set.len(), items.len());
    assert_eq!(set.total(), sum(&items));
    let range = at..(at + length).min(items.len());
    if let Ok(found) = set.sum(range.clone()) {
        assert_eq!(found, sum(&items[range.clone()]));
    }
    let mut visited = Vec::new();
    let result = set.for_each(range.clone(), &mut |item| visited.push(*item));
    match result {
        Ok(()) => assert_eq!(visited, items[range.clone()]),
        Err(NotLoaded { ranges }) => {
            assert!(visited.is_empty());
            assert!(
                ranges
                    .iter()
                    .all(|missing| missing.start < range.end && missing.end > at)
            );
        }
    }
    for index in [at, range.end] {
        let Some(item) = items.get(index) else {
            continue;
        };
        if let Ok(found) = set.item(index) {
            assert_eq!(found, *item);
        }
        for length in [0, 1, 32] {
            let bound = Bound::new(item.timestamp, &item.id[..length]).unwrap();
            if let Ok(found) = set.lower_bound(&bound) {
                assert_eq!(found, items.partition_point(|item| bound.is_after(item)));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Reads race with commits: a read may miss a concurrent commit, or return items that have not
    /// been inserted into the set yet.
    #[test]
    #[ignore = "slow: ./test core"]
    fn set_matches_applied_commits_for_any_interleaving_of_reads(
        initial in prop::collection::vec(item(), 0..3_000),
        run in prop_oneof![Just(1usize), Just(7), Just(300), Just(MAX_RUN_ITEMS)],
        steps in prop::collection::vec(step(), 0..60),
        probe in any::<prop::sample::Index>(),
    ) {
        let mut stored: BTreeSet<Item> = initial.into_iter().collect();
        let mut applied = stored.clone();
        let mut set = ItemRuns::from_runs(summarize_runs(&stored, run));
        let mut pending: Vec<Item> = Vec::new();
        let mut requested: Vec<Span> = Vec::new();
        let mut read: Vec<(Span, Vec<Item>)> = Vec::new();
        for (now, step) in (1u64..).zip(steps) {
            set.set_now(now);
            let generation = set.generation();
            let mut is_modified = false;
            match step {
                // At most one commit is in flight.
                Step::Commit(items) if pending.is_empty() => {
                    pending = items.into_iter().filter(|item| stored.insert(*item)).collect();
                }
                Step::Commit(_) => {}
                Step::Apply => for item in pending.drain(..) {
                    prop_assert!(set.insert(item));
                    applied.insert(item);
                    is_modified = true;
                },
                Step::Request(at, length) if !applied.is_empty() => {
                    let at = at.index(applied.len());
                    requested.extend(set.request(from_ref(&(at..(at + length).min(applied.len())))));
                }
                Step::Request(..) => {}
                Step::Read if !requested.is_empty() => {
                    let span = requested.remove(0);
                    read.push((span, read_span(&stored, &span)));
                }
                Step::Read => {}
                Step::Deliver if !read.is_empty() => {
                    let (span, items) = read.remove(0);
                    set.load(&span, items, |item| pending.contains(item));
                }
                Step::Deliver => {}
                Step::Evict(steps) => set.evict(now.saturating_sub(steps)),
            }
            prop_assert_eq!(set.generation() != generation, is_modified);
            if !applied.is_empty() {
                check(&set, &applied, probe.index(applied.len()), now as usize * 13);
            }
        }
        // Once all reads complete, the set must contain every applied item.
        read.extend(requested.into_iter().map(|span| (span, read_span(&stored, &span))));
        let more = set.request(from_ref(&(0..applied.len())));
        read.extend(more.into_iter().map(|span| (span, read_span(&stored, &span))));
        for (span, items) in read {
            set.load(&span, items, |item| pending.contains(item));
        }
        let mut all = Vec::new();
        set.for_each(0..applied.len(), &mut |item| all.push(*item)).unwrap();
        prop_assert!(all.iter().eq(&applied));
        for index in (0..applied.len()).step_by(97) {
            check(&set, &applied, index, 500);
        }
        set.evict(u64::MAX);
        prop_assert_eq!(set.loaded_runs().count(), 0);
        prop_assert_eq!(set.total(), applied.iter().map(|item| &item.id).collect());
    }
}

fn numbered_item(number: u64) -> Item {
    Item {
        timestamp: number,
        id: sha256(&number.to_be_bytes()),
    }
}

#[test]
fn loading_picks_up_stored_items_that_were_never_inserted() {
    let stored = StoredItems::new((0..100).map(numbered_item), 10);
    stored.stored.borrow_mut().insert(numbered_item(1_000));
    let before = stored.generation();
    stored.load(from_ref(&(0..50)));
    assert_eq!(stored.generation(), before);
    stored.load(from_ref(&(95..96)));
    assert_ne!(stored.generation(), before);
    assert_eq!(stored.len(), 101);
    assert_eq!(stored.item(100), Ok(numbered_item(1_000)));
}

#[test]
fn loaded_set_uses_at_most_64_bytes_per_item() {
    for step in [1, 7_919] {
        let mut set = ItemRuns::new();
        for number in 0..50_000u64 {
            set.insert(numbered_item(number * step % 50_000));
        }
        assert_eq!(set.len(), 50_000);
        assert!(set.memory_usage() <= 64 * 50_000, "{}", set.memory_usage());
    }
}

#[test]
fn oversized_unloaded_run_triggers_a_reload() {
    let stored = StoredItems::new((0..10).map(numbered_item), 10);
    for number in 10..4_000 {
        stored.insert(numbered_item(number));
    }
    assert!(!stored.set.borrow().needs_reload());
    for number in 4_000..5_000 {
        stored.insert(numbered_item(number));
    }
    assert!(stored.set.borrow().needs_reload());
}

/// Inserts items throughout the set between the responder's steps.
#[test]
fn session_terminates_under_continuous_writes() {
    let stored = StoredItems::new((0..60_000).map(|number| numbered_item(number * 10)), 100);
    let peer_numbers = (0..60_000).filter(|number| number % 50 != 3);
    let peer: SortedItems = peer_numbers
        .map(|number| numbered_item(number * 10))
        .collect();
    let mut message = initiate(&peer).unwrap();
    let mut written =
        (1u64..).map(|number| numbered_item(number * 7_919 % 60_000 * 10 + 1 + number % 9));
    let mut found = BTreeSet::new();
    for _ in 0..2_000 {
        let mut responder = Responder::new(message, FrameLimit::SYNC).unwrap();
        let mut steps = 0;
        let reply = loop {
            match responder.step(&stored) {
                ResponderStep::Done(reply) => break reply,
                ResponderStep::NeedsItems(ranges) => stored.load(&ranges),
            };
            written
                .by_ref()
                .take(5)
                .for_each(|item| stored.insert(item));
            steps += 1;
            assert!(steps < 200, "the responder did not finish");
        };
        let mut round = Initiator::new(reply, FrameLimit::SYNC).unwrap();
        let InitiatorStep::Done { diff: more, next } = round.step(&peer) else {
            panic!("expected few enough differences for one step");
        };
        found.extend(more.need);
        match next {
            Some(next) => message = next,
            None => break,
        }
    }
    for number in (0..60_000).filter(|number| number % 50 == 3) {
        assert!(found.contains(&numbered_item(number * 10).id));
    }
}
