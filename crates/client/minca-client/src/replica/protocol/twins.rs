//! Decides which of the records at [twin keys](crate::model::twin_keys) counts.
//!
//! Twins are one record, and the one of the latest sync version wins, even if it is deleted: a new
//! device of that version's app sees no other. The result depends only on the stored versions, so
//! all devices agree. The loser keeps its body, and is a lost edit on the device that wrote it.

use std::sync::Arc;

use minca_record::version::Version;

use super::gatekeeper::Gatekeeper;
use super::lost_edits::RecordVersions;
use crate::model::twin_keys::twin_keys;
use crate::storage::local_store::LocalStore;

/// Returns the version that readers see at the last of `keys` that has one in `collection`. The
/// keys are those of [`twin_keys`].
pub(crate) fn winner(
    store: &LocalStore,
    gatekeeper: &Gatekeeper,
    collection: &str,
    keys: &[String],
) -> Option<Arc<Version>> {
    keys.iter().rev().find_map(|key| {
        // An earlier rule's key may be taken by another collection's record.
        let current = store.current(key)?;
        (current.collection() == collection)
            .then(|| gatekeeper.visible_version(collection, key, store))?
    })
}

/// Returns the first version of the record at `key`. Its account decides which keys are twins.
pub(crate) fn first_version(store: &LocalStore, key: &str) -> Option<Arc<Version>> {
    let current = store.current(key)?;
    let genesis = current.genesis();
    genesis.map_or(Some(current), |id| store.get(&id))
}

/// A record that has lost to its twin.
pub(crate) struct Loss {
    /// The version that is readable at the loser's key.
    pub(crate) loser: Arc<Version>,
    pub(crate) winner: Arc<Version>,
}

impl Loss {
    /// Returns `None` unless the record at `key` has lost to a twin.
    pub(crate) fn at(store: &LocalStore, gatekeeper: &Gatekeeper, key: &str) -> Option<Loss> {
        if store.twins_of(key).is_empty() {
            return None;
        }
        let first = first_version(store, key)?;
        let collection = first.collection();
        let keys = twin_keys(key, first.claimed_root()?, collection)?;
        let loser = gatekeeper.visible_version(collection, key, store)?;
        let winner = winner(store, gatekeeper, collection, &keys)?;
        (winner.key() != key).then_some(Loss { loser, winner })
    }

    /// Returns whether the loser is this device's write, and the user has yet to decide about it.
    pub(crate) fn is_lost_edit(&self, store: &LocalStore) -> bool {
        let id = self.loser.id();
        !self.loser.is_stub() && store.is_own(&id) && !store.lost_edits().was_reported(id)
    }
}

/// Dismisses the lost edits among `key` and its twins that have the winner's content. A later edit
/// of the winner must not bring them back.
pub(super) fn dismiss_equal(store: &LocalStore, gatekeeper: &Gatekeeper, key: &str) {
    let twins = store.twins_of(key);
    let keys = twins.iter().flat_map(|twin| [twin.as_str(), key]);
    for loss in keys.filter_map(|key| Loss::at(store, gatekeeper, key)) {
        let record = RecordVersions::of(&loss.loser, gatekeeper, store);
        if loss.is_lost_edit(store) && record.has_same_content(&loss.loser, &loss.winner) {
            store.lost_edits().mark_reported(loss.loser.id());
        }
    }
}
