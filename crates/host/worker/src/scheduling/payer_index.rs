//! The payer of each open space, by which the fair queues group spaces.

use std::collections::HashMap;
use std::sync::Arc;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;

/// A short hash of a payer's subscription id. Every worker computes the same value for the same
/// payer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PayerId(pub(crate) u64);

impl PayerId {
    pub(crate) fn of(id: &SubscriptionId) -> PayerId {
        let digest = match id {
            SubscriptionId::Space(space) => *space.digest(),
            SubscriptionId::Account(did) => minca_record::hash::sha256(did.to_string().as_bytes()),
        };
        PayerId(u64::from_le_bytes(*digest.first_chunk().unwrap_or(&[0; 8])))
    }

    /// The share of a front-end's sockets for the payer's peers that have no other share.
    pub(crate) fn main_share(self) -> u64 {
        self.0
    }

    /// The share of a front-end's sockets that the anonymous readers of the payer's public spaces
    /// use.
    pub(crate) fn anonymous_share(self) -> u64 {
        self.0 ^ 1
    }

    /// The share of a front-end's sockets that the payer's personal spaces use.
    pub(crate) fn personal_share(self) -> u64 {
        self.0 ^ 2
    }

    /// All of the payer's shares.
    pub(crate) fn shares(self) -> [u64; 3] {
        [
            self.main_share(),
            self.anonymous_share(),
            self.personal_share(),
        ]
    }
}

/// Maps each open space to its payer, together with the number of [`IndexEntry`] guards that keep
/// the space in the index. Clones share the index.
#[derive(Clone, Debug, Default)]
pub(crate) struct PayerIndex(Arc<Mutex<HashMap<ContentId, (PayerId, usize)>>>);

/// Keeps a space in the index until dropped.
pub(crate) struct IndexEntry(PayerIndex, ContentId);

impl PayerIndex {
    /// Adds a space to the index until the returned entry is dropped. If the space is already in
    /// the index, it keeps its existing payer.
    pub(crate) fn insert(&self, space: ContentId, payer: PayerId) -> IndexEntry {
        self.0.lock().entry(space).or_insert((payer, 0)).1 += 1;
        IndexEntry(self.clone(), space)
    }

    /// Returns the payer of a space. A space that is not in the index counts as its own payer.
    pub(super) fn payer_of(&self, space: ContentId) -> PayerId {
        let found = self.0.lock().get(&space).map(|(payer, _)| *payer);
        found.unwrap_or_else(|| PayerId::of(&SubscriptionId::Space(space)))
    }
}

impl Drop for IndexEntry {
    fn drop(&mut self) {
        let mut spaces = self.0.0.lock();
        if let Some((payer, entries @ 2..)) = spaces.remove(&self.1) {
            spaces.insert(self.1, (payer, entries - 1));
        }
    }
}
