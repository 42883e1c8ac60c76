//! Computes how a collection's runs change when items are added. The backends do the I/O.

use std::collections::BTreeMap;

use minca_sync::item::Item;
use minca_sync::run::{self, MAX_RUN_ITEMS, Span};
use minca_sync::shallow::{Depth, Sums};

use crate::error::{StoreResult, corrupt};

/// Items, each with its contribution to the sums or a change to that contribution.
pub(crate) type ItemSums = BTreeMap<Item, Sums>;

/// A row of `runs`. The full set determines the boundaries, and the shallow set shares them.
pub(crate) struct StoredRun {
    pub(crate) first: Item,
    pub(crate) sums: Sums,
}

/// A run whose sums change.
pub(crate) struct TouchedRun {
    pub(crate) run: StoredRun,
    /// The collection's first run also covers all items before its start.
    pub(crate) is_first: bool,
    /// The start of the next run.
    pub(crate) next: Option<Item>,
}

/// The result of [`grow`].
pub(crate) struct RunUpdate {
    /// Runs that can be written as they are.
    pub(crate) written: Vec<StoredRun>,
    /// Runs that must be read and split.
    pub(crate) long: Vec<LongRun>,
}

/// A run that has exceeded [`MAX_RUN_ITEMS`]. It is replaced by the result of [`split`] for its
/// span.
pub(crate) struct LongRun {
    pub(crate) first: Item,
    pub(crate) span: Span,
}

/// How many runs to read after the first of `items` items. Reading a few extra is cheaper than one
/// search per item.
pub(crate) fn lookahead(items: usize) -> usize {
    4 * items + 1
}

/// Selects the runs that contain `items`. Both lists are sorted. `nearby` starts with the last run
/// at or before the first item, if any, and continues for [`lookahead`] runs or to the end of the
/// collection. Returns `None` if that does not reach past the last item.
pub(crate) fn select_touched(
    mut nearby: Vec<TouchedRun>,
    items: &[Item],
) -> Option<Vec<TouchedRun>> {
    let (smallest, largest) = items.first().zip(items.last())?;
    let nexts: Vec<Item> = nearby
        .iter()
        .skip(1)
        .map(|touched| touched.run.first)
        .collect();
    let following = nearby
        .iter()
        .filter(|touched| touched.run.first > *smallest)
        .count();
    if following >= lookahead(items.len()) && nexts.last().is_some_and(|last| last <= largest) {
        return None;
    }
    for (index, touched) in nearby.iter_mut().enumerate() {
        touched.next = nexts.get(index).copied();
        // No run precedes this one, so it also covers the earlier items.
        touched.is_first |= index == 0 && touched.run.first > *smallest;
    }
    let gains_items = |touched: &TouchedRun| {
        let from = match touched.is_first {
            true => 0,
            false => items.partition_point(|item| *item < touched.run.first),
        };
        let next = items.get(from);
        next.is_some_and(|item| touched.next.is_none_or(|next| *item < next))
    };
    nearby.retain(gains_items);
    Some(nearby)
}

/// Adds `items` to the sorted runs that contain them. `touched` is empty for a new collection.
pub(crate) fn grow(mut touched: Vec<TouchedRun>, items: &ItemSums) -> RunUpdate {
    if touched.is_empty() {
        return RunUpdate {
            written: split(items),
            long: Vec::new(),
        };
    }
    let mut index = 0;
    for (item, change) in items {
        // Items before all runs belong to the first.
        while touched
            .get(index + 1)
            .is_some_and(|after| after.run.first <= *item)
        {
            index += 1;
        }
        touched[index].run.sums.merge(change);
    }

    let (mut written, mut long) = (Vec::new(), Vec::new());
    for TouchedRun {
        run,
        is_first,
        next,
    } in touched
    {
        if run.sums.at(Depth::Full).count() <= MAX_RUN_ITEMS as u64 {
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
    RunUpdate { written, long }
}

/// Splits items into runs.
pub(crate) fn split(items: &ItemSums) -> Vec<StoredRun> {
    let keys: Vec<Item> = items.keys().copied().collect();
    let mut values = items.values();
    let runs = run::split_into_runs(&keys).filter_map(|piece| {
        let mut sums = Sums::default();
        values
            .by_ref()
            .take(piece.len())
            .for_each(|item_sums| sums.merge(item_sums));
        let first = *piece.first()?;
        Some(StoredRun { first, sums })
    });
    runs.collect()
}

/// Groups rows by their 0-based position among `count` requests, and sorts each group by `key`.
pub(crate) fn group_by_position<T, K: Ord>(
    rows: impl Iterator<Item = StoreResult<(i64, T)>>,
    count: usize,
    key: impl Fn(&T) -> K,
) -> StoreResult<Vec<Vec<T>>> {
    let mut found: Vec<Vec<T>> = (0..count).map(|_| Vec::new()).collect();
    for row in rows {
        let (index, row) = row?;
        let index = usize::try_from(index).ok();
        let found = index.and_then(|index| found.get_mut(index));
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

    /// Simulates the query for nearby runs, in a collection whose runs start at `runs`.
    fn nearby_runs(runs: &[u64], items: &[Item]) -> Vec<TouchedRun> {
        let least = items[0].timestamp;
        let before = runs.iter().rposition(|first| *first <= least);
        let following = runs.partition_point(|first| *first <= least);
        let indexes = before.into_iter().chain(following..runs.len());
        let count = lookahead(items.len()) + usize::from(before.is_some());
        let touched = indexes.take(count).map(|index| TouchedRun {
            run: StoredRun {
                first: item(runs[index]),
                sums: Default::default(),
            },
            is_first: before == Some(0) && index == 0,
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
            let Some(found) = select_touched(nearby_runs(&runs, &items), &items) else {
                scattered += 1;
                continue;
            };
            let found: Vec<_> = found
                .iter()
                .map(|touched| (touched.run.first, touched.is_first, touched.next))
                .collect();
            let mut expected: Vec<_> = items
                .iter()
                .filter(|_| !runs.is_empty())
                .map(|wanted| {
                    let index = runs.partition_point(|first| item(*first) <= *wanted);
                    let index = index.saturating_sub(1);
                    let next = runs.get(index + 1).copied().map(item);
                    (item(runs[index]), index == 0, next)
                })
                .collect();
            expected.dedup();
            assert_eq!(found, expected, "{runs:?} {items:?}");
        }
        assert!(scattered > 0);
    }
}
