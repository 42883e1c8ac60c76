//! The sums of a space's collections, and their fingerprints for hellos.

use std::collections::BTreeMap;
use std::ops::Bound;

use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::message::{Hello, Holds, MAX_HELLO_COLLECTIONS, is_system};
use minca_sync::run::Run;
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;

use crate::memory;

/// Collections per unit of hello weight. Delays and rate limits scale with the weight, which bounds
/// hello traffic in bytes.
const COLLECTIONS_PER_WEIGHT: usize = 50;
/// Bytes of collection names per unit of hello weight. The larger of the two weights applies.
const NAME_BYTES_PER_WEIGHT: usize = 16 << 10;

/// How many times a hello of this size counts in delays and rate limits.
fn weight(collections: usize, name_bytes: usize) -> u64 {
    1 + (collections / COLLECTIONS_PER_WEIGHT).max(name_bytes / NAME_BYTES_PER_WEIGHT) as u64
}

/// The [`weight`] of a peer's hello.
pub(super) fn weight_of(hello: &Hello) -> u64 {
    let of_names = |names: &mut dyn ExactSizeIterator<Item = &Box<str>>| {
        weight(names.len(), names.map(|name| name.len()).sum())
    };
    let held = match &hello.holds {
        Holds::All => 0,
        Holds::Only(names) => of_names(&mut names.iter()),
    };
    of_names(&mut hello.sums.keys()).max(held)
}

/// The sum of every collection with at least one committed version.
#[derive(Debug)]
pub(super) struct Collections {
    sums: BTreeMap<String, Sums>,
    /// Total length of the names.
    name_bytes: usize,
}

impl Collections {
    pub(super) fn new(sums: Vec<(String, Sums)>) -> Collections {
        Collections {
            name_bytes: sums.iter().map(|(name, _)| name.len()).sum(),
            sums: sums.into_iter().collect(),
        }
    }

    fn len(&self) -> usize {
        self.sums.len()
    }

    pub(super) fn sums(&self) -> &BTreeMap<String, Sums> {
        &self.sums
    }

    pub(super) fn memory(&self) -> usize {
        self.len() * memory::COLLECTION + self.name_bytes
    }

    /// The number of access changes.
    pub(super) fn access_changes(&self) -> u64 {
        let sums = ACCESS_COLLECTIONS
            .iter()
            .filter_map(|name| self.sum(name, Depth::Full));
        sums.map(|sum| sum.count()).sum()
    }

    /// `None` if the collection has no stored version.
    pub(super) fn sum(&self, name: &str, depth: Depth) -> Option<Sum> {
        self.sums.get(name).map(|sums| sums.at(depth))
    }

    /// The [`weight`] of a hello that lists up to `max` collections.
    pub(super) fn hello_weight(&self, max: usize) -> u64 {
        let listed = self.len().min(max);
        weight(listed, self.name_bytes / self.len().max(1) * listed)
    }

    /// The collections that are in both of `holds`, in order.
    pub(super) fn names<'a>(&'a self, holds: [&'a Holds; 2]) -> impl Iterator<Item = &'a str> {
        let names = self.sums.keys().map(String::as_str);
        names.filter(move |name| holds.iter().all(|holds| holds.includes(name)))
    }

    /// The fingerprints of [`Collections::names`] that sort after `after` (05 §4).
    pub(super) fn fingerprints<'a>(
        &'a self,
        holds: [&'a Holds; 2],
        depth: Depth,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a str, [u8; 16])> + use<'a> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.sums
            .range::<str, _>((start, Bound::Unbounded))
            .filter(move |(name, _)| holds.iter().all(|holds| holds.includes(name)))
            .map(move |(name, sums)| (name.as_str(), sums.at(depth).fingerprint()))
    }

    /// As many fingerprints as every peer accepts, those of `sys.*` first.
    pub(super) fn excerpt<'a>(
        &'a self,
        holds: &'a Holds,
        depth: Depth,
    ) -> Vec<(&'a str, [u8; 16])> {
        let all = || self.fingerprints([holds; 2], depth, None);
        let system = all().filter(|(name, _)| is_system(name));
        let others = all().filter(|(name, _)| !is_system(name));
        system.chain(others).take(MAX_HELLO_COLLECTIONS).collect()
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
