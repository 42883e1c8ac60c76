//! Reads of many spaces with one statement, which must agree with the reads of single spaces.

use std::assert_matches;
use std::ops::Range;

use billing::allowances::RecentUsage;
use minca_record::content_id::ContentId;
use rows::{Batch, VersionRow};
use store::{Bounded, CarrySpaceState, NewSpace, SMALL_CONSTITUTION_BYTES, SpaceSummary, Store};

use super::files::batch_with_files;
use super::files_model::file;
use super::hosting_helpers::{add_pass, attach_and_lease, pass_target, pass_version};
use super::model::{commit, insert_batch, version, waiting_writes};
use super::subscriptions::id;
use super::{host_space, lease_for, new_space, space};

/// A batch that inserts the versions `numbers`, each into the collection that `collection` names.
fn batch_in(numbers: Range<u64>, collection: impl Fn(u64) -> String) -> Batch {
    let row = |number| VersionRow {
        collection: collection(number),
        ..version(number)
    };
    insert_batch(numbers.map(row).collect())
}

async fn host_with(store: &Store, number: u32, batch: Batch) -> ContentId {
    let (space_id, lease) = host_space(store, number).await;
    commit(store, &lease, space_id, batch).await;
    space_id
}

fn with_waiting(count: u64) -> Batch {
    Batch {
        waiting: waiting_writes(0, count),
        ..Batch::default()
    }
}

pub(crate) async fn a_list_of_spaces_opens_like_each_space_alone(store: &Store) {
    host_with(store, 1, batch_in(0..3, |_| "sys.role".to_owned())).await;
    host_with(store, 2, batch_in(3..5, |_| "sys.key".to_owned())).await;
    host_with(store, 3, with_waiting(2)).await;
    let (unhosted, lease) = host_space(store, 4).await;
    store.unhost_space(&lease, &unhosted).await.unwrap();

    let spaces = [2, 9, 1, 4, 3, 2].map(space);
    let opened = store.open_spaces(&spaces).await.unwrap();
    let access: Vec<_> = opened
        .iter()
        .map(|state| Some(state.as_ref()?.access.len()))
        .collect();
    assert_eq!(access, [Some(2), None, Some(3), None, Some(0), Some(2)]);
    let sizes = store.small_load_sizes(&spaces).await.unwrap();
    for (index, space_id) in spaces.iter().enumerate() {
        assert_eq!(opened[index], store.open_space(space_id).await.unwrap());
        let size = store.load_size(space_id).await.unwrap();
        assert_eq!(sizes[index], size.map(Bounded::Within));
    }
}

pub(crate) async fn a_large_space_is_not_measured_in_a_list(store: &Store) {
    host_with(store, 1, batch_in(0..256, |_| "sys.role".to_owned())).await;
    host_with(store, 2, batch_in(0..256, |number| format!("app.{number}"))).await;
    host_with(store, 3, with_waiting(256)).await;
    let verbose = NewSpace {
        constitution: vec![b' '; SMALL_CONSTITUTION_BYTES + 1],
        ..new_space(4)
    };
    let lease = lease_for(store, verbose.space).await;
    store.host_space(&lease, &verbose).await.unwrap();
    let small = host_with(store, 5, batch_in(0..255, |_| "sys.role".to_owned())).await;

    let spaces = [1, 2, 3, 4, 5].map(space);
    let sizes = store.small_load_sizes(&spaces).await.unwrap();
    assert_eq!(sizes[..4], [Some(Bounded::TooLarge); 4]);
    let size = store.load_size(&small).await.unwrap().unwrap();
    assert_eq!(sizes[4], Some(Bounded::Within(size)));
}

pub(crate) async fn a_list_has_the_payers_and_usage_of_each_space(store: &Store) {
    // Three accounts host the space 50, and 17 host the space 51.
    for number in (1..=17).rev() {
        let lease = attach_and_lease(store, number, number).await;
        add_pass(store, &lease, number, &pass_target(51)).await;
        if number <= 3 {
            add_pass(store, &lease, number, &pass_target(50)).await;
        }
    }
    host_space(store, 52).await;
    let used = RecentUsage {
        cpu: 1_000_000,
        ..RecentUsage::default()
    };
    store.add_usage(&[(id(2), used)]).await.unwrap();

    let spaces = [51, 50, 52, 2, 99, 50].map(space);
    let lists = store.small_payer_lists(&spaces).await.unwrap();
    assert_matches!(lists[0], Bounded::TooLarge);
    for (index, count) in [(1, 3), (2, 0), (3, 1), (4, 0), (5, 3)] {
        let Bounded::Within(payers) = &lists[index] else {
            panic!("the list {index} is too large");
        };
        assert_eq!(payers.len(), count);
        let alone = store.payers(&spaces[index]).await.unwrap();
        assert_eq!(alone.len(), count);
        for (payer, expected) in payers.iter().zip(alone) {
            let payer_id = payer.found.subscription.id;
            assert_eq!(payer_id, expected.subscription.id);
            assert_eq!(payer.usage.unwrap().cpu > 0, payer_id == id(2));
        }
    }
}

pub(crate) async fn carry_space_states_report_sizes_and_changed_passes(store: &Store) {
    for (number, row) in [(1, pass_version(7, 1)), (2, version(2))] {
        let lease = attach_and_lease(store, number, number).await;
        commit(store, &lease, space(number), insert_batch(vec![row])).await;
    }
    let with_pass = CarrySpaceState {
        bytes_used: Some(store.bytes_used(&space(1)).await.unwrap()),
        has_changed_passes: true,
    };
    let with_other_collection = CarrySpaceState {
        bytes_used: None,
        has_changed_passes: false,
    };
    let spaces = [2, 9, 1].map(space);
    assert_eq!(
        store.carry_space_states(&spaces).await.unwrap(),
        [Some(with_other_collection), None, Some(with_pass)]
    );
}

pub(crate) async fn summaries_agree_with_the_opened_spaces(store: &Store) {
    let numbered = |number: u64| format!("app.{number}");
    host_with(store, 1, batch_in(0..64, numbered)).await;
    host_with(store, 2, batch_in(0..65, numbered)).await;
    host_with(store, 3, batch_in(0..1, |_| "a".repeat(9_000))).await;
    host_with(store, 4, with_waiting(1)).await;
    host_with(store, 5, batch_with_files(1, &[file(1)])).await;
    let (damaged, lease) = host_space(store, 6).await;
    store.set_damaged(&lease, &damaged).await.unwrap();
    let (unhosted, lease) = host_space(store, 7).await;
    store.unhost_space(&lease, &unhosted).await.unwrap();

    let numbers = [7, 6, 5, 4, 3, 2, 1, 9, 1];
    let spaces = numbers.map(space);
    let states = store.hosting_states(&spaces).await.unwrap();
    let mut expected = Vec::new();
    for (number, state) in numbers.into_iter().zip(states) {
        let opened = store.open_space(&space(number)).await.unwrap();
        expected.push(opened.map(|mut opened| {
            opened.sums.sort_by(|(left, _), (right, _)| left.cmp(right));
            SpaceSummary {
                state,
                needs_restore: opened.needs_restore,
                is_damaged: number == 6,
                has_pending_files: number == 5,
                sums: match number {
                    2 | 3 => Bounded::TooLarge,
                    _ => Bounded::Within(opened.sums),
                },
            }
        }));
    }
    assert_eq!(expected.iter().flatten().count(), 7);
    assert_eq!(store.space_summaries(&spaces).await.unwrap(), expected);
}
