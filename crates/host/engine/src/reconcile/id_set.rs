//! A set of version ids, indexed by collection.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use minca_record::content_id::ContentId;

/// Ids with their collections.
#[derive(Debug, Default)]
pub(super) struct IdSet {
    /// Names are shared, because the peer chooses their length.
    collections: HashMap<ContentId, Arc<str>>,
    /// The number of ids per collection.
    counts: HashMap<Arc<str>, usize>,
    name_bytes: usize,
}

impl IdSet {
    pub(super) fn len(&self) -> usize {
        self.collections.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.collections.is_empty()
    }

    /// Total length of the distinct collection names, in bytes.
    pub(super) fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    /// Returns false if the id was already present.
    pub(super) fn insert(&mut self, id: ContentId, collection: &str) -> bool {
        let Entry::Vacant(entry) = self.collections.entry(id) else {
            return false;
        };
        let known = self.counts.get_key_value(collection);
        let name = match known {
            Some((name, _)) => Arc::clone(name),
            None => {
                self.name_bytes += collection.len();
                Arc::from(collection)
            }
        };
        *self.counts.entry(Arc::clone(&name)).or_default() += 1;
        entry.insert(name);
        true
    }

    pub(super) fn remove(&mut self, id: &ContentId) {
        let Some(name) = self.collections.remove(id) else {
            return;
        };
        let Some(count) = self.counts.get_mut(&name) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&name);
            self.name_bytes -= name.len();
        }
    }

    pub(super) fn collection(&self, id: &ContentId) -> Option<&Arc<str>> {
        self.collections.get(id)
    }

    /// The collections with at least one id.
    pub(super) fn collections(&self) -> impl Iterator<Item = &str> {
        self.counts.keys().map(|name| &**name)
    }

    /// Whether any id belongs to `collection`.
    pub(super) fn includes(&self, collection: &str) -> bool {
        self.counts.contains_key(collection)
    }
}
