//! Loads what reconciliation needs: first a collection's runs, then the items that sessions reach.
//!
//! Runs must be consistent with the sums, so reading them excludes commits, and the two alternate.
//! Items can be read at any time, because [`ItemRuns`] filters out uncommitted ones.
//!
//! [`ItemRuns`]: minca_sync::negentropy::ItemRuns

use std::collections::HashSet;

use minca_sync::item::Item;
use minca_sync::run::Run;
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::event::{JobId, Millis, PeerId, StoreFailure};
use crate::item_cache::SetKey;
use crate::pipeline::InFlightCommit;
use crate::reads::ReadPurpose;

/// Maximum collections per read of runs.
const COLLECTIONS_PER_READ: usize = 64;

/// Maximum peers resumed per event.
const RESUMES_PER_EVENT: usize = 32;

/// Whether a commit or a read of runs goes next when both are pending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Turn {
    #[default]
    Commit,
    Runs,
    ReadingRuns,
}

impl Engine {
    /// Whether the next commit waits for runs to be read.
    pub(crate) fn commit_waits(&self) -> bool {
        match self.turn_of {
            Turn::Commit => false,
            Turn::Runs => {
                self.item_sets.has_sets_to_open()
                    && self.read_backoff.is_ready()
                    && self.is_certain()
            }
            Turn::ReadingRuns => true,
        }
    }

    /// Whether the sums include every stored row, apart from the commit in flight.
    fn is_certain(&self) -> bool {
        self.pipeline.rows_in_doubt().next().is_none()
    }

    /// Starts the reads that peers are waiting for.
    pub(crate) fn read_for_sessions(&mut self) {
        if !self.read_backoff.is_ready() {
            return;
        }
        while let Some(key) = self.item_sets.next_to_load() {
            self.read(ReadPurpose::Items { key });
        }
        let is_quiet = self.pipeline.in_flight.is_none() && self.is_certain();
        if self.turn_of == Turn::ReadingRuns || !is_quiet {
            return;
        }
        if let Some((collections, depth)) = self.item_sets.next_to_open(COLLECTIONS_PER_READ) {
            self.turn_of = Turn::ReadingRuns;
            self.read(ReadPurpose::Runs { collections, depth });
        }
    }

    pub(crate) fn on_runs_read(
        &mut self,
        job: JobId,
        runs: Result<Vec<Vec<Run>>, StoreFailure>,
        now: Millis,
    ) {
        let Some(ReadPurpose::Runs { collections, depth }) = self.reads.remove(&job) else {
            return;
        };
        self.turn_of = Turn::Commit;
        let Some(runs) = self.check_read(runs, now) else {
            for collection in collections {
                self.item_sets.open_failed((collection, depth));
            }
            return;
        };
        for (collection, runs) in collections.into_iter().zip(runs) {
            if depth == Depth::Shallow {
                self.collections.reset_shallow_sum(&collection, &runs);
            }
            let (key, count) = ((collection, depth), runs.len());
            let waiting = self.item_sets.opened(&key, runs);
            self.charge_item_read(&waiting, count);
            self.mark_resumable(waiting, &key);
        }
    }

    pub(crate) fn on_items_read(
        &mut self,
        job: JobId,
        items: Result<Vec<Vec<Item>>, StoreFailure>,
        now: Millis,
    ) {
        let Some(ReadPurpose::Items { key }) = self.reads.remove(&job) else {
            return;
        };
        let Some(items) = self.check_read(items, now) else {
            self.item_sets.load_failed(key, job);
            return;
        };
        let landing = self
            .pipeline
            .in_flight
            .iter()
            .flat_map(InFlightCommit::rows);
        let coming: HashSet<Item> = landing
            .chain(self.pipeline.rows_in_doubt())
            .filter(|row| row.collection == key.0)
            .map(|row| row.item())
            .collect();
        let is_coming = |item: &Item| coming.contains(item);
        let count = items.iter().map(Vec::len).sum();
        let waiting = self.item_sets.loaded(&key, job, items, is_coming);
        self.charge_item_read(&waiting, count);
        self.mark_resumable(waiting, &key);
    }

    fn mark_resumable(&mut self, waiting: Vec<PeerId>, key: &SetKey) {
        let waiting = waiting.into_iter();
        self.resumable
            .extend(waiting.map(|peer| (peer, key.clone())));
    }

    /// Resumes a few of the peers whose items were loaded, in order.
    pub(crate) fn resume_reconciling(&mut self, now: Millis) {
        if self.resumable.is_empty() {
            return;
        }
        for _ in 0..RESUMES_PER_EVENT {
            let Some((peer, key)) = self.resumable.pop_front() else {
                break;
            };
            self.resume_response(peer, &key.0, now);
            self.resume_session(peer, &key.0, now);
            self.item_sets.evict_if_stale(&key, &self.collections);
            if self.peers.contains_key(&peer) {
                self.to_poll.insert(peer);
            }
        }
        if self.resumable.is_empty() {
            self.item_sets.shrink_to(self.item_cache_limit());
        }
    }
}
