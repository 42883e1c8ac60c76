//! A two-level index of sums over runs, for prefix sums and lookup by item index.

use std::cell::Cell;

use super::cached_run::CachedRun;
use crate::sum::Sum;

/// Fan-out of both levels: runs per group and groups per block.
const FANOUT: usize = 16;

/// The sums of groups of runs and of blocks of groups. An insert updates one sum per level; a
/// prefix sum adds a few from each level.
#[derive(Debug, Clone, Default)]
pub(super) struct RunSums {
    groups: Vec<Sum>,
    blocks: Vec<Sum>,
    total: Sum,
    /// The last result of `find`. Consecutive lookups usually hit the same run.
    last_lookup: Cell<Option<(usize, Sum)>>,
}

impl RunSums {
    pub(super) fn total(&self) -> Sum {
        self.total
    }

    /// Accounts for an id inserted into `run`.
    pub(super) fn add(&mut self, run: usize, id: &[u8; 32]) {
        self.groups[run / FANOUT].add(id);
        self.blocks[run / FANOUT / FANOUT].add(id);
        self.total.add(id);
        self.last_lookup.set(None);
    }

    /// Recomputes the sums after the runs from index `from` onwards have changed.
    pub(super) fn rebuild(&mut self, runs: &[CachedRun], from: usize) {
        self.last_lookup.set(None);
        let group = from / FANOUT;
        self.groups.truncate(group);
        for runs in runs[group * FANOUT..].chunks(FANOUT) {
            self.groups.push(runs.iter().map(|run| &run.sum).sum());
        }
        let block = group / FANOUT;
        self.blocks.truncate(block);
        let groups = self.groups[block * FANOUT..].chunks(FANOUT);
        self.blocks
            .extend(groups.map(|sums| sums.iter().sum::<Sum>()));
        self.total = self.blocks.iter().sum();
    }

    /// Returns the run that contains the item at `index`, and the sum of all earlier runs. If
    /// `index` is out of range, the returned run index is past the last run.
    pub(super) fn find(&self, runs: &[CachedRun], index: usize) -> (usize, Sum) {
        if let Some((run, before)) = self.last_lookup.get()
            && let Some(index) = (index as u64).checked_sub(before.count())
            && runs.get(run).is_some_and(|run| index < run.sum.count())
        {
            return (run, before);
        }
        let mut before = Sum::EMPTY;
        let mut skip_if_before = |sum: &Sum| {
            let is_before = before.count() + sum.count() <= index as u64;
            if is_before {
                before.merge(sum);
            }
            is_before
        };
        let blocks = self
            .blocks
            .iter()
            .take_while(|sum| skip_if_before(sum))
            .count();
        let groups = self.groups.iter().skip(blocks * FANOUT);
        let groups = blocks * FANOUT + groups.take_while(|sum| skip_if_before(sum)).count();
        let rest = runs.iter().skip(groups * FANOUT);
        let run = groups * FANOUT + rest.take_while(|run| skip_if_before(&run.sum)).count();
        self.last_lookup.set(Some((run, before)));
        (run, before)
    }

    /// The sum of all runs before `run`.
    pub(super) fn prefix_sum(&self, runs: &[CachedRun], run: usize) -> Sum {
        let group = run / FANOUT;
        let block = run / FANOUT / FANOUT;
        let blocks = self.blocks[..block].iter();
        let groups = &self.groups[block * FANOUT..group];
        let runs = runs[group * FANOUT..run].iter().map(|earlier| &earlier.sum);
        blocks.chain(groups).chain(runs).sum()
    }
}
