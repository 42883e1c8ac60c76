//! A cache of the items that reconciliation needs, and the peers waiting for them to load.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use minca_sync::item::Item;
use minca_sync::negentropy::ItemRuns;
use minca_sync::run::{MAX_RUN_ITEMS, Run, Span};
use minca_sync::shallow::Depth;

use super::collections::Collections;
use crate::event::{JobId, Millis, PeerId};

/// A collection's name and one of its two item sets.
pub(super) type SetKey = (String, Depth);

type SpansByCollection = Vec<(String, Vec<Span>)>;

/// Recently reconciled item sets, shared by all sessions.
#[derive(Debug, Default)]
pub(super) struct ItemCache {
    sets: BTreeMap<SetKey, OpenSet>,
    /// Sets whose runs must be read, in order.
    to_open: VecDeque<SetKey>,
    /// Sets with items to read.
    to_load: BTreeSet<SetKey>,
    /// A logical clock for LRU eviction.
    clock: u64,
    last_used: Millis,
    /// The items of an empty collection.
    empty: ItemRuns,
}

/// One collection's items.
#[derive(Debug, Default)]
struct OpenSet {
    /// `None` until its runs are read.
    runs: Option<ItemRuns>,
    /// Peers blocked on items that are not loaded.
    waiting: VecDeque<PeerId>,
    /// The spans that the waiting peers need.
    requested: Vec<Span>,
    /// The read in flight.
    reading: Option<JobId>,
    /// The clock value when the first waiting peer blocked. Items used since then are not evicted.
    needed_since: Option<u64>,
}

/// The run of a collection that fits in one, made from its sum. A shallow sum does not qualify,
/// because it can be wrong after a failed commit, until the stored runs correct it.
pub(super) fn only_run((name, depth): &SetKey, collections: &Collections) -> Option<Run> {
    let sum = collections.sum(name, *depth)?;
    let first = Item {
        timestamp: 0,
        id: [0; 32],
    };
    (*depth == Depth::Full && sum.count() <= MAX_RUN_ITEMS as u64).then_some(Run { first, sum })
}

impl ItemCache {
    /// The items of a collection; `None` until its runs are read.
    pub(super) fn get(
        &mut self,
        key: &SetKey,
        collections: &Collections,
        now: Millis,
    ) -> Option<&ItemRuns> {
        if collections.sum(&key.0, key.1).is_none() {
            return Some(&self.empty);
        }
        self.last_used = now;
        self.clock += 1;
        if !self.sets.contains_key(key) {
            self.sets.insert(key.clone(), OpenSet::default());
            match only_run(key, collections) {
                Some(run) => drop(self.opened(key, vec![run])),
                None => self.to_open.push_back(key.clone()),
            }
        }
        let runs = self.sets.get_mut(key)?.runs.as_mut()?;
        runs.set_now(self.clock);
        Some(runs)
    }

    /// Blocks a peer on the items with the given indices, until the set's next read completes. A
    /// read covers about `max_runs` runs, so the peer may have to wait again.
    pub(super) fn wait(
        &mut self,
        key: &SetKey,
        peer: PeerId,
        needs: &[Range<usize>],
        max_runs: usize,
    ) {
        let Some(set) = self.sets.get_mut(key) else {
            return;
        };
        if !set.waiting.contains(&peer) {
            set.waiting.push_back(peer);
        }
        let Some(runs) = &mut set.runs else {
            return;
        };
        if set.reading.is_some() || set.requested.len() >= max_runs {
            return;
        }
        set.needed_since.get_or_insert(self.clock);
        set.requested.extend(runs.request(needs));
        self.to_load.insert(key.clone());
    }

    pub(super) fn has_sets_to_open(&self) -> bool {
        !self.to_open.is_empty()
    }

    /// Takes up to `max` collections whose runs must be read, all at one depth.
    pub(super) fn next_to_open(&mut self, max: usize) -> Option<(Vec<String>, Depth)> {
        let (_, depth) = *self.to_open.front()?;
        let keys = std::iter::from_fn(|| self.to_open.pop_front_if(|key| key.1 == depth));
        Some((keys.take(max).map(|(name, _)| name).collect(), depth))
    }

    /// Requeues a set whose runs could not be read.
    pub(super) fn open_failed(&mut self, key: SetKey) {
        self.to_open.push_back(key);
    }

    /// Stores a set's runs and returns the peers that waited for them.
    pub(super) fn opened(&mut self, key: &SetKey, runs: Vec<Run>) -> Vec<PeerId> {
        let Some(set) = self.sets.get_mut(key) else {
            return Vec::new();
        };
        set.runs = Some(ItemRuns::from_runs(runs).with_epoch(self.clock));
        set.waiting.drain(..).collect()
    }

    /// Takes the spans to read, by collection and all at one depth. Takes no further collection
    /// once there are `max` spans.
    pub(super) fn next_to_load(&mut self, max: usize) -> Option<(SpansByCollection, Depth)> {
        let (_, depth) = *self.to_load.first()?;
        let mut collections = Vec::new();
        let mut count = 0;
        for key in self.to_load.extract_if(.., |key| key.1 == depth) {
            let set = self.sets.get(&key);
            let spans = set.map(|set| set.requested.clone()).unwrap_or_default();
            count += spans.len();
            collections.push((key.0, spans));
            if count >= max {
                break;
            }
        }
        Some((collections, depth))
    }

    /// Marks `job` as the set's read in flight.
    pub(super) fn start_load(&mut self, key: &SetKey, job: JobId) {
        if let Some(set) = self.sets.get_mut(key) {
            set.reading = Some(job);
        }
    }

    /// Requeues a failed item read.
    pub(super) fn load_failed(&mut self, key: SetKey, job: JobId) {
        let set = self.sets.get_mut(&key);
        if set.is_some_and(|set| set.reading.take_if(|reading| *reading == job).is_some()) {
            self.to_load.insert(key);
        }
    }

    /// Stores the items of each span and returns the peers that waited for them. `is_uncommitted`
    /// identifies items that are not in the sums yet. Also returns whether the store lacks items
    /// that the sums count.
    pub(super) fn loaded(
        &mut self,
        key: &SetKey,
        job: JobId,
        items: Vec<Vec<Item>>,
        is_uncommitted: impl Fn(&Item) -> bool,
    ) -> (Vec<PeerId>, bool) {
        let Some(set) = self.sets.get_mut(key) else {
            return Default::default();
        };
        let is_current = set.reading.take_if(|reading| *reading == job).is_some();
        let Some(runs) = set.runs.as_mut().filter(|_| is_current) else {
            return Default::default();
        };
        set.needed_since = None;
        runs.set_now(self.clock);
        let mut lacks_items = false;
        for (span, items) in set.requested.drain(..).zip(items) {
            lacks_items |= runs.load(&span, items, &is_uncommitted);
        }
        (set.waiting.drain(..).collect(), lacks_items)
    }

    /// Adds the items of committed versions.
    pub(super) fn insert_committed(&mut self, key: &SetKey, items: &[Item]) {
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

    /// Evicts an unused set whose runs have grown too large or disagree with the collection's sum.
    /// The latter can happen when a commit succeeds long after it was reported as failed.
    pub(super) fn evict_if_stale(&mut self, key: &SetKey, collections: &Collections) {
        let sum = collections.sum(&key.0, key.1);
        let is_valid = |runs: &ItemRuns| !runs.needs_reload() && Some(runs.total()) == sum;
        let set = self.sets.get(key);
        let runs = set.filter(|set| set.waiting.is_empty());
        let runs = runs.and_then(|set| set.runs.as_ref());
        if runs.is_some_and(|runs| !is_valid(runs)) {
            self.sets.remove(key);
            self.to_load.remove(key);
        }
    }

    /// Evicts the unused shallow sets, which a failed commit may have changed unnoticed.
    pub(super) fn evict_shallow(&mut self) {
        self.evict(|(_, depth)| *depth == Depth::Shallow);
    }

    /// Approximate memory use in bytes.
    pub(super) fn bytes(&self) -> usize {
        let open = self.sets.values().filter_map(|set| set.runs.as_ref());
        open.map(ItemRuns::memory_usage).sum()
    }

    /// The memory of sets that no peer is waiting for.
    pub(super) fn reclaimable_bytes(&self) -> usize {
        let unused = self.sets.values().filter(|set| set.waiting.is_empty());
        let open = unused.filter_map(|set| set.runs.as_ref());
        open.map(ItemRuns::memory_usage).sum()
    }

    /// Evicts the least recently used items down to `max_bytes`, except those that a waiting peer
    /// needs.
    pub(super) fn shrink_to(&mut self, max_bytes: usize) {
        let mut bytes = self.bytes();
        if bytes <= max_bytes {
            return;
        }
        let needed = self.sets.values().filter_map(|set| set.needed_since);
        let needed = needed.min().unwrap_or(u64::MAX);
        let open = self.sets.values().filter_map(|set| set.runs.as_ref());
        let mut uses: Vec<(u64, usize)> = open.flat_map(ItemRuns::loaded_runs).collect();
        uses.sort_unstable();
        let mut since = 0;
        for (used, freed) in uses {
            if bytes <= max_bytes || used >= needed {
                break;
            }
            bytes = bytes.saturating_sub(freed);
            since = used + 1;
        }
        for runs in self.sets.values_mut().filter_map(|set| set.runs.as_mut()) {
            runs.evict(since);
        }
    }

    /// When the cache expires unless it is used again.
    pub(super) fn expires_at(&self, ttl: Millis) -> Option<Millis> {
        (!self.sets.is_empty()).then(|| self.last_used.saturating_add(ttl))
    }

    /// Evicts every set that no peer is waiting for.
    pub(super) fn evict_unused(&mut self, now: Millis) {
        self.last_used = now;
        self.evict(|_| true);
    }

    fn evict(&mut self, matches: impl Fn(&SetKey) -> bool) {
        self.sets
            .retain(|key, set| !matches(key) || !set.waiting.is_empty());
        self.to_open.retain(|key| self.sets.contains_key(key));
        self.to_load.retain(|key| self.sets.contains_key(key));
    }
}
