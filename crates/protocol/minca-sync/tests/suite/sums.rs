//! Model-based tests: `Sum` against bytewise addition, and `SortedItems` against a `BTreeSet`.

use std::collections::BTreeSet;

use minca_record::hash::sha256;
use minca_sync::{
    item::Item,
    negentropy::{ItemSet, SortedItems},
    sum::Sum,
};
use proptest::prelude::*;

/// Schoolbook addition, one byte at a time.
fn add_bytewise(ids: &[[u8; 32]]) -> [u8; 32] {
    let mut sum = [0u8; 32];
    for id in ids {
        let mut carry = 0u16;
        for (digit, byte) in sum.iter_mut().zip(id) {
            let value = u16::from(*digit) + u16::from(*byte) + carry;
            *digit = value as u8;
            carry = value >> 8;
        }
    }
    sum
}

/// Includes ids with long runs of `ff` and `00`, which cause long carry chains.
fn id() -> impl Strategy<Value = [u8; 32]> {
    prop_oneof![
        any::<[u8; 32]>(),
        proptest::array::uniform32(prop_oneof![Just(0u8), Just(0xff), Just(0xfe), Just(1)]),
    ]
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn sum_matches_bytewise_addition(ids in proptest::collection::vec(id(), 0..40)) {
        let sum: Sum = ids.iter().collect();
        prop_assert_eq!(sum.value(), add_bytewise(&ids));
        prop_assert_eq!(sum.count(), ids.len() as u64);
        prop_assert_eq!(Sum::from_parts(sum.value(), sum.count()), sum);
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn subtract_and_remove_reverse_merge(
        first in proptest::collection::vec(id(), 0..20),
        second in proptest::collection::vec(id(), 0..20),
    ) {
        let one: Sum = first.iter().collect();
        let other: Sum = second.iter().collect();
        let mut both = one;
        both.merge(&other);
        let together: Sum = first.iter().chain(&second).collect();
        prop_assert_eq!(both, together);
        let mut rest = both;
        rest.subtract(&other);
        prop_assert_eq!(rest, one);
        for id in &first {
            both.remove(id);
        }
        prop_assert_eq!(both, other);
    }

    #[test]
    fn sorted_items_behaves_like_a_btree_set(
        initial in proptest::collection::vec((0u64..6, 0u8..4), 0..80),
        changes in proptest::collection::vec((any::<bool>(), 0u64..6, 0u8..4), 0..60),
        edges in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
    ) {
        let item = |timestamp, byte| Item { timestamp, id: [byte; 32] };
        let mut model: BTreeSet<Item> = initial.iter().map(|(t, b)| item(*t, *b)).collect();
        let mut sorted: SortedItems = initial.iter().map(|(t, b)| item(*t, *b)).collect();
        for (is_insert, timestamp, byte) in changes {
            let item = item(timestamp, byte);
            let before = sorted.generation();
            let changed = if is_insert {
                let inserted = model.insert(item);
                prop_assert_eq!(sorted.insert(item), inserted);
                inserted
            } else {
                let removed = model.remove(&item);
                prop_assert_eq!(sorted.remove(&item), removed);
                removed
            };
            prop_assert_eq!(sorted.generation() != before, changed);
            prop_assert_eq!(sorted.contains(&item), is_insert);
        }
        let ordered: Vec<Item> = model.into_iter().collect();
        prop_assert_eq!(sorted.as_slice(), &ordered);
        prop_assert_eq!(sorted.total(), ordered.iter().map(|item| &item.id).collect());
        let from = edges.0.index(ordered.len() + 1);
        let to = edges.1.index(ordered.len() + 1);
        let range = from.min(to)..from.max(to);
        let sum: Sum = ordered[range.clone()].iter().map(|item| &item.id).collect();
        prop_assert_eq!(sorted.sum(range).unwrap(), sum);
    }

    #[test]
    fn insert_all_matches_individual_inserts(
        initial in proptest::collection::vec((0u64..40, 0u8..4), 0..120),
        more in proptest::collection::vec((0u64..40, 0u8..4), 0..60),
    ) {
        let item = |(timestamp, byte): &(u64, u8)| Item { timestamp: *timestamp, id: [*byte; 32] };
        let mut together: SortedItems = initial.iter().map(item).collect();
        let mut one_by_one = together.clone();
        let before = together.generation();
        together.insert_all(more.iter().map(item).collect());
        let mut changed = false;
        for added in more.iter().map(item) {
            changed |= one_by_one.insert(added);
        }
        prop_assert_eq!(together.as_slice(), one_by_one.as_slice());
        prop_assert_eq!(together.total(), one_by_one.total());
        prop_assert_eq!(together.generation() != before, changed);
        for end in 0..=together.len() {
            prop_assert_eq!(together.sum(end / 2..end), one_by_one.sum(end / 2..end));
        }
    }

    #[test]
    fn range_sums_match_direct_summation(
        length in 0usize..400,
        edges in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
    ) {
        let items: Vec<Item> = (0..length as u64)
            .map(|i| Item { timestamp: i / 3, id: sha256(&i.to_be_bytes()) })
            .collect();
        let sorted: SortedItems = items.into_iter().collect();
        let from = edges.0.index(length + 1);
        let to = edges.1.index(length + 1);
        let range = from.min(to)..from.max(to);
        let sum: Sum = sorted.as_slice()[range.clone()].iter().map(|item| &item.id).collect();
        prop_assert_eq!(sorted.sum(range).unwrap(), sum);
    }
}
