//! Runs: groups of consecutive items, summarized by their count and sum.

use crate::{item::Item, sum::Sum};

/// Maximum number of items in a run. A run that exceeds it is split in two.
///
/// A session on a large, uncached collection reads all run summaries once, then the items of about
/// 40 runs. For a million items, about 100 items per run minimizes the total amount read.
pub const MAX_RUN_ITEMS: usize = 128;

/// The summary of at most [`MAX_RUN_ITEMS`] consecutive items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The run's smallest item when it was created. The run extends to the next run's `first`, and
    /// a collection's first run also covers all smaller items. In a shallow set this is only a
    /// bound: the item itself may not be in the set.
    pub first: Item,
    /// Count and sum of its items.
    pub sum: Sum,
}

/// A half-open range of items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Inclusive start, or `None` if unbounded.
    pub from: Option<Item>,
    /// Exclusive end, or `None` if unbounded.
    pub to: Option<Item>,
}

impl Span {
    /// The unbounded span.
    pub const ALL: Self = Self {
        from: None,
        to: None,
    };

    /// Whether the span contains `item`.
    pub fn contains(&self, item: &Item) -> bool {
        self.from.is_none_or(|from| from <= *item) && self.to.is_none_or(|to| *item < to)
    }
}

/// Splits sorted items into evenly sized runs. If they do not fit in one, each run is at most three
/// quarters full, which leaves space for inserts.
pub fn split_into_runs(items: &[Item]) -> impl Iterator<Item = &[Item]> {
    const TARGET_ITEMS: usize = MAX_RUN_ITEMS * 3 / 4;
    let count = items.len();
    let pieces = match count {
        0..=MAX_RUN_ITEMS => 1,
        _ => count.div_ceil(TARGET_ITEMS),
    };
    (0..pieces).map(move |piece| &items[piece * count / pieces..(piece + 1) * count / pieces])
}
