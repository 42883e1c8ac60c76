//! Key management for a private space (03 §9): learning keys from key boxes and key changes,
//! rotating the key, and sharing it with readers.

use std::collections::BTreeSet;

use clock::UnixTime;
use minca_access::history::{State, Status};
use minca_access::{
    BOXES, EarlierKeysError, Event, KeyBox, KeyChange, Kind, MEMBER_KEYS, current_member_key,
    readers_without_box, seal_box,
};
use minca_record::agreement::{AgreementKey, AgreementPublicKey};
use minca_record::content_id::ContentId;
use minca_record::derive::{self, SpaceKey};
use minca_record::did::{Did, DidCache};
use minca_record::json::Text;
use minca_record::version::{VerifiedVersion, Version};

use super::{Replica, WriteError, access};
use crate::identity::randomness::random_bytes;
use crate::space::SpaceError;
use crate::sync::gatekeeper::{author_account, replay_history};

impl Replica {
    /// Learns keys from this account's key boxes and from key changes until no more are found, then
    /// orders them by the history.
    pub(super) fn learn_keys(&mut self) {
        if !self.space().is_private() {
            return;
        }
        let state = self.gatekeeper().history().current();
        let key_ids: Vec<String> = state
            .keys
            .iter()
            .filter_map(|key| key.key_id.as_str().map(str::to_owned))
            .collect();
        while key_ids
            .iter()
            .any(|id| self.space().key_by_id(id).is_none())
        {
            let mut learned = self.keys_in_boxes(&state);
            for key in &state.keys {
                if let Some(Ok(earlier)) = self.earlier_keys(&state, key) {
                    learned.extend(earlier);
                }
            }
            let space = self.sync.gatekeeper_mut().space_mut();
            let mut learned_any = false;
            for key in learned {
                learned_any |= space.add_key(key);
            }
            if !learned_any {
                break;
            }
        }
        self.sync
            .gatekeeper_mut()
            .space_mut()
            .apply_key_order(&key_ids);
    }

    /// Returns the key changes whose earlier keys fail to decrypt or omit the first key (03 §9.3).
    /// Only changes to a key that this device has can be checked. The remedy is another key change.
    pub fn malformed_key_changes(&self) -> Vec<ContentId> {
        let state = self.gatekeeper().history().current();
        let malformed = state.keys.iter().filter(|key| {
            self.earlier_keys(&state, key)
                .is_some_and(|keys| keys.is_err())
        });
        malformed.map(|key| key.event).collect()
    }

    /// Decrypts the earlier keys in the change that introduced `key`. Returns `None` for the first
    /// key, or if this device lacks the key or the change.
    pub(super) fn earlier_keys(
        &self,
        state: &State,
        key: &minca_access::history::SpaceKey,
    ) -> Option<Result<Vec<SpaceKey>, EarlierKeysError>> {
        let space = self.space();
        let key_id = key.key_id.as_str()?;
        let space_key = space.key_by_id(key_id)?;
        let change = self.store.get(&key.event)?;
        let earlier = change.body()?.as_object()?.get("earlier");
        let Some(earlier) = earlier.and_then(|earlier| earlier.as_str()) else {
            return Some(Err(EarlierKeysError::DecryptionFailed));
        };
        let change = KeyChange {
            space: space.id(),
            key_id,
            earlier,
        };
        let first_key_id = space.constitution().encryption_key_id()?;
        Some(change.open(space_key, first_key_id, |key_id, read_key| {
            history_lists_key(state, key_id, read_key)
        }))
    }

    fn keys_in_boxes(&self, state: &State) -> Vec<SpaceKey> {
        let (space, account) = (self.space(), self.device.account().did());
        let member_key = self.member_key();
        let mut keys = Vec::new();
        for version in self.store.versions_in(BOXES) {
            let key_box = version
                .body()
                .and_then(|body| KeyBox::from_json(space.id(), body));
            // Skip boxes for keys that are unknown to the space or already available.
            let is_listed = |key_id: &str| state.keys.iter().any(|key| key.key_id == key_id);
            let needed = key_box.filter(|key_box| {
                is_listed(key_box.key_id) && space.key_by_id(key_box.key_id).is_none()
            });
            let opened = needed.and_then(|needed| {
                let is_listed_key =
                    |key_id: &str, read_key: &Did| history_lists_key(state, key_id, read_key);
                needed.open(&account, &member_key, is_listed_key).ok()
            });
            keys.extend(opened);
        }
        keys
    }

    /// Derives the account's member key for this space (03 §9.1).
    fn member_key(&self) -> AgreementKey {
        let account_key = derive::account_key(self.device.account().seed());
        derive::member_key(&account_key, &self.space().id().to_string())
    }

    /// Publishes the account's member key. Returns `None` if it is already published, the space is
    /// public, or the account is not a member.
    ///
    /// # Errors
    /// [`WriteError`].
    pub fn publish_member_key(&mut self, now: UnixTime) -> Result<Option<Version>, WriteError> {
        let account = self.device.account().did();
        if !self.space().is_private() || !self.gatekeeper().history().is_member(&account) {
            return Ok(None);
        }
        let public_key = self.member_key().public();
        if current_member_key(&account, &self.standing_versions(MEMBER_KEYS)) == Some(public_key) {
            return Ok(None);
        }
        self.write(access::member_key(&account, &public_key), now)
            .map(Some)
    }

    /// Rotates the space's key (03 §9.3) and writes a key box for every reader with a member key.
    /// Returns the new versions in order.
    ///
    /// This account's own box is written before the change, so that a crash cannot lose the new
    /// key.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing is written if the change itself is refused.
    pub fn change_key(&mut self, now: UnixTime) -> Result<Vec<Version>, WriteError> {
        if self.space().is_private() && self.space().current_key().is_none() {
            return Err(SpaceError::CurrentKeyMissing.into());
        }
        let new = SpaceKey::new(random_bytes(&mut *self.randomness)?);
        let change =
            access::change_key(self.sync.gatekeeper().space(), &new, &mut *self.randomness)?;
        self.prepare(change.clone(), now)?;
        let mut written: Vec<Version> = self.publish_member_key(now)?.into_iter().collect();
        let account = self.device.account().did();
        let public_key = self.member_key().public();
        written.push(self.write_box(&new, &account, &public_key, now)?);
        written.push(self.write(change, now)?);
        written.extend(self.share_key(now)?);
        Ok(written)
    }

    /// Writes a key box with the current key for every reader that has a member key but no box yet
    /// (03 §9.4), and likewise with any key that lost to it. Does nothing unless this account has the
    /// current key and may change it. Returns the new boxes.
    ///
    /// # Errors
    /// [`WriteError`].
    pub fn share_key(&mut self, now: UnixTime) -> Result<Vec<Version>, WriteError> {
        let account = self.device.account().did();
        let keys = self.keys_to_share();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let existing = self.standing_versions(BOXES);
        let sealers: BTreeSet<Did> = existing
            .iter()
            .map(|verified| verified.root)
            .chain([account])
            .collect();
        let authorized = self.accounts_allowed_to_change_key(&sealers);
        if !authorized.contains(&account) {
            return Ok(Vec::new());
        }
        let member_keys = self.standing_versions(MEMBER_KEYS);
        let readers = self.readers();
        let with_keys: Vec<_> = readers
            .into_iter()
            .filter_map(|reader| Some((reader, current_member_key(&reader, &member_keys)?)))
            .collect();
        let space = self.space().id();
        let boxes = existing.iter().filter_map(|verified| {
            Some((
                verified.root,
                KeyBox::from_json(space, verified.version.body()?)?,
            ))
        });
        let mut written = Vec::new();
        for key in keys {
            let lacking =
                readers_without_box(with_keys.clone(), &key.key_id(), boxes.clone(), |by| {
                    authorized.contains(by)
                });
            for (reader, member_key) in lacking {
                written.push(self.write_box(&key, &reader, &member_key, now)?);
            }
        }
        Ok(written)
    }

    /// Returns the current key, if this device has it, and the keys that it does not unlock. Those
    /// come from concurrent key changes.
    fn keys_to_share(&self) -> Vec<SpaceKey> {
        let Some(current) = self.space().current_key() else {
            return Vec::new();
        };
        let state = self.gatekeeper().history().current();
        let earlier = state
            .keys
            .last()
            .and_then(|key| self.earlier_keys(&state, key));
        let Some(Ok(unlocked)) = earlier else {
            return vec![current.clone()];
        };
        let listed = state.keys.iter();
        let listed = listed.filter_map(|key| self.space().key_by_id(key.key_id.as_str()?));
        listed
            .filter(|key| !unlocked.contains(key))
            .cloned()
            .collect()
    }

    /// Returns the space's readers, which are its members (03 §4.1).
    pub fn readers(&self) -> BTreeSet<Did> {
        let state = self.gatekeeper().history().current();
        let members = state.founders.iter().chain(state.assigned.keys());
        members
            .filter_map(|did| Did::parse(did.as_str()?).ok())
            .collect()
    }

    /// Returns the DIDs of the keys that signed a stored version for `account`.
    pub fn signing_keys(&self, account: &Did) -> BTreeSet<String> {
        self.store
            .versions()
            .filter(|version| author_account(version) == Some(*account))
            .filter_map(|version| version.author().as_str().map(str::to_owned))
            .collect()
    }

    /// Returns the readers that have no box for the current key.
    pub fn readers_without_box(&self) -> BTreeSet<Did> {
        let mut readers = self.readers();
        let Some(key) = self.space().current_key() else {
            return readers;
        };
        let (space, key_id) = (self.space().id(), key.key_id());
        for verified in self.standing_versions(BOXES) {
            let key_box = verified.version.body();
            let key_box = key_box.and_then(|body| KeyBox::from_json(space, body));
            if let Some(key_box) = key_box.filter(|key_box| key_box.key_id == key_id) {
                readers.retain(|reader| reader.to_string() != key_box.to);
            }
        }
        readers
    }

    fn write_box(
        &mut self,
        key: &SpaceKey,
        to: &Did,
        member_key: &AgreementPublicKey,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let ephemeral = AgreementKey::from_uniform(&random_bytes(&mut *self.randomness)?);
        let sealed = seal_box(self.space().id(), key, to, member_key, &ephemeral);
        let sealed = sealed.map_err(SpaceError::from)?;
        let by = self.device.account().did();
        self.write(access::key_box(to, &key.key_id(), &by, sealed), now)
    }

    /// Returns the versions of a `sys.*` collection that stand.
    pub(super) fn standing_versions(&self, collection: &str) -> Vec<VerifiedVersion> {
        let versions = self.store.versions_in(collection);
        let standing = versions.filter(|version| self.stands(version));
        let mut dids = DidCache::default();
        standing
            .filter_map(|version| VerifiedVersion::from_stored((**version).clone(), &mut dids))
            .collect()
    }

    /// Returns the subset of `accounts` that may change the key. Each is tested by adding a dummy
    /// key change to a copy of the history.
    pub(super) fn accounts_allowed_to_change_key(&self, accounts: &BTreeSet<Did>) -> BTreeSet<Did> {
        let mut scratch = replay_history(self.space(), &self.store);
        let seen = scratch.heads();
        let probes: Vec<(Did, ContentId)> = accounts
            .iter()
            .map(|account| {
                (
                    *account,
                    ContentId::of(format!("probe {account}").as_bytes()),
                )
            })
            .collect();
        for (account, id) in &probes {
            scratch.add(Event {
                id: *id,
                key: minca_access::record_keys::SPACE_KEY.into(),
                root: *account,
                author: *account,
                seen: seen.clone(),
                log_position: 0,
                cutoff: minca_access::Cutoff::default(),
                kind: Kind::Key {
                    key_id: Text::from(id.to_string()),
                    read_key: Text::from(account.to_string()),
                },
            });
        }
        let allowed = probes
            .into_iter()
            .filter(|(_, id)| scratch.status(id) == Some(Status::Applied));
        allowed.map(|(account, _)| account).collect()
    }
}

fn history_lists_key(state: &State, key_id: &str, read_key: &Did) -> bool {
    let read_key = read_key.to_string();
    state
        .keys
        .iter()
        .any(|key| key.key_id == key_id && key.read_key == read_key.as_str())
}
