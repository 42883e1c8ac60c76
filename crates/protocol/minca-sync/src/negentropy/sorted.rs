//! [`SortedItems`], a fully in-memory item set backed by a sorted `Vec`.

use std::ops::Range;

use super::{Bound, ItemSet, NotLoaded};
use crate::{item::Item, sum::Sum};

/// Interval between prefix sums. It bounds the cost of summing a partial block.
const BLOCK: usize = 16;

/// A sorted list of items with a prefix sum per block. Summing a range takes constant time. An
/// insert or removal is linear in the number of items after it.
#[derive(Debug, Clone, Default)]
pub struct SortedItems {
    items: Vec<Item>,
    /// `prefix_sums[b]` is the sum of the items before index `b * BLOCK`.
    prefix_sums: Vec<Sum>,
    total: Sum,
    generation: u64,
}

impl SortedItems {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an item. Returns `false` if it was already present.
    pub fn insert(&mut self, item: Item) -> bool {
        let Err(index) = self.items.binary_search(&item) else {
            return false;
        };
        self.items.insert(index, item);
        self.rebuild_sums(index);
        true
    }

    /// Adds items in any order. The tail after the smallest new item is rebuilt only once.
    pub fn insert_all(&mut self, mut items: Vec<Item>) {
        items.sort_unstable();
        items.dedup();
        items.retain(|item| self.items.binary_search(item).is_err());
        let Some(first) = items.first() else {
            return;
        };
        let index = self.items.partition_point(|item| item < first);
        self.items.extend(items);
        self.items[index..].sort();
        self.rebuild_sums(index);
    }

    /// Removes an item. Returns `false` if it was not present.
    pub fn remove(&mut self, item: &Item) -> bool {
        let Ok(index) = self.items.binary_search(item) else {
            return false;
        };
        self.items.remove(index);
        self.rebuild_sums(index);
        true
    }

    /// Whether the set contains `item`.
    pub fn contains(&self, item: &Item) -> bool {
        self.items.binary_search(item).is_ok()
    }

    /// The items, in order.
    pub fn as_slice(&self) -> &[Item] {
        &self.items
    }

    /// The sum of all ids.
    pub fn total(&self) -> Sum {
        self.total
    }

    /// Recomputes the sums after the items from `index` onwards have changed.
    fn rebuild_sums(&mut self, index: usize) {
        self.generation += 1;
        self.prefix_sums.truncate(index / BLOCK + 1);
        let first_block = self.prefix_sums.len().saturating_sub(1);
        let mut sum = self.prefix_sums.pop().unwrap_or(Sum::EMPTY);
        for block in self.items[first_block * BLOCK..].chunks(BLOCK) {
            self.prefix_sums.push(sum);
            for item in block {
                sum.add(&item.id);
            }
        }
        self.total = sum;
    }

    fn sum_before(&self, index: usize) -> Sum {
        let block = index / BLOCK;
        let Some(&(mut sum)) = self.prefix_sums.get(block) else {
            return self.total;
        };
        for item in &self.items[block * BLOCK..index] {
            sum.add(&item.id);
        }
        sum
    }
}

impl FromIterator<Item> for SortedItems {
    fn from_iter<I: IntoIterator<Item = Item>>(items: I) -> Self {
        let mut items: Vec<Item> = items.into_iter().collect();
        items.sort_unstable();
        items.dedup();
        let mut set = Self {
            items,
            ..Self::default()
        };
        set.rebuild_sums(0);
        set
    }
}

impl ItemSet for SortedItems {
    fn len(&self) -> usize {
        self.items.len()
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn lower_bound(&self, bound: &Bound) -> Result<usize, NotLoaded> {
        Ok(self.items.partition_point(|item| bound.is_after(item)))
    }

    fn item(&self, index: usize) -> Result<Item, NotLoaded> {
        Ok(self.items[index])
    }

    fn for_each(&self, range: Range<usize>, visit: &mut dyn FnMut(&Item)) -> Result<(), NotLoaded> {
        self.items[range].iter().for_each(visit);
        Ok(())
    }

    fn sum(&self, range: Range<usize>) -> Result<Sum, NotLoaded> {
        if range.len() <= 2 * BLOCK {
            return Ok(self.items[range].iter().map(|item| &item.id).collect());
        }
        let mut sum = self.sum_before(range.end);
        sum.subtract(&self.sum_before(range.start));
        Ok(sum)
    }
}
