//! Incremental comparison of the peer's id list with the local items in the same range.

use std::ops::Range;

use super::{Bound, message};
use crate::item::Item;

/// The peer's id list and the progress of the comparison.
#[derive(Debug)]
pub(super) struct IdListComparison {
    /// The peer's ids, in message order.
    ids: Vec<[u8; 32]>,
    /// Indices into `ids`, sorted by id and deduplicated.
    sorted: Vec<usize>,
    /// For each entry of `sorted`, whether a local item has that id.
    matched: Vec<bool>,
    /// Indices of the local items that have not been compared yet.
    remaining: Range<usize>,
    /// The bounds of `remaining`, used to recompute it if the set changes.
    bounds: (Bound, Bound),
}

impl IdListComparison {
    /// `list` is a sequence of 32-byte ids. `local` contains the indices of the items between
    /// `bounds`.
    pub(super) fn new(list: &[u8], bounds: (Bound, Bound), local: Range<usize>) -> Self {
        let ids: Vec<[u8; 32]> = message::ids(list).collect();
        let mut sorted: Vec<usize> = (0..ids.len()).collect();
        sorted.sort_by_key(|&index| &ids[index]);
        sorted.dedup_by_key(|index| &ids[*index]);
        Self {
            matched: vec![false; sorted.len()],
            ids,
            sorted,
            remaining: local,
            bounds,
        }
    }

    /// The indices of up to `size` local items to compare next.
    pub(super) fn window(&self, size: usize) -> Range<usize> {
        self.remaining.start
            ..self
                .remaining
                .end
                .min(self.remaining.start.saturating_add(size))
    }

    /// Moves past a window of `size` whose last item was `last`.
    pub(super) fn advance(&mut self, size: usize, last: Option<Item>) {
        self.remaining = self.window(size).end..self.remaining.end;
        if let Some(last) = last {
            self.bounds.0 = Bound::after(&last);
        }
    }

    pub(super) fn remaining_bounds(&self) -> (Bound, Bound) {
        self.bounds
    }

    pub(super) fn set_remaining(&mut self, remaining: Range<usize>) {
        self.remaining = remaining;
    }

    /// Marks a local `id` as matched. Returns whether the peer's list contains it.
    pub(super) fn mark_matched(&mut self, id: &[u8; 32]) -> bool {
        let position = self
            .sorted
            .binary_search_by(|&index| self.ids[index].cmp(id));
        if let Ok(position) = position {
            self.matched[position] = true;
        }
        position.is_ok()
    }

    /// The peer's ids that matched no local item, in message order.
    pub(super) fn into_unmatched(self) -> Vec<[u8; 32]> {
        let mut unmatched: Vec<usize> = self
            .sorted
            .iter()
            .zip(&self.matched)
            .filter(|(_, matched)| !**matched)
            .map(|(&index, _)| index)
            .collect();
        unmatched.sort_unstable();
        unmatched.into_iter().map(|index| self.ids[index]).collect()
    }
}
