//! Remembers the versions from one peer that this device refused (05 §8).
//!
//! A host cannot check encrypted bodies, so it stores versions that readers refuse, and its sums
//! then never equal theirs.

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use minca_sync::sum::Sum;

use crate::storage::local_store::LocalStore;

/// Approximate memory limit per peer. Further refusals are not remembered.
const MAX_BYTES: usize = 16 << 20;

/// Approximate memory per entry, without the collection name.
const ENTRY_BYTES: usize = 96;

/// The refused versions of one peer, with their collections.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    versions: HashMap<ContentId, Box<str>>,
    bytes: usize,
    /// The number of access changes at the earliest refusal.
    history_len: Option<usize>,
}

impl Refusals {
    pub(super) fn insert(&mut self, id: ContentId, collection: Box<str>, history_len: usize) {
        self.history_len.get_or_insert(history_len);
        let bytes = self.bytes + ENTRY_BYTES + collection.len();
        if bytes <= MAX_BYTES && self.versions.insert(id, collection).is_none() {
            self.bytes = bytes;
        }
    }

    /// Returns whether an access change was added after a refusal.
    pub(super) fn is_stale(&self, history_len: usize) -> bool {
        self.history_len
            .is_some_and(|earlier| earlier < history_len)
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.versions.contains_key(id)
    }

    /// Returns the sums that collections would have if the peer's refused and pending versions were
    /// stored. Collections without such versions are omitted.
    pub(super) fn sums_if_stored<'a>(
        &'a self,
        store: &LocalStore,
        pending: impl Iterator<Item = (ContentId, &'a str)>,
    ) -> HashMap<&'a str, Sum> {
        let refused = self.versions.iter().map(|(id, name)| (*id, &**name));
        let pending = pending.filter(|(id, _)| !self.contains(id));
        let mut sums = HashMap::new();
        for (id, collection) in refused.chain(pending) {
            if !store.contains(&id) {
                let sum = sums.entry(collection);
                sum.or_insert_with(|| store.sum(collection))
                    .add(id.digest());
            }
        }
        sums
    }
}
