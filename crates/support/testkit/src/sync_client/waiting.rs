//! Received versions that wait for a dependency (05 §8).

use std::collections::{HashMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::version::Version;

#[derive(Default)]
pub(super) struct Waiting {
    ids: HashSet<ContentId>,
    by_dependency: HashMap<ContentId, Vec<Version>>,
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.ids.contains(id)
    }

    pub(super) fn insert(&mut self, version: Version, dependency: ContentId) {
        if self.ids.insert(version.id()) {
            self.by_dependency
                .entry(dependency)
                .or_default()
                .push(version);
        }
    }

    /// Forgets a version of which another copy was stored.
    pub(super) fn remove(&mut self, id: &ContentId) {
        self.ids.remove(id);
    }

    /// Removes and returns the versions that wait for `dependency`.
    pub(super) fn release(&mut self, dependency: &ContentId) -> Vec<Version> {
        let mut versions = self.by_dependency.remove(dependency).unwrap_or_default();
        versions.retain(|version| self.ids.remove(&version.id()));
        versions
    }
}
