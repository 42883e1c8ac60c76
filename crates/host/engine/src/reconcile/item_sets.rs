//! The host's side of reconciliation: the sums of all collections, and their items on demand.
//!
//! A collection's runs are loaded first, then the items that sessions reach. Runs must be
//! consistent with the sums, so reading them excludes commits, and the two alternate. Items can be
//! read at any time, because [`ItemRuns`] filters out those that are not in the sums yet. A small
//! collection needs no read of runs ([`only_run`]).

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use minca_sync::item::Item;
use minca_sync::message::{Extent, Holds, MAX_HELLO_COLLECTIONS, add_extent, write_hello};
use minca_sync::negentropy::ItemRuns;
use minca_sync::run::Run;
use minca_sync::shallow::{Depth, Sums};

use super::collections::Collections;
use super::item_cache::{ItemCache, SetKey, only_run};
use super::priority::Priority;
use crate::config::EngineConfig;
use crate::event::{Effect, JobId, Millis, PeerId};
use crate::ingest::{Commit, Pipeline};
use crate::memory::MemoryEstimate;
use crate::outbox::Outbox;
use crate::reads::{Read, StoreReads};

/// Delay between a commit and the hello that announces it; longer in a space with many
/// collections.
pub(super) const HELLO_AFTER_COMMIT: Millis = 100;

/// Maximum collections per read of runs.
const COLLECTIONS_PER_READ: usize = 64;

/// Maximum peers resumed per event.
const RESUMES_PER_EVENT: usize = 32;

/// Whether a commit or a read of runs goes next when both are pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Precedence {
    Commit,
    Runs,
    /// A read of runs is in flight.
    ReadingRuns,
}

/// The sums and cached items of one space, shared by all its peers.
#[derive(Debug)]
pub(crate) struct ItemSets {
    config: Arc<EngineConfig>,
    collections: Collections,
    cache: ItemCache,
    cache_limit: usize,
    precedence: Precedence,
    /// Peers whose items have been loaded.
    resumable: VecDeque<(PeerId, SetKey)>,
}

impl ItemSets {
    pub(crate) fn new(sums: Vec<(String, Sums)>, config: Arc<EngineConfig>) -> ItemSets {
        ItemSets {
            collections: Collections::new(sums),
            cache: ItemCache::default(),
            cache_limit: config.item_cache_bytes,
            precedence: Precedence::Commit,
            resumable: VecDeque::new(),
            config,
        }
    }

    /// How long commits are coalesced before a hello announces them.
    pub(crate) fn hello_delay(&self) -> Millis {
        HELLO_AFTER_COMMIT * self.collections.hello_weight(MAX_HELLO_COLLECTIONS)
    }

    pub(super) fn collections(&self) -> &Collections {
        &self.collections
    }

    /// The sums of every collection with a committed version.
    pub(crate) fn collection_sums(&self) -> &BTreeMap<String, Sums> {
        self.collections.sums()
    }

    /// Writes the reply to a hello of a peer that compares at `depth`. The host holds `holds`, and
    /// its collections must fit in one hello.
    pub(crate) fn write_reply(&self, buffer: &mut Vec<u8>, holds: &Holds, depth: Depth) {
        let sums = self.collections.fingerprints([holds; 2], depth, None);
        write_hello(buffer, holds, sums, true);
        add_extent(buffer, Extent::WHOLE);
    }

    /// The priority of a collection, by the number of versions that the host has.
    pub(super) fn priority(&self, collection: &str) -> Priority {
        let sum = self.collections.sum(collection, Depth::Full);
        Priority::of(collection, sum.map_or(0, |sum| sum.count()))
    }

    /// The items of a collection; `None` until its runs are read.
    pub(super) fn get(&mut self, key: &SetKey, now: Millis) -> Option<&ItemRuns> {
        self.cache.get(key, &self.collections, now)
    }

    /// Blocks a peer on the items with these indices. It continues in [`ItemSets::resume`].
    pub(super) fn wait(&mut self, key: &SetKey, peer: PeerId, needs: &[Range<usize>]) {
        self.cache.wait(key, peer, needs, self.config.runs_per_read);
    }

    /// Loads the items of a small collection before the peer's request for it is handled, so that
    /// one read serves many requests. The peer is charged for it.
    pub(crate) fn prefetch(&mut self, key: &SetKey, peer: PeerId, now: Millis) {
        // Under memory pressure, the items would be evicted before their use.
        if self.cache_limit > 0
            && let Some(run) = only_run(key, &self.collections)
            && self
                .get(key, now)
                .is_some_and(|items| items.loaded_runs().next().is_none())
        {
            let all = 0..run.sum.count() as usize;
            self.wait(key, peer, &[all]);
        }
    }

    /// Starts the reads that peers are waiting for.
    pub(crate) fn poll(&mut self, pipeline: &Pipeline, reads: &mut StoreReads, out: &mut Outbox) {
        if !reads.is_ready() {
            return;
        }
        while let Some((spans, depth)) = self.cache.next_to_load(self.config.runs_per_read) {
            let counts = spans
                .iter()
                .map(|(name, spans)| (name.clone(), spans.len()));
            let job = reads.track(Read::Items(counts.collect(), depth), out);
            for (name, _) in &spans {
                self.cache.start_load(&(name.clone(), depth), job);
            }
            out.push(Effect::ReadItems { job, spans, depth });
        }
        if self.precedence != Precedence::ReadingRuns
            && pipeline.in_flight().is_none()
            && !pipeline.has_rows_in_doubt()
            && let Some((collections, depth)) = self.cache.next_to_open(COLLECTIONS_PER_READ)
        {
            self.precedence = Precedence::ReadingRuns;
            let job = reads.track(Read::Runs(collections.clone(), depth), out);
            out.push(Effect::ReadRuns {
                job,
                collections,
                depth,
            });
        }
    }

    /// Applies the result of a [`Read::Runs`], `None` if it failed. `charge` bills a peer.
    pub(crate) fn on_runs_read(
        &mut self,
        collections: Vec<String>,
        depth: Depth,
        runs: Option<Vec<Vec<Run>>>,
        mut charge: impl FnMut(PeerId, u64),
    ) {
        self.precedence = Precedence::Commit;
        let keys = collections.into_iter().map(|name| (name, depth));
        let Some(runs) = runs else {
            return keys.for_each(|key| self.cache.open_failed(key));
        };
        for (key, runs) in keys.zip(runs) {
            if depth == Depth::Shallow {
                self.collections.reset_shallow_sum(&key.0, &runs);
            }
            let count = runs.len();
            let peers = self.cache.opened(&key, runs);
            self.unblock(peers, &key, count, &mut charge);
        }
    }

    /// Applies the result of a [`Read::Items`], `None` if it failed. `charge` bills a peer.
    /// Returns whether the store lacks items that the sums count.
    pub(crate) fn on_items_read(
        &mut self,
        job: JobId,
        collections: Vec<(String, usize)>,
        depth: Depth,
        items: Option<Vec<Vec<Item>>>,
        pipeline: &Pipeline,
        mut charge: impl FnMut(PeerId, u64),
    ) -> bool {
        let Some(items) = items else {
            for (name, _) in collections {
                self.cache.load_failed((name, depth), job);
            }
            return false;
        };
        let unsummed: HashSet<Item> = pipeline.unsummed_rows().map(|row| row.item()).collect();
        let mut lists = items.into_iter();
        let mut lacks_items = false;
        for (name, spans) in collections {
            let key = (name, depth);
            let items: Vec<_> = lists.by_ref().take(spans).collect();
            let count = items.iter().map(Vec::len).sum();
            let (peers, is_short) = self
                .cache
                .loaded(&key, job, items, |item| unsummed.contains(item));
            lacks_items |= is_short;
            self.unblock(peers, &key, count, &mut charge);
        }
        lacks_items
    }

    /// Queues the peers that waited for a read of `count` items, and splits its cost among them.
    fn unblock(
        &mut self,
        peers: Vec<PeerId>,
        key: &SetKey,
        count: usize,
        charge: &mut impl FnMut(PeerId, u64),
    ) {
        let micros = self.config.costs.items(count as u64);
        for peer in &peers {
            charge(*peer, micros / peers.len() as u64);
            self.resumable.push_back((*peer, key.clone()));
        }
    }

    /// Calls `resume` with a few of the unblocked peers and their collections, in order.
    pub(crate) fn resume(&mut self, mut resume: impl FnMut(&mut ItemSets, PeerId, &str)) {
        for _ in 0..RESUMES_PER_EVENT {
            let Some((peer, key)) = self.resumable.pop_front() else {
                return;
            };
            resume(self, peer, &key.0);
            self.cache.evict_if_stale(&key, &self.collections);
            if self.resumable.is_empty() {
                self.cache.shrink_to(self.cache_limit);
            }
        }
    }

    /// Whether the next commit must wait for runs to be read.
    pub(crate) fn blocks_commit(&self, pipeline: &Pipeline, reads: &StoreReads) -> bool {
        match self.precedence {
            Precedence::Commit => false,
            Precedence::Runs => {
                self.cache.has_sets_to_open() && reads.is_ready() && !pipeline.has_rows_in_doubt()
            }
            Precedence::ReadingRuns => true,
        }
    }

    pub(crate) fn on_commit_started(&mut self) {
        self.precedence = Precedence::Runs;
    }

    /// Evicts the shallow sets, which a commit with an unknown outcome may have changed.
    pub(crate) fn on_commit_in_doubt(&mut self) {
        self.cache.evict_shallow();
    }

    /// Applies a successful commit to the sums and the cached items.
    pub(crate) fn apply_commit(&mut self, commit: &Commit, pipeline: &Pipeline) {
        let mut added: BTreeMap<&str, Vec<Item>> = BTreeMap::new();
        for row in commit.rows() {
            self.collections.apply(&row.collection, &row.sums());
            added.entry(&row.collection).or_default().push(row.item());
        }
        for (id, has_body) in commit.batch().body_changes() {
            // A batch's rows stay on the overlay until the next round is planned.
            if let Some(version) = pipeline
                .placed(id)
                .filter(|version| !version.always_shallow)
            {
                let change = Sums::for_body_change(id.digest(), has_body);
                self.collections.apply(&version.collection, &change);
                added.entry(&version.collection).or_default();
            }
        }
        for (collection, items) in added {
            let [full, shallow] = Depth::ALL.map(|depth| (collection.to_owned(), depth));
            self.cache.insert_committed(&full, &items);
            self.cache.evict_if_stale(&full, &self.collections);
            self.cache.evict_if_stale(&shallow, &self.collections);
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        if self.resumable.is_empty() {
            self.cache.expires_at(self.config.item_cache_ttl)
        } else {
            Some(0)
        }
    }

    pub(crate) fn tick(&mut self, now: Millis) {
        let expires_at = self.cache.expires_at(self.config.item_cache_ttl);
        if expires_at.is_some_and(|at| at <= now) {
            self.release_memory(now);
        }
    }

    /// Under memory pressure, items are evicted as soon as they have been used.
    pub(crate) fn set_memory_pressure(&mut self, is_high: bool) {
        self.cache_limit = if is_high {
            0
        } else {
            self.config.item_cache_bytes
        };
    }

    pub(crate) fn release_memory(&mut self, now: Millis) {
        self.cache.evict_unused(now);
    }

    pub(crate) fn cache_bytes(&self) -> usize {
        self.cache.bytes()
    }

    pub(crate) fn memory(&self) -> MemoryEstimate {
        MemoryEstimate {
            bytes: self.collections.memory() + self.cache.bytes(),
            reclaimable: self.cache.reclaimable_bytes(),
        }
    }

    pub(crate) fn collections_memory(&self) -> usize {
        self.collections.memory()
    }

    pub(crate) fn has_collection(&self, name: &str) -> bool {
        self.collections.sum(name, Depth::Full).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::fixtures::{PEER, effects};

    #[test]
    fn commits_wait_while_runs_are_read_and_a_failed_read_is_repeated() {
        let config = Arc::new(EngineConfig::default());
        let reads = &mut StoreReads::new(&config);
        let out = &mut Outbox::default();
        let key = ("app.note".to_owned(), Depth::Shallow);
        let sums = vec![(key.0.clone(), Sums::for_version(&[1; 32], true))];
        let mut sets = ItemSets::new(sums, config);
        let pipeline = &Pipeline::default();
        assert!(sets.get(&key, 0).is_none());
        sets.wait(&key, PEER, &[]);

        for runs in [None, Some(vec![Vec::new()])] {
            sets.poll(pipeline, reads, out);
            assert_matches!(effects(out)[..], [Effect::ReadRuns { .. }]);
            assert!(sets.blocks_commit(pipeline, reads));
            sets.on_runs_read(vec![key.0.clone()], key.1, runs, |_, _| {});
            assert!(!sets.blocks_commit(pipeline, reads));
        }
        let mut resumed = Vec::new();
        sets.resume(|_, peer, _| resumed.push(peer));
        assert_eq!(resumed, [PEER]);
    }
}
