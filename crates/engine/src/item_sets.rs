//! The items of collections that are being reconciled, as far as somebody needs them,
//! and who waits for which.
//!
//! A full set only grows, and commits are applied to it. A shallow set also shrinks, so it is a
//! snapshot instead: once its sum is out of date, its runs are read again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use minca_sync::item::Item;
use minca_sync::negentropy::ItemRuns;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use crate::collections::Collections;
use crate::event::{JobId, Millis, PeerId};

/// A collection's name and one of its two item sets.
pub(crate) type SetKey = (String, Depth);

/// The collections somebody came to lately. All sessions share them.
#[derive(Debug, Default)]
pub(crate) struct ItemSets {
    sets: BTreeMap<SetKey, OpenSet>,
    /// Those whose runs are to be read, in turn.
    to_open: VecDeque<SetKey>,
    /// Those of which items are to be read.
    to_load: BTreeSet<SetKey>,
    /// Counts the uses of a set: what was used lately stays in memory longest.
    turn: u64,
    used: Millis,
    /// The items of a collection that holds none.
    none: ItemRuns,
}

/// One collection's items.
#[derive(Debug, Default)]
struct OpenSet {
    /// `None` until its runs are read.
    runs: Option<ItemRuns>,
    /// Peers to whom something is to be said that takes items which aren't loaded.
    waiting: VecDeque<PeerId>,
    /// What they need of it.
    asked: Vec<Span>,
    /// The read under way.
    reading: Option<JobId>,
    /// The turn in which the first of them said so: what was used since stays.
    needed_since: Option<u64>,
}

impl ItemSets {
    /// The items of a collection; `None` while its runs are still to be read.
    pub(crate) fn get(
        &mut self,
        key: &SetKey,
        collections: &Collections,
        now: Millis,
    ) -> Option<&ItemRuns> {
        if collections.sum(&key.0, key.1).is_none() {
            return Some(&self.none);
        }
        self.used = now;
        self.turn += 1;
        if !self.sets.contains_key(key) {
            self.sets.insert(key.clone(), OpenSet::default());
            self.to_open.push_back(key.clone());
        }
        let runs = self.sets.get_mut(key)?.runs.as_mut()?;
        runs.set_now(self.turn);
        Some(runs)
    }

    /// Has a peer wait for items, given by their indices, until something of the
    /// collection is read. Then it is told to go on, and may have to wait again: of what
    /// many need at once no more than about `most` runs are read in one go.
    pub(crate) fn wait(&mut self, key: &SetKey, peer: PeerId, needs: &[Range<usize>], most: usize) {
        let Some(set) = self.sets.get_mut(key) else {
            return;
        };
        if !set.waiting.contains(&peer) {
            set.waiting.push_back(peer);
        }
        let Some(runs) = &mut set.runs else {
            return;
        };
        if set.reading.is_some() || set.asked.len() >= most {
            return;
        }
        set.needed_since.get_or_insert(self.turn);
        set.asked.extend(runs.ask(needs));
        self.to_load.insert(key.clone());
    }

    /// Whether runs are to be read.
    pub(crate) fn has_to_open(&self) -> bool {
        !self.to_open.is_empty()
    }

    /// The next collections whose runs are to be read, all at one depth.
    pub(crate) fn next_to_open(&mut self, most: usize) -> Option<(Vec<String>, Depth)> {
        let (_, depth) = *self.to_open.front()?;
        let keys = std::iter::from_fn(|| self.to_open.pop_front_if(|key| key.1 == depth));
        Some((keys.take(most).map(|(name, _)| name).collect(), depth))
    }

    /// The runs of a collection could not be read.
    pub(crate) fn not_opened(&mut self, key: SetKey) {
        self.to_open.push_back(key);
    }

    /// The runs of a collection were read. Gives who waited for them.
    pub(crate) fn opened(&mut self, key: &SetKey, runs: Vec<Run>) -> Vec<PeerId> {
        let Some(set) = self.sets.get_mut(key) else {
            return Vec::new();
        };
        set.runs = Some(ItemRuns::from_runs(runs).in_epoch(self.turn));
        set.waiting.drain(..).collect()
    }

    /// A collection of which items are to be read.
    pub(crate) fn next_to_load(&mut self) -> Option<SetKey> {
        self.to_load.pop_first()
    }

    /// What is to be read of it, by the read `job`.
    pub(crate) fn load(&mut self, key: &SetKey, job: JobId) -> Vec<Span> {
        let Some(set) = self.sets.get_mut(key) else {
            return Vec::new();
        };
        set.reading = Some(job);
        set.asked.clone()
    }

    /// That read failed: it is made again.
    pub(crate) fn not_loaded(&mut self, key: SetKey, job: JobId) {
        let set = self.sets.get_mut(&key);
        if set.is_some_and(|set| set.reading.take_if(|reading| *reading == job).is_some()) {
            self.to_load.insert(key);
        }
    }

    /// It brought these items, span by span; `is_coming` says which don't count yet. Gives
    /// who waited for them.
    pub(crate) fn loaded(
        &mut self,
        key: &SetKey,
        job: JobId,
        items: Vec<Vec<Item>>,
        is_coming: impl Fn(&Item) -> bool,
    ) -> Vec<PeerId> {
        let Some(set) = self.sets.get_mut(key) else {
            return Vec::new();
        };
        let is_it = set.reading.take_if(|reading| *reading == job).is_some();
        let Some(runs) = set.runs.as_mut().filter(|_| is_it) else {
            return Vec::new();
        };
        set.needed_since = None;
        runs.set_now(self.turn);
        for (span, items) in set.asked.drain(..).zip(items) {
            runs.load(&span, items, &is_coming);
        }
        set.waiting.drain(..).collect()
    }

    /// Items of versions that were committed.
    pub(crate) fn landed(&mut self, key: &SetKey, items: &[Item]) {
        let Some(set) = self.sets.get_mut(key) else {
            return;
        };
        let Some(runs) = &mut set.runs else {
            return;
        };
        for item in items {
            runs.insert(*item);
        }
    }

    /// Forgets a collection's runs, once nobody waits with them, where they had better be
    /// read anew: they are outgrown, or don't come to the collection's sum, as may be
    /// when a commit lands long after it seemed to fail.
    pub(crate) fn check(&mut self, key: &SetKey, collections: &Collections) {
        let sum = collections.sum(&key.0, key.1);
        let is_good = |runs: &ItemRuns| !runs.is_outgrown() && Some(runs.total()) == sum;
        let set = self.sets.get(key);
        let runs = set.filter(|set| set.waiting.is_empty());
        let runs = runs.and_then(|set| set.runs.as_ref());
        if runs.is_some_and(|runs| !is_good(runs)) {
            self.sets.remove(key);
            self.to_load.remove(key);
        }
    }

    /// Evicts the unused shallow sets, which a failed commit may have changed unnoticed.
    pub(crate) fn evict_shallow(&mut self) {
        self.evict(|(_, depth)| *depth == Depth::Shallow);
    }

    /// What all of it takes in memory, about.
    pub(crate) fn bytes(&self) -> usize {
        let open = self.sets.values().filter_map(|set| set.runs.as_ref());
        open.map(ItemRuns::bytes).sum()
    }

    /// Of that, what nobody waits with.
    pub(crate) fn spare_bytes(&self) -> usize {
        let unused = self.sets.values().filter(|set| set.waiting.is_empty());
        let open = unused.filter_map(|set| set.runs.as_ref());
        open.map(ItemRuns::bytes).sum()
    }

    /// Gives back what was not used for longest, down to `most` bytes, but nothing that
    /// somebody waits with.
    pub(crate) fn give_back(&mut self, most: usize) {
        let mut bytes = self.bytes();
        if bytes <= most {
            return;
        }
        let needed = self.sets.values().filter_map(|set| set.needed_since);
        let needed = needed.min().unwrap_or(u64::MAX);
        let open = self.sets.values().filter_map(|set| set.runs.as_ref());
        let mut uses: Vec<(u64, usize)> = open.flat_map(ItemRuns::uses).collect();
        uses.sort_unstable();
        let mut since = 0;
        for (used, freed) in uses {
            if bytes <= most || used >= needed {
                break;
            }
            bytes = bytes.saturating_sub(freed);
            since = used + 1;
        }
        for runs in self.sets.values_mut().filter_map(|set| set.runs.as_mut()) {
            runs.give_back(since);
        }
    }

    /// When all of it is given back, if nobody comes to any until then.
    pub(crate) fn idle_at(&self, after: Millis) -> Option<Millis> {
        (!self.sets.is_empty()).then(|| self.used.saturating_add(after))
    }

    /// Gives back everything nobody waits for.
    pub(crate) fn close(&mut self, now: Millis) {
        self.used = now;
        self.evict(|_| true);
    }

    fn evict(&mut self, matches: impl Fn(&SetKey) -> bool) {
        self.sets
            .retain(|key, set| !matches(key) || !set.waiting.is_empty());
        self.to_open.retain(|key| self.sets.contains_key(key));
        self.to_load.retain(|key| self.sets.contains_key(key));
    }
}
