//! Runs: neighbouring items with their count and sum.

use crate::{item::Item, sum::Sum};

/// The most items one run holds; one more and it is cut in two.
///
/// Who comes to a large collection reads all of its runs once, and then the items of some
/// forty. In a million items that is least with about a hundred in each.
pub const RUN_ITEMS: usize = 128;

/// A run of at most [`RUN_ITEMS`] neighbouring items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Its least item when it was cut; items before the next run's `first` belong to
    /// it. The first run of a collection also takes all that sorts before it. In a
    /// shallow set this is only a bound: the item itself may not be in the set.
    pub first: Item,
    /// Count and sum of its items.
    pub sum: Sum,
}

/// All items between two places.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The least there may be; `None`: from the first of all.
    pub from: Option<Item>,
    /// The least that is past it; `None`: to the last of all.
    pub to: Option<Item>,
}

impl Span {
    /// Every item there is.
    pub const ALL: Self = Self {
        from: None,
        to: None,
    };

    /// Whether `item` is in it.
    pub fn contains(&self, item: &Item) -> bool {
        self.from.is_none_or(|from| from <= *item) && self.to.is_none_or(|to| *item < to)
    }
}

/// Cuts items, which are in order, into as many as runs hold, equally many each: two where
/// one run gained an item too much, and where there are many, runs with room for more.
pub fn cut(items: &[Item]) -> impl Iterator<Item = &[Item]> {
    const WITH_ROOM: usize = RUN_ITEMS * 3 / 4;
    let count = items.len();
    let pieces = match count {
        0..=RUN_ITEMS => 1,
        _ => count.div_ceil(WITH_ROOM),
    };
    (0..pieces).map(move |piece| &items[piece * count / pieces..(piece + 1) * count / pieces])
}
