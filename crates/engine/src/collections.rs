//! A space's collections and their sums.

use std::collections::BTreeMap;

use minca_sync::message::{Holds, MAX_HELLO_COLLECTIONS, is_system};
use minca_sync::run::Run;
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;

/// `sys.*` collections repeated in every hello, at most, when the others are named in rotation.
pub(crate) const MAX_PINNED: usize = 100;

/// The sum of every collection with at least one committed version.
#[derive(Debug, Default)]
pub(crate) struct Collections {
    sums: BTreeMap<String, Sums>,
    /// Total length of the names.
    name_bytes: usize,
}

impl Collections {
    pub(crate) fn new(sums: Vec<(String, Sums)>) -> Collections {
        Collections {
            name_bytes: sums.iter().map(|(name, _)| name.len()).sum(),
            sums: sums.into_iter().collect(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.sums.len()
    }

    /// Total length of the names in bytes.
    pub(crate) fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.sums.keys().map(String::as_str)
    }

    /// `None` if the collection has no stored version.
    pub(crate) fn sum(&self, name: &str, depth: Depth) -> Option<Sum> {
        self.sums.get(name).map(|sums| sums.at(depth))
    }

    /// The fingerprints for a hello (05 §4), limited to the collections in `holds`.
    ///
    /// If they do not fit in one hello, `sys.*` collections come first and the others rotate,
    /// starting at index `from`.
    pub(crate) fn fingerprints(
        &self,
        holds: &Holds,
        depth: Depth,
        from: usize,
    ) -> Vec<(&str, [u8; 16])> {
        let all = self
            .sums
            .iter()
            .filter(|(name, _)| holds.includes(name))
            .map(|(name, sum)| (name.as_str(), sum.at(depth).fingerprint()));
        if self.sums.len() <= MAX_HELLO_COLLECTIONS {
            return all.collect();
        }
        let (mut listed, mut others): (Vec<_>, Vec<_>) = all.partition(|(name, _)| is_system(name));
        others.extend(listed.drain(listed.len().min(MAX_PINNED)..));
        let capacity = (MAX_HELLO_COLLECTIONS - listed.len()).min(others.len());
        let start = from.checked_rem(others.len()).unwrap_or_default();
        listed.extend(others.into_iter().cycle().skip(start).take(capacity));
        listed
    }

    /// `None` if the collection has no stored version.
    pub(crate) fn fingerprint(&self, name: &str, depth: Depth) -> Option<[u8; 16]> {
        self.sum(name, depth).map(|sum| sum.fingerprint())
    }

    /// Applies a committed change to a collection's sums.
    pub(crate) fn apply(&mut self, name: &str, change: &Sums) {
        if let Some(sums) = self.sums.get_mut(name) {
            return sums.merge(change);
        }
        self.name_bytes += name.len();
        self.sums.insert(name.to_owned(), *change);
    }

    /// Replaces a collection's shallow sum with the stored one. They differ if a commit that was
    /// reported as failed dropped or filled bodies after all.
    pub(crate) fn reset_shallow_sum(&mut self, name: &str, runs: &[Run]) {
        if let Some(sums) = self.sums.get_mut(name) {
            let mut shallow = Sum::EMPTY;
            runs.iter().for_each(|run| shallow.merge(&run.sum));
            *sums = Sums::new(sums.at(Depth::Full), shallow);
        }
    }
}
