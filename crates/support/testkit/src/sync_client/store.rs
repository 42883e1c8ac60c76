//! A device's versions, and the item sets that it reconciles (05 §5).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::version::Version;
use minca_sync::item::Item;
use minca_sync::negentropy::SortedItems;
use minca_sync::shallow::{Depth, is_always_shallow};
use minca_sync::sum::Sum;

pub(super) struct StoredVersion {
    pub(super) collection: Box<str>,
    pub(super) key: Box<str>,
    pub(super) json: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Store {
    versions: HashMap<ContentId, StoredVersion>,
    collections: BTreeMap<Box<str>, Collection>,
}

impl Store {
    pub(super) fn get(&self, id: &ContentId) -> Option<&StoredVersion> {
        self.versions.get(id)
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.versions.contains_key(id)
    }

    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    pub(super) fn collection_count(&self) -> usize {
        self.collections.len()
    }

    /// Replaces any earlier copy of the version, whole or stub.
    pub(super) fn insert(&mut self, version: &Version) {
        let collection = self.collections.entry(version.collection().into());
        collection.or_default().insert(version);
        let stored = StoredVersion {
            collection: version.collection().into(),
            key: version.key().into(),
            json: version.encode(),
        };
        self.versions.insert(version.id(), stored);
    }

    /// A snapshot, which later inserts do not change.
    pub(super) fn items(&mut self, collection: &str, depth: Depth) -> Arc<SortedItems> {
        match (self.collections.get_mut(collection), depth) {
            (None, _) => Arc::default(),
            (Some(collection), Depth::Full) => collection.full.snapshot(),
            (Some(collection), Depth::Shallow) => collection.shallow.snapshot(),
        }
    }

    /// The sums of the collections that have items at `depth`.
    pub(super) fn sums(&self, depth: Depth) -> impl Iterator<Item = (&str, Sum)> {
        self.collections
            .iter()
            .map(move |(name, collection)| match depth {
                Depth::Full => (&**name, collection.full.sum),
                Depth::Shallow => (&**name, collection.shallow.sum),
            })
            .filter(|(_, sum)| sum.count() > 0)
    }
}

#[derive(Default)]
struct Collection {
    full: ItemSet,
    shallow: ItemSet,
    /// By record key.
    heads: HashMap<Box<str>, Head>,
}

/// A record's highest `seq`, and the items that leave the shallow set when a higher one arrives.
#[derive(Default)]
struct Head {
    seq: u64,
    items: Vec<Item>,
}

impl Collection {
    fn insert(&mut self, version: &Version) {
        let (timestamp, id) = version.item();
        let item = Item { timestamp, id };
        let seq = version.seq();
        self.full.insert(item);
        let head = self.heads.entry(version.key().into()).or_default();
        if seq > head.seq {
            head.seq = seq;
            for superseded in head.items.drain(..) {
                self.shallow.remove(&superseded);
            }
        }
        if is_always_shallow(version.key(), seq, version.retain(), version.deleted()) {
            self.shallow.insert(item);
        } else if seq == head.seq && !version.is_stub() {
            self.shallow.insert(item);
            head.items.push(item);
        } else {
            self.shallow.remove(&item);
        }
    }
}

/// Builds its [`SortedItems`] on demand, because each insert into those takes linear time.
#[derive(Default)]
struct ItemSet {
    items: BTreeSet<Item>,
    sum: Sum,
    snapshot: Option<Arc<SortedItems>>,
}

impl ItemSet {
    fn insert(&mut self, item: Item) {
        if self.items.insert(item) {
            self.sum.add(&item.id);
            self.snapshot = None;
        }
    }

    fn remove(&mut self, item: &Item) {
        if self.items.remove(item) {
            self.sum.remove(&item.id);
            self.snapshot = None;
        }
    }

    fn snapshot(&mut self) -> Arc<SortedItems> {
        let build = || Arc::new(self.items.iter().copied().collect());
        Arc::clone(self.snapshot.get_or_insert_with(build))
    }
}
