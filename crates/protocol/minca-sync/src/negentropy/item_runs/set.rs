//! The [`ItemSet`] implementation for [`ItemRuns`].

use std::ops::Range;

use super::{ItemRuns, cached_run::LoadedItems};
use crate::{
    item::Item,
    negentropy::{Bound, ItemSet, NotLoaded, set::MissingRanges},
    sum::Sum,
};

impl ItemRuns {
    /// Returns the items of `run`, whose first item has the index `start`.
    fn run_items(&self, run: usize, start: usize) -> Result<&LoadedItems, NotLoaded> {
        let run = &self.runs[run];
        run.use_items(self.now)
            .ok_or_else(|| NotLoaded::range(start..start + run.len()))
    }

    /// The sum of all items before `index`, which must lie within `run` or at its end. `sum` is the
    /// sum of all earlier runs.
    fn sum_up_to(&self, index: usize, run: usize, mut sum: Sum) -> Result<Sum, NotLoaded> {
        let start = sum.count() as usize;
        if index > start {
            let items = self.run_items(run, start)?;
            sum.merge(&items.sum_before(index - start));
        }
        Ok(sum)
    }
}

impl ItemSet for ItemRuns {
    fn len(&self) -> usize {
        // The run summaries fit in memory, so the count is far below 2^64.
        self.total().count() as usize
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn lower_bound(&self, bound: &Bound) -> Result<usize, NotLoaded> {
        if *bound == Bound::START || self.runs.is_empty() {
            return Ok(0);
        }
        if *bound == Bound::END {
            return Ok(self.len());
        }
        let next = self.runs.partition_point(|run| bound.is_after(&run.first));
        if let Some(run) = self.runs.get(next)
            && next > 0
            && bound.as_item() == run.first
        {
            return Ok(self.sums.prefix_sum(&self.runs, next).count() as usize);
        }
        // The first run also covers the items that sort before its `first`.
        let run = next.saturating_sub(1);
        let start = self.sums.prefix_sum(&self.runs, run).count() as usize;
        let ends = (
            self.runs[run].first,
            self.runs.get(next).map(|next| next.first),
        );
        let items = self.run_items(run, start)?;
        Ok(start + items.search(&bound.as_item(), ends, |item| bound.is_after(item)))
    }

    fn item(&self, index: usize) -> Result<Item, NotLoaded> {
        let (run, before) = self.sums.find(&self.runs, index);
        let start = before.count() as usize;
        Ok(self.run_items(run, start)?.as_slice()[index - start])
    }

    fn for_each(&self, range: Range<usize>, visit: &mut dyn FnMut(&Item)) -> Result<(), NotLoaded> {
        if range.is_empty() {
            return Ok(());
        }
        let (first, before) = self.sums.find(&self.runs, range.start);
        let mut start = before.count() as usize;
        let mut missing = MissingRanges::default();
        let mut pieces = Vec::new();
        for run in first.. {
            if start >= range.end {
                break;
            }
            if let Some(items) = missing.record(self.run_items(run, start)) {
                let items = items.as_slice();
                let from = range.start.saturating_sub(start);
                let to = items.len().min(range.end - start);
                pieces.push(&items[from..to]);
            }
            start += self.runs[run].len();
        }
        missing.into_result()?;
        pieces.into_iter().flatten().for_each(visit);
        Ok(())
    }

    fn sum(&self, range: Range<usize>) -> Result<Sum, NotLoaded> {
        if range.is_empty() {
            return Ok(Sum::EMPTY);
        }
        let (run, before) = self.sums.find(&self.runs, range.start);
        let start = before.count() as usize;
        if range.end < start + self.runs[run].len() {
            let items = self.run_items(run, start)?;
            return Ok(items.sum(range.start - start..range.end - start));
        }
        let mut missing = MissingRanges::default();
        let before = missing.record(self.sum_up_to(range.start, run, before));
        let (run, up_to) = self.sums.find(&self.runs, range.end);
        let up_to = missing.record(self.sum_up_to(range.end, run, up_to));
        missing.into_result()?;
        let mut sum = up_to.unwrap_or_default();
        sum.subtract(&before.unwrap_or_default());
        Ok(sum)
    }
}
