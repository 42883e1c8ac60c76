//! What becomes of runs that gain items. Reading and writing them is each store's.

use std::collections::BTreeMap;

use minca_sync::item::Item;
use minca_sync::run::{self, RUN_ITEMS, Span};
use minca_sync::shallow::{Depth, Sums};

use crate::StoreError;
use crate::failure::corrupt;

/// Items, each with its contribution to the sums or a change to that contribution.
pub(crate) type ItemSums = BTreeMap<Item, Sums>;

/// A row of `runs`. The full set determines the boundaries, and the shallow set shares them.
pub(crate) struct StoredRun {
    pub(crate) first: Item,
    pub(crate) sums: Sums,
}

/// A run whose sums change.
pub(crate) struct Touched {
    pub(crate) run: StoredRun,
    /// It is the collection's first, and so takes all before it too.
    pub(crate) is_first: bool,
    /// Where the run after it begins.
    pub(crate) next: Option<Item>,
}

/// Runs that gained items.
pub(crate) struct Grown {
    /// To be written as they are now.
    pub(crate) written: Vec<StoredRun>,
    /// To be read and cut.
    pub(crate) long: Vec<LongRun>,
}

/// A run that came out longer than [`RUN_ITEMS`]: it goes, and what [`cut`] makes of its
/// span's items takes its place.
pub(crate) struct LongRun {
    pub(crate) first: Item,
    pub(crate) span: Span,
}

/// How many runs behind the first of `items` items are looked at: to read some more costs less
/// than to search for each item's.
pub(crate) fn reach(items: usize) -> usize {
    4 * items + 1
}

/// Of the runs around `items`, both in order, those that the items belong to. `around` begins
/// with the last run at or before the first item, if there is one, and goes on as far as
/// [`reach`] says, or to the collection's end. `None` where that isn't past the last item.
pub(crate) fn among(mut around: Vec<Touched>, items: &[Item]) -> Option<Vec<Touched>> {
    let (least, greatest) = items.first().zip(items.last())?;
    let nexts: Vec<Item> = around.iter().skip(1).map(|it| it.run.first).collect();
    let behind = around.iter().filter(|it| it.run.first > *least).count();
    if behind >= reach(items.len()) && nexts.last().is_some_and(|last| last <= greatest) {
        return None;
    }
    for (place, touched) in around.iter_mut().enumerate() {
        touched.next = nexts.get(place).copied();
        // Nothing is before it: it takes what is before all runs.
        touched.is_first |= place == 0 && touched.run.first > *least;
    }
    let gains = |touched: &Touched| {
        let from = match touched.is_first {
            true => 0,
            false => items.partition_point(|item| *item < touched.run.first),
        };
        let next = items.get(from);
        next.is_some_and(|item| touched.next.is_none_or(|next| *item < next))
    };
    around.retain(gains);
    Some(around)
}

/// Adds `items`, in order, to the runs they belong to, in order; to no runs where these
/// are the collection's first items.
pub(crate) fn grow(mut touched: Vec<Touched>, items: &ItemSums) -> Grown {
    if touched.is_empty() {
        return Grown {
            written: cut(items),
            long: Vec::new(),
        };
    }
    let mut place = 0;
    for (item, change) in items {
        // Items before all runs belong to the first.
        while touched
            .get(place + 1)
            .is_some_and(|after| after.run.first <= *item)
        {
            place += 1;
        }
        touched[place].run.sums.merge(change);
    }

    let (mut written, mut long) = (Vec::new(), Vec::new());
    for Touched {
        run,
        is_first,
        next,
    } in touched
    {
        if run.sums.at(Depth::Full).count() <= RUN_ITEMS as u64 {
            written.push(run);
            continue;
        }
        long.push(LongRun {
            first: run.first,
            span: Span {
                from: (!is_first).then_some(run.first),
                to: next,
            },
        });
    }
    Grown { written, long }
}

/// Cuts items into runs.
pub(crate) fn cut(items: &ItemSums) -> Vec<StoredRun> {
    let keys: Vec<Item> = items.keys().copied().collect();
    let mut values = items.values();
    let runs = run::cut(&keys).filter_map(|piece| {
        let mut sums = Sums::default();
        values
            .by_ref()
            .take(piece.len())
            .for_each(|it| sums.merge(it));
        let first = *piece.first()?;
        Some(StoredRun { first, sums })
    });
    runs.collect()
}

/// What a statement found for each of `count` things asked for, by their places from 0,
/// each in order.
pub(crate) fn by_place<T, K: Ord>(
    rows: impl Iterator<Item = Result<(i64, T), StoreError>>,
    count: usize,
    key: impl Fn(&T) -> K,
) -> Result<Vec<Vec<T>>, StoreError> {
    let mut found: Vec<Vec<T>> = (0..count).map(|_| Vec::new()).collect();
    for row in rows {
        let (place, row) = row?;
        let place = usize::try_from(place).ok();
        let found = place.and_then(|place| found.get_mut(place));
        found
            .ok_or_else(|| corrupt("a query returned a row that was not requested"))?
            .push(row);
    }
    for found in &mut found {
        found.sort_by_key(&key);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::seq::IteratorRandom;
    use rand::{RngExt, SeedableRng};

    fn item(timestamp: u64) -> Item {
        let id = [0; 32];
        Item { timestamp, id }
    }

    /// What a store finds around items in a collection whose runs begin there.
    fn around(runs: &[u64], items: &[Item]) -> Vec<Touched> {
        let least = items[0].timestamp;
        let before = runs.iter().rposition(|first| *first <= least);
        let behind = runs.partition_point(|first| *first <= least);
        let places = before.into_iter().chain(behind..runs.len());
        let count = reach(items.len()) + usize::from(before.is_some());
        let touched = places.take(count).map(|place| Touched {
            run: StoredRun {
                first: item(runs[place]),
                sums: Default::default(),
            },
            is_first: before == Some(0) && place == 0,
            next: None,
        });
        touched.collect()
    }

    #[test]
    fn each_item_belongs_to_one_of_the_runs_found() {
        let mut random = StdRng::seed_from_u64(1);
        let mut scattered = 0;
        for _ in 0..3_000 {
            let count = random.random_range(0..12);
            let mut runs = (0..40).sample(&mut random, count);
            runs.sort_unstable();
            let count = random.random_range(1..6);
            let mut items = (0..40).sample(&mut random, count);
            items.sort_unstable();
            let items: Vec<Item> = items.into_iter().map(item).collect();
            let Some(found) = among(around(&runs, &items), &items) else {
                scattered += 1;
                continue;
            };
            let found: Vec<_> = found
                .iter()
                .map(|it| (it.run.first, it.is_first, it.next))
                .collect();
            let mut expected: Vec<_> = items
                .iter()
                .filter(|_| !runs.is_empty())
                .map(|one| {
                    let place = runs.partition_point(|first| item(*first) <= *one);
                    let place = place.saturating_sub(1);
                    let next = runs.get(place + 1).copied().map(item);
                    (item(runs[place]), place == 0, next)
                })
                .collect();
            expected.dedup();
            assert_eq!(found, expected, "{runs:?} {items:?}");
        }
        assert!(scattered > 0);
    }
}
