//! The target assignment of shards to workers: rendezvous hashing with bounded load.
//!
//! Every worker computes the assignment independently, so **the algorithm must not change between
//! releases**. Workers that disagree leave shards unowned.

use minca_record::hash::sha256;
use store::Holder;

/// Returns the target owner of each shard, indexed by shard number. All entries are `None` if
/// `workers` is empty. The workers' shard counts differ by at most one, and the order of `workers`
/// does not affect the result.
pub(super) fn assign(shards: u32, workers: &[Holder]) -> Vec<Option<Holder>> {
    let mut owners = vec![None; shards as usize];
    let Some(share) = owners.len().checked_div(workers.len()) else {
        return owners;
    };
    let mut remainder = owners.len() % workers.len();
    let mut ranking = Vec::new();
    for (index, worker) in workers.iter().enumerate() {
        for shard in 0..shards {
            let rank = sha256(&[&worker.0[..], &shard.to_be_bytes()].concat());
            ranking.push((rank, shard as usize, index));
        }
    }
    ranking.sort_unstable();
    let mut counts = vec![0; workers.len()];
    for (_, shard, index) in ranking {
        if owners[shard].is_none() && counts[index] < share + remainder.min(1) {
            owners[shard] = Some(workers[index]);
            counts[index] += 1;
            remainder -= usize::from(counts[index] > share);
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use proptest::collection::hash_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn is_complete_even_and_independent_of_order(
            shards in 1..100_u32,
            ids in hash_set(any::<[u8; 16]>(), 1..12),
        ) {
            let mut workers: Vec<Holder> = ids.into_iter().map(Holder).collect();
            let owners = assign(shards, &workers);
            prop_assert!(owners.iter().all(Option::is_some));
            let share = owners.len() / workers.len();
            for worker in &workers {
                let count = owners.iter().filter(|owner| **owner == Some(*worker)).count();
                prop_assert!((share..=share + 1).contains(&count));
            }
            workers.reverse();
            prop_assert_eq!(assign(shards, &workers), owners);
        }
    }

    #[test]
    fn a_join_or_leave_moves_at_most_an_eighth_of_the_shards_needlessly_on_average() {
        const CLUSTERS: u128 = 30;
        for size in [2, 3, 4, 8, 16] {
            let mut moved = 0;
            for cluster in 0..CLUSTERS {
                let id = |index: u128| Holder((cluster * 100 + index).to_be_bytes());
                let workers: Vec<Holder> = (0..size).map(id).collect();
                let with = assign(64, &workers);
                let without = assign(64, &workers[1..]);
                moved += with.iter().zip(&without).filter(|(a, b)| a != b).count() as u128;
            }
            assert!(
                moved < CLUSTERS * (64 / size + 8),
                "{size} workers: {moved}"
            );
        }
    }

    #[test]
    fn is_stable_across_releases() {
        let worker = |id| Holder([id; 16]);
        let expected = [3, 1, 2, 2, 1, 2, 1, 2, 2, 3, 1, 3, 2, 3, 3, 1];
        assert_eq!(
            assign(16, &[1, 2, 3].map(worker)),
            expected.map(worker).map(Some)
        );
    }
}
