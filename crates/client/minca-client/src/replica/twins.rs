//! Finds the record that a derived key stands for, and deletes it together with its
//! [twins](super::protocol::twins).

use std::sync::Arc;

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::version::Version;

use super::protocol::twins::{Loss, first_version, winner};
use super::{Replica, WriteError};
use crate::model::twin_keys::{is_derived, twin_keys};

impl Replica {
    /// Returns the key at which to read and write the record that `key` stands for: the winning
    /// twin's, or the latest sync version's if there is no record. Any other key stands for itself.
    pub(crate) fn live_key(&self, collection: &str, key: &str) -> String {
        if !is_derived(key) {
            return key.to_owned();
        }
        let first = first_version(&self.store, key);
        let creator = first.and_then(|first| Did::parse_trusted(first.claimed_root()?).ok());
        let creator = creator.unwrap_or_else(|| self.device.account().did());
        self.live_key_of(&creator, collection, key)
    }

    /// Like [`live_key`](Replica::live_key), for a key that was derived for `account`.
    pub(crate) fn live_key_of(&self, account: &Did, collection: &str, key: &str) -> String {
        let Some(keys) = twin_keys(key, &account.to_string(), collection) else {
            return key.to_owned();
        };
        // A withdrawn record continues at its key, because only its creator may start a twin.
        let is_in_use = || {
            let current = self.store.current(key);
            current.is_some_and(|current| current.collection() == collection)
        };
        match winner(&self.store, self.gatekeeper(), collection, &keys) {
            Some(winner) => winner.key().to_owned(),
            None if is_in_use() => key.to_owned(),
            None => {
                let [.., latest] = keys;
                latest
            }
        }
    }

    /// Returns `None` unless the record at `key` has lost to a twin.
    pub(crate) fn loss_to_twin(&self, key: &str) -> Option<Loss> {
        Loss::at(&self.store, self.gatekeeper(), key)
    }

    /// Returns this device's write at `key`, if it has lost to a twin and awaits a decision.
    pub(crate) fn lost_twin(&self, key: &str) -> Option<Arc<Version>> {
        let loss = self.loss_to_twin(key)?;
        loss.is_lost_edit(&self.store).then_some(loss.loser)
    }

    /// Deletes the record at `key`, and the twins that have lost to it, because they still have
    /// content and files. A lost edit stays, and so does a twin that the account may not delete.
    pub(crate) fn delete_with_twins(&mut self, key: &str, now: UnixTime) -> Result<(), WriteError> {
        self.delete(key, now)?;
        for twin in self.store.twins_of(key) {
            let has_content = self
                .loss_to_twin(&twin)
                .is_some_and(|loss| !loss.loser.deleted() && !loss.is_lost_edit(&self.store));
            if has_content && let Err(error @ WriteError::Database(_)) = self.delete(&twin, now) {
                return Err(error);
            }
        }
        Ok(())
    }
}
