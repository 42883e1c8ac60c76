//! An in-memory item store with a lazily loaded `ItemRuns` on top.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    ops::Range,
};

use minca_sync::{
    item::Item,
    negentropy::{Bound, ItemRuns, ItemSet, NotLoaded},
    run::{Run, Span},
    sum::Sum,
};

/// The stored items and the `ItemRuns` that caches them.
pub(crate) struct StoredItems {
    pub(crate) stored: RefCell<BTreeSet<Item>>,
    pub(crate) set: RefCell<ItemRuns>,
    now: Cell<u64>,
}

impl StoredItems {
    pub(crate) fn new(items: impl IntoIterator<Item = Item>, run_len: usize) -> Self {
        let stored: BTreeSet<Item> = items.into_iter().collect();
        Self {
            set: RefCell::new(ItemRuns::from_runs(summarize_runs(&stored, run_len))),
            stored: RefCell::new(stored),
            now: Cell::default(),
        }
    }

    /// Loads `ranges` and evicts everything else. Returns the number of runs read.
    pub(crate) fn load_only(&self, ranges: &[Range<usize>]) -> usize {
        let runs_read = self.load(ranges);
        self.set.borrow_mut().evict(self.now.get());
        runs_read
    }

    /// Loads `ranges`. Returns the number of runs read.
    pub(crate) fn load(&self, ranges: &[Range<usize>]) -> usize {
        let mut set = self.set.borrow_mut();
        self.now.set(self.now.get() + 1);
        set.set_now(self.now.get());
        assert!(ranges.iter().all(|range| range.end <= set.len()));
        let spans = set.request(ranges);
        for span in &spans {
            set.load(span, read_span(&self.stored.borrow(), span), |_| false);
        }
        spans.len()
    }

    /// Inserts an item into both the store and the set.
    pub(crate) fn insert(&self, item: Item) {
        if self.stored.borrow_mut().insert(item) {
            assert!(self.set.borrow_mut().insert(item));
        }
    }
}

/// The stored items in `span`.
pub(crate) fn read_span(stored: &BTreeSet<Item>, span: &Span) -> Vec<Item> {
    let min = Item {
        timestamp: 0,
        id: [0; 32],
    };
    let from = stored.range(span.from.unwrap_or(min)..);
    from.take_while(|item| span.contains(item))
        .copied()
        .collect()
}

/// Summarizes the items as runs of `run_len` items each.
pub(crate) fn summarize_runs(stored: &BTreeSet<Item>, run_len: usize) -> Vec<Run> {
    let items: Vec<Item> = stored.iter().copied().collect();
    let runs = items.chunks(run_len).map(|items| Run {
        first: items[0],
        sum: items.iter().map(|item| &item.id).collect(),
    });
    runs.collect()
}

impl ItemSet for StoredItems {
    fn len(&self) -> usize {
        self.set.borrow().len()
    }

    fn generation(&self) -> u64 {
        self.set.borrow().generation()
    }

    fn lower_bound(&self, bound: &Bound) -> Result<usize, NotLoaded> {
        self.set.borrow().lower_bound(bound)
    }

    fn item(&self, index: usize) -> Result<Item, NotLoaded> {
        self.set.borrow().item(index)
    }

    fn for_each(&self, range: Range<usize>, visit: &mut dyn FnMut(&Item)) -> Result<(), NotLoaded> {
        self.set.borrow().for_each(range, visit)
    }

    fn sum(&self, range: Range<usize>) -> Result<Sum, NotLoaded> {
        self.set.borrow().sum(range)
    }
}
