//! [`ItemSet`], the interface through which Negentropy reads a possibly partially loaded set.

use std::ops::Range;

use super::Bound;
use crate::{item::Item, sum::Sum};

/// A sorted set of items (05 §2), addressed by index.
///
/// An implementation may keep only some items in memory. A method that needs unloaded items returns
/// [`NotLoaded`], and the caller retries after loading them. Successful results must not depend on
/// which items are loaded.
pub trait ItemSet {
    /// The number of items, loaded or not.
    fn len(&self) -> usize;

    /// Whether the set has no items.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A number that changes whenever the set's contents change, but not when items are loaded. A
    /// round in progress uses it to detect that its indices are stale.
    fn generation(&self) -> u64;

    /// The index of the first item that is not before `bound`, or [`len`](Self::len) if there is
    /// none.
    ///
    /// # Errors
    /// Returns [`NotLoaded`] if the search needs items that are not in memory.
    fn lower_bound(&self, bound: &Bound) -> Result<usize, NotLoaded>;

    /// The item at `index`, which must be less than [`len`](Self::len).
    ///
    /// # Errors
    /// Returns [`NotLoaded`] if the item is not in memory.
    fn item(&self, index: usize) -> Result<Item, NotLoaded>;

    /// Calls `visit` for each item in `range`, in order. `range` must be in bounds.
    ///
    /// # Errors
    /// Returns [`NotLoaded`], without visiting any item, unless all are in memory.
    fn for_each(&self, range: Range<usize>, visit: &mut dyn FnMut(&Item)) -> Result<(), NotLoaded>;

    /// The sum of the ids in `range`, which must be in bounds.
    ///
    /// # Errors
    /// Returns [`NotLoaded`] if items are needed. Implementations should use the stored sums of
    /// whole runs, so that only the ends of the range need loading.
    fn sum(&self, range: Range<usize>) -> Result<Sum, NotLoaded>;
}

/// Items that must be loaded before the operation can continue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("items of {} ranges are not loaded", .ranges.len())]
pub struct NotLoaded {
    /// Index ranges. All must be loaded at the same time for the next call to make progress. If the
    /// set can change, also keep recently used items loaded, because bounds are then looked up
    /// again.
    pub ranges: Vec<Range<usize>>,
}

impl NotLoaded {
    /// Creates an error for a single range.
    pub fn range(range: Range<usize>) -> Self {
        Self {
            ranges: vec![range],
        }
    }
}

/// Accumulates missing ranges so that they can be loaded in one batch.
#[derive(Debug, Default)]
pub(super) struct MissingRanges {
    ranges: Vec<Range<usize>>,
}

impl MissingRanges {
    /// Returns the value, or records the missing ranges and returns `None`.
    pub(super) fn record<T>(&mut self, result: Result<T, NotLoaded>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(not_loaded) => {
                self.add(not_loaded.ranges);
                None
            }
        }
    }

    pub(super) fn add(&mut self, ranges: Vec<Range<usize>>) {
        self.ranges.extend(ranges);
    }

    pub(super) fn count(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Fails if any range was recorded.
    pub(super) fn into_result(self) -> Result<(), NotLoaded> {
        if self.is_empty() {
            return Ok(());
        }
        Err(NotLoaded {
            ranges: self.into_ranges(),
        })
    }

    /// Returns the ranges sorted, with overlapping ones merged.
    pub(super) fn into_ranges(mut self) -> Vec<Range<usize>> {
        self.ranges
            .sort_unstable_by_key(|range| (range.start, range.end));
        let mut merged: Vec<Range<usize>> = Vec::with_capacity(self.ranges.len());
        for range in self.ranges {
            match merged.last_mut() {
                Some(last) if range.start < last.end || *last == range => {
                    last.end = last.end.max(range.end);
                }
                _ => merged.push(range),
            }
        }
        merged
    }
}
