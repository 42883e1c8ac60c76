//! Reading what reconciling needs of collections: their runs first, then the items of
//! those that sessions come to.
//!
//! Runs only mean something together with what landed since, so they are read while no
//! commit of the space is under way; the next one waits meanwhile. Between two such reads
//! a commit has its turn. Items are read at any time: [`ItemRuns`] tells them apart.
//!
//! [`ItemRuns`]: minca_sync::negentropy::ItemRuns

use std::collections::HashSet;

use minca_sync::item::Item;
use minca_sync::run::Run;
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::event::{JobId, Millis, PeerId, StoreFailure};
use crate::intake::Landing;
use crate::item_sets::SetKey;
use crate::reads::ReadFor;

/// Collections whose runs are read at once, at most.
const OPENED_AT_ONCE: usize = 64;

/// Peers who waited for items and are gone on with in one go.
const STEPS_AT_ONCE: usize = 32;

/// Whose turn it is where runs are to be read and a commit to be made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Turn {
    #[default]
    Commit,
    Runs,
    /// They are being read.
    ReadingRuns,
}

impl Engine {
    /// Whether the next commit waits for runs to be read.
    pub(crate) fn commit_waits(&self) -> bool {
        match self.turn_of {
            Turn::Commit => false,
            Turn::Runs => {
                self.item_sets.has_to_open() && self.reading.is_over() && self.is_certain()
            }
            Turn::ReadingRuns => true,
        }
    }

    /// Whether all that the store holds is counted, but for what is landing.
    fn is_certain(&self) -> bool {
        self.intake.doubtful().next().is_none()
    }

    /// Has read what somebody waits for.
    pub(crate) fn read_for_sessions(&mut self) {
        if !self.reading.is_over() {
            return;
        }
        while let Some(key) = self.item_sets.next_to_load() {
            self.read(ReadFor::Items { key });
        }
        let is_quiet = self.intake.landing.is_none() && self.is_certain();
        if self.turn_of == Turn::ReadingRuns || !is_quiet {
            return;
        }
        if let Some((collections, depth)) = self.item_sets.next_to_open(OPENED_AT_ONCE) {
            self.turn_of = Turn::ReadingRuns;
            self.read(ReadFor::Runs { collections, depth });
        }
    }

    /// The runs of collections came.
    pub(crate) fn runs_came(
        &mut self,
        job: JobId,
        runs: Result<Vec<Vec<Run>>, StoreFailure>,
        now: Millis,
    ) {
        let Some(ReadFor::Runs { collections, depth }) = self.reads.remove(&job) else {
            return;
        };
        self.turn_of = Turn::Commit;
        let Some(runs) = self.worked(runs, now) else {
            for collection in collections {
                self.item_sets.not_opened((collection, depth));
            }
            return;
        };
        for (collection, runs) in collections.into_iter().zip(runs) {
            if depth == Depth::Shallow {
                self.collections.reset_shallow_sum(&collection, &runs);
            }
            let (key, count) = ((collection, depth), runs.len());
            let waiting = self.item_sets.opened(&key, runs);
            self.read_items(&waiting, count);
            self.came_for(waiting, &key);
        }
    }

    /// Items of a collection came.
    pub(crate) fn items_came(
        &mut self,
        job: JobId,
        items: Result<Vec<Vec<Item>>, StoreFailure>,
        now: Millis,
    ) {
        let Some(ReadFor::Items { key }) = self.reads.remove(&job) else {
            return;
        };
        let Some(items) = self.worked(items, now) else {
            self.item_sets.not_loaded(key, job);
            return;
        };
        let landing = self.intake.landing.iter().flat_map(Landing::rows);
        let coming: HashSet<Item> = landing
            .chain(self.intake.doubtful())
            .filter(|row| row.collection == key.0)
            .map(|row| row.item())
            .collect();
        let is_coming = |item: &Item| coming.contains(item);
        let count = items.iter().map(Vec::len).sum();
        let waiting = self.item_sets.loaded(&key, job, items, is_coming);
        self.read_items(&waiting, count);
        self.came_for(waiting, &key);
    }

    fn came_for(&mut self, waiting: Vec<PeerId>, key: &SetKey) {
        let waiting = waiting.into_iter();
        self.came.extend(waiting.map(|peer| (peer, key.clone())));
    }

    /// Says what there is to say to those who waited for items that came, a few at a time
    /// and in their order.
    pub(crate) fn go_on_reconciling(&mut self, now: Millis) {
        if self.came.is_empty() {
            return;
        }
        for _ in 0..STEPS_AT_ONCE {
            let Some((peer, key)) = self.came.pop_front() else {
                break;
            };
            self.go_on_answering(peer, &key.0, now);
            self.go_on_asking(peer, &key.0, now);
            self.item_sets.check(&key, &self.collections);
            if self.peers.contains_key(&peer) {
                self.to_pump.insert(peer);
            }
        }
        if self.came.is_empty() {
            self.item_sets.give_back(self.most_items());
        }
    }
}
