//! A set of items in runs, of which only what somebody needs is loaded.
//!
//! Every run's count and sum are in memory, so that a range's sum is whole runs and two
//! edges. The items of a run are [asked for](ItemRuns::ask) when somebody comes to them,
//! [loaded](ItemRuns::load), and [given back](ItemRuns::give_back). The runs needn't be
//! the store's: from when they are read on, they gain items and are cut on their own.

mod held;
mod set;
mod sums;

use std::{cell::Cell, ops::Range};

use crate::{
    item::Item,
    run::{RUN_ITEMS, Run, Span, cut},
    sum::Sum,
};
use held::{HeldRun, Items};
use sums::RunSums;

/// A run whose items aren't loaded can't be cut. Longer than this, it is time to take the
/// runs from the store anew.
const OUTGROWN: usize = 4_096;

/// Items in order, in runs with their sums, whose items may be loaded or not.
#[derive(Debug, Clone, Default)]
pub struct ItemRuns {
    /// In order; none is empty.
    runs: Vec<HeldRun>,
    sums: RunSums,
    generation: u64,
    /// Items loaded.
    loaded: usize,
    now: u64,
    is_outgrown: bool,
}

impl ItemRuns {
    /// A set of no items.
    pub fn new() -> Self {
        Self::default()
    }

    /// A set by its runs, which are in order. No item is loaded.
    pub fn from_runs(runs: Vec<Run>) -> Self {
        let runs = runs.into_iter().filter(|run| run.sum.count() > 0);
        let mut set = Self {
            runs: runs
                .map(|run| HeldRun {
                    first: run.first,
                    sum: run.sum,
                    items: Items::Summed,
                    used: Cell::new(0),
                })
                .collect(),
            ..Self::default()
        };
        set.sums.add_up(&set.runs, 0);
        set
    }

    /// Distinguishes this set from earlier ones that it replaces, each with a different `epoch`,
    /// so that a round begun on one of those does not reuse its indices.
    #[must_use]
    pub fn in_epoch(mut self, epoch: u64) -> Self {
        self.generation = epoch << 32;
        self
    }

    /// The sum of all ids.
    pub fn total(&self) -> Sum {
        self.sums.total()
    }

    /// Bytes it takes in memory, about.
    pub fn bytes(&self) -> usize {
        self.loaded * size_of::<Item>() + self.runs.len() * size_of::<HeldRun>()
    }

    /// Whether a run that isn't loaded gained so many items that the runs had better be
    /// taken from the store anew.
    pub fn is_outgrown(&self) -> bool {
        self.is_outgrown
    }

    /// From now on what is used is marked with this, for [`give_back`](Self::give_back).
    pub fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    /// Adds an item; `false` where it is known to be there already. Where its run isn't
    /// loaded it must be new.
    pub fn insert(&mut self, item: Item) -> bool {
        if self.runs.is_empty() {
            self.put(0..0, &[item]);
            self.generation += 1;
            return true;
        }
        let place = self.run_of(&item);
        let next = self.runs.get(place + 1).map(|next| next.first);
        let run = &mut self.runs[place];
        if !run.insert(item, next) {
            return false;
        }
        self.sums.add(place, &item.id);
        self.generation += 1;
        match &run.items {
            Items::Loaded(loaded) => {
                self.loaded += 1;
                if run.len() > RUN_ITEMS {
                    let items = loaded.as_slice().to_vec();
                    self.put(place..place + 1, &items);
                }
            }
            Items::Summed | Items::Asked(_) => self.is_outgrown |= run.len() > OUTGROWN,
        }
        true
    }

    /// What must be read for the items in `ranges` of indices to be loaded, besides what
    /// was asked for already. All of them are marked used.
    pub fn ask(&mut self, ranges: &[Range<usize>]) -> Vec<Span> {
        let mut spans = Vec::new();
        for range in ranges {
            let (mut place, before) = self.sums.find(&self.runs, range.start);
            let mut start = before.count() as usize;
            while start < range.end
                && let Some(run) = self.runs.get_mut(place)
            {
                run.used.set(self.now);
                start += run.len();
                if matches!(run.items, Items::Summed) {
                    run.items = Items::Asked(Vec::new());
                    spans.push(self.span(place));
                }
                place += 1;
            }
        }
        spans
    }

    /// Takes in what was read of a span that was [asked for](Self::ask): all of its items
    /// there were at some moment since then.
    ///
    /// What was inserted meanwhile need not be among them. What is on its way to being
    /// inserted may be, and isn't taken in: `is_coming` says which. Where the rest isn't
    /// what the run's sum says, the items read are right.
    pub fn load(&mut self, span: &Span, mut items: Vec<Item>, is_coming: impl Fn(&Item) -> bool) {
        let place = span.from.map_or(0, |from| self.run_of(&from));
        let Some(run) = self.runs.get_mut(place) else {
            return;
        };
        let Items::Asked(since) = &mut run.items else {
            return;
        };
        items.retain(|item| !is_coming(item));
        items.append(since);
        items.sort_unstable();
        items.dedup();
        match HeldRun::loaded(&items, self.now) {
            Some(loaded) if loaded.sum == run.sum && items.len() <= RUN_ITEMS => {
                self.loaded += items.len();
                *run = loaded;
            }
            _ => {
                let total = self.total();
                self.put(place..place + 1, &items);
                self.generation += u64::from(self.total() != total);
            }
        }
    }

    /// When runs that are loaded were last used, and the bytes each would give back.
    pub fn uses(&self) -> impl Iterator<Item = (u64, usize)> + '_ {
        let loaded = self.runs.iter().filter(|run| run.is_loaded());
        loaded.map(|run| (run.used.get(), run.len() * size_of::<Item>()))
    }

    /// Gives back the items of all runs that weren't used at `since` or later.
    pub fn give_back(&mut self, since: u64) {
        for run in &mut self.runs {
            if run.is_loaded() && run.used.get() < since {
                self.loaded -= run.len();
                run.items = Items::Summed;
            }
        }
    }

    /// Puts runs of `items`, which are in order and loaded, in the place of others.
    fn put(&mut self, place: Range<usize>, items: &[Item]) {
        let gone = self.runs[place.clone()].iter();
        self.loaded -= gone
            .filter(|run| run.is_loaded())
            .map(HeldRun::len)
            .sum::<usize>();
        self.loaded += items.len();
        let from = place.start;
        let runs = cut(items).filter_map(|piece| HeldRun::loaded(piece, self.now));
        drop(self.runs.splice(place, runs));
        self.sums.add_up(&self.runs, from);
    }

    /// The run an item belongs to.
    fn run_of(&self, item: &Item) -> usize {
        let after = self.runs.partition_point(|run| run.first <= *item);
        after.saturating_sub(1)
    }

    /// What belongs to a run.
    fn span(&self, run: usize) -> Span {
        Span {
            from: (run > 0).then(|| self.runs[run].first),
            to: self.runs.get(run + 1).map(|next| next.first),
        }
    }
}
