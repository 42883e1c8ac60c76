//! [`ItemRuns`], an item set that is divided into runs and loads their items lazily.
//!
//! Every run's count and sum stay in memory, so the sum of a range needs the items of at most two
//! partial runs. A run's items are [requested](ItemRuns::request) on demand, then
//! [loaded](ItemRuns::load), and later [evicted](ItemRuns::evict). The runs start as a copy of the
//! store's runs, but then grow and split independently.

mod cached_run;
mod set;
mod sums;

use std::{cell::Cell, ops::Range};

use crate::{
    item::Item,
    run::{MAX_RUN_ITEMS, Run, Span, split_into_runs},
    sum::Sum,
};
use cached_run::{CachedRun, LoadState};
use sums::RunSums;

/// An unloaded run cannot be split. Once one exceeds this many items, the runs should be reloaded
/// from the store.
const MAX_UNLOADED_RUN_ITEMS: usize = 4_096;

/// A sorted item set that keeps per-run sums in memory and loads items on demand.
#[derive(Debug, Clone, Default)]
pub struct ItemRuns {
    /// Sorted. No run is empty.
    runs: Vec<CachedRun>,
    sums: RunSums,
    generation: u64,
    /// Number of items in memory.
    loaded_items: usize,
    now: u64,
    needs_reload: bool,
}

impl ItemRuns {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a set from sorted run summaries, with no items loaded.
    pub fn from_runs(runs: Vec<Run>) -> Self {
        let runs = runs.into_iter().filter(|run| run.sum.count() > 0);
        let mut set = Self {
            runs: runs
                .map(|run| CachedRun {
                    first: run.first,
                    sum: run.sum,
                    items: LoadState::Unloaded,
                    last_used: Cell::new(0),
                })
                .collect(),
            ..Self::default()
        };
        set.sums.rebuild(&set.runs, 0);
        set
    }

    /// Derives the initial generation from `epoch`. A set that replaces another must use a
    /// different `epoch`, so that a round in progress detects that its indices are stale.
    #[must_use]
    pub fn with_epoch(mut self, epoch: u64) -> Self {
        self.generation = epoch << 32;
        self
    }

    /// The sum of all ids.
    pub fn total(&self) -> Sum {
        self.sums.total()
    }

    /// Approximate memory use in bytes.
    pub fn memory_usage(&self) -> usize {
        self.loaded_items * size_of::<Item>() + self.runs.len() * size_of::<CachedRun>()
    }

    /// Whether an unloaded run has grown so large that the set should be rebuilt from the store.
    pub fn needs_reload(&self) -> bool {
        self.needs_reload
    }

    /// Sets the logical time that later accesses record for [`evict`](Self::evict).
    pub fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    /// Adds an item. Returns `false` if it is a known duplicate. Duplicates cannot be detected in
    /// an unloaded run, so there the caller must guarantee that the item is new.
    pub fn insert(&mut self, item: Item) -> bool {
        if self.runs.is_empty() {
            self.replace_runs(0..0, &[item]);
            self.generation += 1;
            return true;
        }
        let index = self.find_run(&item);
        let next = self.runs.get(index + 1).map(|next| next.first);
        let run = &mut self.runs[index];
        if !run.insert(item, next) {
            return false;
        }
        self.sums.add(index, &item.id);
        self.generation += 1;
        match &run.items {
            LoadState::Loaded(loaded) => {
                self.loaded_items += 1;
                if run.len() > MAX_RUN_ITEMS {
                    let items = loaded.as_slice().to_vec();
                    self.replace_runs(index..index + 1, &items);
                }
            }
            LoadState::Unloaded | LoadState::Loading(_) => {
                self.needs_reload |= run.len() > MAX_UNLOADED_RUN_ITEMS
            }
        }
        true
    }

    /// Starts loading the items at the indices in `ranges`. Returns the spans that the caller must
    /// read from the store, excluding those that are loaded or already in flight. Marks all runs in
    /// `ranges` as used.
    pub fn request(&mut self, ranges: &[Range<usize>]) -> Vec<Span> {
        let mut spans = Vec::new();
        for range in ranges {
            let (mut index, before) = self.sums.find(&self.runs, range.start);
            let mut start = before.count() as usize;
            while start < range.end
                && let Some(run) = self.runs.get_mut(index)
            {
                run.last_used.set(self.now);
                start += run.len();
                if matches!(run.items, LoadState::Unloaded) {
                    run.items = LoadState::Loading(Vec::new());
                    spans.push(self.span(index));
                }
                index += 1;
            }
        }
        spans
    }

    /// Completes a [`request`](Self::request). `items` must be all of the span's stored items at
    /// some moment after the request.
    ///
    /// Items inserted since the request may be absent. Items that are stored but not yet inserted
    /// may be present; `is_pending` must identify them, and they are skipped. If the result
    /// disagrees with the run's sum, the items take precedence. Returns whether there were fewer
    /// items than the sum counts.
    pub fn load(
        &mut self,
        span: &Span,
        mut items: Vec<Item>,
        is_pending: impl Fn(&Item) -> bool,
    ) -> bool {
        let index = span.from.map_or(0, |from| self.find_run(&from));
        let Some(run) = self.runs.get_mut(index) else {
            return false;
        };
        let LoadState::Loading(inserted) = &mut run.items else {
            return false;
        };
        items.retain(|item| !is_pending(item));
        items.append(inserted);
        items.sort_unstable();
        items.dedup();
        let lacks_items = items.len() < run.len();
        match CachedRun::loaded(&items, self.now) {
            Some(loaded) if loaded.sum == run.sum && items.len() <= MAX_RUN_ITEMS => {
                self.loaded_items += items.len();
                *run = loaded;
            }
            _ => {
                let total = self.total();
                self.replace_runs(index..index + 1, &items);
                self.generation += u64::from(self.total() != total);
            }
        }
        lacks_items
    }

    /// The last access time and evictable bytes of each loaded run.
    pub fn loaded_runs(&self) -> impl Iterator<Item = (u64, usize)> + '_ {
        let loaded = self.runs.iter().filter(|run| run.is_loaded());
        loaded.map(|run| (run.last_used.get(), run.len() * size_of::<Item>()))
    }

    /// Evicts the items of every run that was last used before `cutoff`.
    pub fn evict(&mut self, cutoff: u64) {
        for run in &mut self.runs {
            if run.is_loaded() && run.last_used.get() < cutoff {
                self.loaded_items -= run.len();
                run.items = LoadState::Unloaded;
            }
        }
    }

    /// Replaces the runs in `range` with loaded runs built from the sorted `items`.
    fn replace_runs(&mut self, range: Range<usize>, items: &[Item]) {
        let replaced = self.runs[range.clone()].iter();
        self.loaded_items -= replaced
            .filter(|run| run.is_loaded())
            .map(CachedRun::len)
            .sum::<usize>();
        self.loaded_items += items.len();
        let from = range.start;
        let runs = split_into_runs(items).filter_map(|piece| CachedRun::loaded(piece, self.now));
        drop(self.runs.splice(range, runs));
        self.sums.rebuild(&self.runs, from);
    }

    /// The index of the run that `item` belongs to.
    fn find_run(&self, item: &Item) -> usize {
        let after = self.runs.partition_point(|run| run.first <= *item);
        after.saturating_sub(1)
    }

    /// The span that a run covers.
    fn span(&self, run: usize) -> Span {
        Span {
            from: (run > 0).then(|| self.runs[run].first),
            to: self.runs.get(run + 1).map(|next| next.first),
        }
    }
}
