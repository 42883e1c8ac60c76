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
    /// Bytes of their names.
    name_bytes: usize,
}

impl Collections {
    pub(crate) fn new(sums: Vec<(String, Sums)>) -> Collections {
        Collections {
            name_bytes: sums.iter().map(|(name, _)| name.len()).sum(),
            sums: sums.into_iter().collect(),
        }
    }

    /// How many collections hold anything.
    pub(crate) fn len(&self) -> usize {
        self.sums.len()
    }

    /// Bytes of their names, together.
    pub(crate) fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    /// Their names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.sums.keys().map(String::as_str)
    }

    /// A collection's sum; `None` while nothing of it is held.
    pub(crate) fn sum(&self, name: &str, depth: Depth) -> Option<Sum> {
        self.sums.get(name).map(|sums| sums.at(depth))
    }

    /// The fingerprints of the collections that hold anything (05 §4 `hello`), but for those
    /// that peers aren't told of. Where they are more than a hello may name, `sys.*` first and of
    /// the others those from `from` on, in a circle: all of them are named in turn.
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
        let (mut named, mut others): (Vec<_>, Vec<_>) = all.partition(|(name, _)| is_system(name));
        others.extend(named.drain(named.len().min(MAX_PINNED)..));
        let room = (MAX_HELLO_COLLECTIONS - named.len()).min(others.len());
        let begin = from.checked_rem(others.len()).unwrap_or_default();
        named.extend(others.into_iter().cycle().skip(begin).take(room));
        named
    }

    /// A collection's fingerprint; `None` while nothing of it is held.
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
