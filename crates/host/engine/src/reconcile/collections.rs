//! The sums of a space's collections, and their fingerprints for hellos.

use std::collections::BTreeMap;

use minca_sync::message::{Hello, Holds, MAX_HELLO_COLLECTIONS, is_system};
use minca_sync::run::Run;
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;

use crate::memory;

/// Maximum `sys.*` collections repeated in every hello when the others are listed in rotation.
const MAX_PINNED: usize = 100;

/// Collections per unit of hello weight. Delays and rate limits scale with the weight, which bounds
/// hello traffic in bytes.
const COLLECTIONS_PER_WEIGHT: usize = 50;
/// Bytes of collection names per unit of hello weight. The larger of the two weights applies.
const NAME_BYTES_PER_WEIGHT: usize = 16 << 10;

/// The fingerprints for one hello.
pub(super) struct Page<'a> {
    pub(super) fingerprints: Vec<(&'a str, [u8; 16])>,
    /// The number of fingerprints that are not repeated in the next page.
    pub(super) rotating: usize,
}

/// The sum of every collection with at least one committed version.
#[derive(Debug)]
pub(super) struct Collections {
    sums: BTreeMap<String, Sums>,
    /// Total length of the names.
    name_bytes: usize,
    /// Where the next page starts among the rotating collections.
    page_offset: usize,
}

impl Collections {
    pub(super) fn new(sums: Vec<(String, Sums)>) -> Collections {
        Collections {
            name_bytes: sums.iter().map(|(name, _)| name.len()).sum(),
            sums: sums.into_iter().collect(),
            page_offset: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.sums.len()
    }

    pub(super) fn sums(&self) -> &BTreeMap<String, Sums> {
        &self.sums
    }

    pub(super) fn memory(&self) -> usize {
        self.len() * memory::COLLECTION + self.name_bytes
    }

    /// `None` if the collection has no stored version.
    pub(super) fn sum(&self, name: &str, depth: Depth) -> Option<Sum> {
        self.sums.get(name).map(|sums| sums.at(depth))
    }

    /// How many times a hello counts in delays and rate limits.
    pub(super) fn hello_weight(&self) -> u64 {
        let listed = self.len().min(MAX_HELLO_COLLECTIONS);
        let name_bytes = self.name_bytes / self.len().max(1) * listed;
        1 + (listed / COLLECTIONS_PER_WEIGHT).max(name_bytes / NAME_BYTES_PER_WEIGHT) as u64
    }

    /// The fingerprints of the collections in `holds` (05 §4). If they do not fit in one hello,
    /// `sys.*` collections come first and the others rotate.
    pub(super) fn next_page(&mut self, holds: &Holds, depth: Depth) -> Page<'_> {
        let held = self.sums.iter().filter(|(name, _)| holds.includes(name));
        let all = held.map(|(name, sums)| (name.as_str(), sums.at(depth).fingerprint()));
        let fingerprints: Vec<_> = if self.sums.len() <= MAX_HELLO_COLLECTIONS {
            all.collect()
        } else {
            let (mut page, mut others): (Vec<_>, Vec<_>) =
                all.partition(|(name, _)| is_system(name));
            others.extend(page.drain(page.len().min(MAX_PINNED)..));
            let count = (MAX_HELLO_COLLECTIONS - page.len()).min(others.len());
            let start = self.page_offset.checked_rem(others.len()).unwrap_or(0);
            page.extend(others.into_iter().cycle().skip(start).take(count));
            page
        };
        let system = fingerprints
            .iter()
            .filter(|(name, _)| is_system(name))
            .count();
        let rotating = fingerprints.len() - system.min(MAX_PINNED);
        self.page_offset = self.page_offset.wrapping_add(rotating);
        Page {
            fingerprints,
            rotating,
        }
    }

    /// The collections that both sides hold and whose sums differ or are missing on one side.
    pub(super) fn differing(&self, hello: &Hello, holds: &Holds) -> Vec<String> {
        let ours = |name| self.sum(name, hello.depth).map(|sum| sum.fingerprint());
        let both_hold = |name: &str| hello.holds.includes(name) && holds.includes(name);
        let listed = hello.sums.iter().filter(|(name, _)| both_hold(name));
        let listed = listed.filter(|(name, theirs)| theirs.is_none() || ours(name) != **theirs);
        let unlisted = self.sums.keys().filter(|name| both_hold(name));
        let unlisted = unlisted.filter(|name| !hello.sums.contains_key(name.as_str()));
        let listed = listed.map(|(name, _)| name.to_string());
        listed.chain(unlisted.cloned()).collect()
    }

    /// Applies a committed change to a collection's sums.
    pub(super) fn apply(&mut self, name: &str, change: &Sums) {
        if let Some(sums) = self.sums.get_mut(name) {
            return sums.merge(change);
        }
        self.name_bytes += name.len();
        self.sums.insert(name.to_owned(), *change);
    }

    /// Replaces a collection's shallow sum with the stored one. They differ if a commit that was
    /// reported as failed dropped or filled bodies after all.
    pub(super) fn reset_shallow_sum(&mut self, name: &str, runs: &[Run]) {
        if let Some(sums) = self.sums.get_mut(name) {
            let mut shallow = Sum::EMPTY;
            runs.iter().for_each(|run| shallow.merge(&run.sum));
            *sums = Sums::new(sums.at(Depth::Full), shallow);
        }
    }
}
