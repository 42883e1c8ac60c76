//! Key management for a private space (03 §9): learning keys from key boxes and key changes,
//! rotating the key, and sharing it with readers.

use std::collections::{BTreeSet, HashMap};

use clock::UnixTime;
use minca_access::history::{SpaceKey as ListedKey, State, Status};
use minca_access::{
    BOXES, EarlierKeysError, Event, KeyBox, KeyChange, Kind, MEMBER_KEYS, current_member_key,
    readers_without_box, record_keys, seal_box,
};
use minca_record::agreement::{AgreementKey, AgreementPublicKey};
use minca_record::content_id::ContentId;
use minca_record::derive::{self, SpaceKey};
use minca_record::did::{Did, DidCache};
use minca_record::json::Text;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::{VerifiedVersion, Version};

use super::{Replica, WriteError, access};
use crate::model::identity::randomness::random_bytes;
use crate::model::space::SpaceError;
use crate::replica::protocol::gatekeeper::{author_account, parse_did, replay_history};

/// The read keys that the history lists for each key id that this device lacks.
type MissingKeys<'a> = HashMap<&'a str, Vec<&'a Text>>;

/// Identifies all that decides whether a key must be changed or shared. Each field only grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyInputs {
    history_len: usize,
    key_count: usize,
    /// The store's revision at the last change to the access changes, key boxes or member keys.
    revision: u64,
}

impl Replica {
    /// Borrows the replica as [`Keys`].
    pub fn keys(&self) -> Keys<'_> {
        Keys { replica: self }
    }

    /// Borrows the replica as [`KeyWriter`].
    pub fn key_writer(&mut self) -> KeyWriter<'_> {
        KeyWriter { replica: self }
    }
}

/// The space keys, key boxes and readers that a replica knows.
#[derive(Clone, Copy, Debug)]
pub struct Keys<'a> {
    replica: &'a Replica,
}

impl<'a> Keys<'a> {
    pub(super) fn inputs(self) -> KeyInputs {
        let collections = ACCESS_COLLECTIONS.into_iter().chain([BOXES, MEMBER_KEYS]);
        let revisions = collections.map(|name| self.replica.store.revision_of(name));
        KeyInputs {
            history_len: self.replica.gatekeeper().history().len(),
            key_count: self.replica.space().space_keys().count(),
            revision: revisions.max().unwrap_or(0),
        }
    }

    /// Returns the keys that records may be encrypted with, the current one last.
    fn listed_keys(self) -> Vec<ListedKey> {
        let state = self.replica.gatekeeper().history().current();
        let struck = self.struck_keys(&state);
        let mut keys = state.keys;
        // The first key stays first unless it is also the current one.
        let index = usize::from(keys.len() > 1);
        keys.splice(index..index, struck);
        keys
    }

    /// Returns the keys whose changes were allowed but are now struck. Members may have written
    /// with them in the meantime.
    pub(super) fn struck_keys(self, state: &State) -> Vec<ListedKey> {
        let changes = self.replica.store.resident_in("sys.key").filter(|change| {
            let status = self.replica.gatekeeper().history().status(&change.id());
            matches!(status, Some(Status::Struck { .. }))
        });
        let keys = changes.filter_map(|change| {
            let field = |name| change.body()?.as_object()?.get(name)?.as_text().cloned();
            Some(ListedKey {
                key_id: field("keyId")?,
                read_key: field("readKey")?,
                event: change.id(),
            })
        });
        keys.filter(|key| state.keys.iter().all(|valid| valid.key_id != key.key_id))
            .collect()
    }

    /// Returns the key changes whose earlier keys fail to decrypt or omit the first key (03 §9.3).
    /// Only changes to a key that this device has can be checked. The remedy is another key change.
    pub fn malformed_key_changes(self) -> Vec<ContentId> {
        let state = self.replica.gatekeeper().history().current();
        let malformed = state.keys.iter().filter(|key| self.is_malformed(key));
        malformed.map(|key| key.event).collect()
    }

    pub(super) fn is_malformed(self, key: &ListedKey) -> bool {
        matches!(self.earlier_keys(key, |_| false), Some(Err(_)))
    }

    /// Decrypts the change that introduced `key`, and returns the earlier keys that pass `filter`.
    /// Returns `None` for the first key, or if this device lacks the key or the change.
    fn earlier_keys(
        self,
        key: &ListedKey,
        filter: impl Fn(&SpaceKey) -> bool,
    ) -> Option<Result<Vec<SpaceKey>, EarlierKeysError>> {
        let space = self.replica.space();
        let key_id = key.key_id.as_str()?;
        let space_key = space.key_by_id(key_id)?;
        let change = self.replica.store.get(&key.event)?;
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
        Some(change.open(space_key, first_key_id, filter))
    }

    /// Opens this account's boxes for the `missing` keys.
    fn keys_in_boxes(self, missing: &MissingKeys<'_>) -> Vec<SpaceKey> {
        if missing.is_empty() {
            return Vec::new();
        }
        let account = self.replica.device.account().did();
        let member_key = self.member_key();
        let to = account.to_string();
        let is_listed = |id: &str, read_key: &Did| is_missing(missing, id, || *read_key);
        self.boxes()
            .filter(|(_, key_box)| key_box.to == to && missing.contains_key(key_box.key_id))
            .filter_map(|(_, key_box)| key_box.open(&account, &member_key, is_listed).ok())
            .collect()
    }

    /// Returns all stored key boxes. Judging them is expensive, so callers filter them first.
    pub(super) fn boxes(self) -> impl Iterator<Item = (&'a Version, KeyBox<'a>)> {
        let space = self.replica.space().id();
        let versions = self
            .replica
            .store
            .resident_in(BOXES)
            .map(|version| &**version);
        versions
            .filter_map(move |version| Some((version, KeyBox::from_json(space, version.body()?)?)))
    }

    /// Returns the boxes for a key that stand, each with its author's account.
    fn standing_boxes(self, key_id: &str) -> Vec<(Did, KeyBox<'a>)> {
        self.boxes()
            .filter(|(version, key_box)| key_box.key_id == key_id && self.replica.stands(version))
            .filter_map(|(version, key_box)| Some((author_account(version)?, key_box)))
            .collect()
    }

    /// Returns the member key that `account` has published.
    pub(super) fn published_member_key(self, account: &Did) -> Option<AgreementPublicKey> {
        let mut dids = DidCache::default();
        let versions = self
            .replica
            .store
            .versions_at(&record_keys::member_key(account));
        let standing: Vec<VerifiedVersion> = versions
            .filter(|version| self.replica.stands(version))
            .filter_map(|version| VerifiedVersion::from_stored((*version).clone(), &mut dids))
            .collect();
        current_member_key(account, &standing)
    }

    /// Derives the account's member key for this space (03 §9.1).
    fn member_key(self) -> AgreementKey {
        let account_key = derive::account_key(self.replica.device.account().seed());
        derive::member_key(&account_key, &self.replica.space().id().to_string())
    }

    /// Returns the current key, if this device has it, and the keys that it does not unlock. Those
    /// come from concurrent key changes, or the current key's author lacked them.
    fn keys_to_share(self) -> Vec<SpaceKey> {
        let Some(current) = self.replica.space().current_key() else {
            return Vec::new();
        };
        let listed = self.listed_keys();
        let earlier = listed
            .last()
            .and_then(|key| self.earlier_keys(key, |_| true));
        let Some(Ok(unlocked)) = earlier else {
            return vec![current.clone()];
        };
        let listed = listed.iter();
        let listed = listed.filter_map(|key| self.replica.space().key_by_id(key.key_id.as_str()?));
        listed
            .filter(|key| !unlocked.contains(key))
            .cloned()
            .collect()
    }

    /// Returns the space's readers, which are its members (03 §4.1).
    pub fn readers(self) -> BTreeSet<Did> {
        let state = self.replica.gatekeeper().history().current();
        let members = state.founders.iter().chain(state.assigned.keys());
        members.filter_map(parse_did).collect()
    }

    /// Returns the DIDs of the keys that signed a stored version for `account`.
    pub fn signing_keys(self, account: &Did) -> BTreeSet<String> {
        let account = account.to_string();
        let signers = self.replica.store.lines().signers().into_iter();
        signers
            .filter(|signer| signer.account == account)
            .map(|signer| signer.key)
            .collect()
    }

    /// Returns the readers that have no box for the current key.
    pub fn readers_without_box(self) -> BTreeSet<Did> {
        let mut readers = self.readers();
        let Some(key) = self.replica.space().current_key() else {
            return readers;
        };
        let boxes = self.standing_boxes(&key.key_id());
        let recipients: BTreeSet<&str> = boxes.iter().map(|(_, key_box)| key_box.to).collect();
        readers.retain(|reader| !recipients.contains(&*reader.to_string()));
        readers
    }

    pub(super) fn may_change_key(self, account: Did) -> bool {
        let allowed = self.accounts_allowed_to_change_key(&[account].into());
        allowed.contains(&account)
    }

    /// Returns the subset of `accounts` that may change the key. Each is tested by adding a dummy
    /// key change to a copy of the history.
    pub(super) fn accounts_allowed_to_change_key(self, accounts: &BTreeSet<Did>) -> BTreeSet<Did> {
        let mut scratch = replay_history(self.replica.space(), &self.replica.store);
        let seen = scratch.heads();
        let probe_id = |account: &Did| ContentId::of(format!("probe {account}").as_bytes());
        for account in accounts {
            let id = probe_id(account);
            scratch.add(Event {
                id,
                key: record_keys::SPACE_KEY.into(),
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
        let is_allowed =
            |account: &Did| scratch.status(&probe_id(account)) == Some(Status::Applied);
        accounts.iter().copied().filter(is_allowed).collect()
    }
}

/// Learns, changes and shares a replica's space keys.
#[derive(Debug)]
pub struct KeyWriter<'a> {
    replica: &'a mut Replica,
}

impl KeyWriter<'_> {
    /// Adds keys that came from outside the space, such as from an invite.
    pub(crate) fn add_keys(&mut self, keys: impl IntoIterator<Item = SpaceKey>) {
        for key in keys {
            self.replica.sync.space_mut().add_key(key);
        }
        self.learn_keys();
    }

    /// Learns keys from this account's key boxes and from key changes, then orders them by the
    /// history. Call this after storing a key, a key box or an access change.
    pub(super) fn learn_keys(&mut self) {
        if !self.replica.space().is_private() {
            return;
        }

        let listed = self.replica.keys().listed_keys();
        let mut missing: MissingKeys<'_> = HashMap::new();
        for key in &listed {
            let id = key.key_id.as_str();
            if let Some(id) = id.filter(|id| self.replica.space().key_by_id(id).is_none()) {
                missing.entry(id).or_default().push(&key.read_key);
            }
        }

        let mut unopened: Vec<&ListedKey> = listed.iter().collect();
        let mut learned = self.replica.keys().keys_in_boxes(&missing);
        loop {
            for key in learned {
                missing.remove(&*key.key_id());
                self.replica.sync.space_mut().add_key(key);
            }

            // The newest change usually unlocks all other keys.
            let is_held = |key: &&ListedKey| {
                let id = key.key_id.as_str();
                id.is_some_and(|id| !missing.contains_key(id))
            };
            let next = unopened.iter().rposition(is_held);
            let Some(next) = next.filter(|_| !missing.is_empty()) else {
                break;
            };

            let earlier = self
                .replica
                .keys()
                .earlier_keys(unopened.remove(next), |key| {
                    is_missing(&missing, &key.key_id(), || key.read_key().did())
                });
            learned = earlier.and_then(Result::ok).unwrap_or_default();
        }

        let ids = listed.iter().filter_map(|key| key.key_id.as_str());
        let ids: Vec<String> = ids.map(str::to_owned).collect();
        self.replica.sync.space_mut().apply_key_order(&ids);
    }

    /// Publishes the account's member key. Returns `None` if it is already published, the space is
    /// public, or the account is not a member.
    ///
    /// # Errors
    /// [`WriteError`] if a version is not permitted or cannot be stored.
    pub fn publish_member_key(&mut self, now: UnixTime) -> Result<Option<Version>, WriteError> {
        let account = self.replica.device.account().did();
        if !self.replica.space().is_private()
            || !self.replica.gatekeeper().history().is_member(&account)
        {
            return Ok(None);
        }
        let public_key = self.replica.keys().member_key().public();
        if self.replica.keys().published_member_key(&account) == Some(public_key) {
            return Ok(None);
        }
        self.replica
            .write(access::member_key(&account, &public_key), now)
            .map(Some)
    }

    /// Rotates the space's key (03 §9.3) and writes a key box for every reader with a member key.
    /// Returns the new versions in order.
    ///
    /// This account's own box is written before the change, so that a crash cannot lose the new
    /// key. The current key is not required, so that a key that was never shared can be replaced.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing is written if the change itself is refused.
    pub fn change_key(&mut self, now: UnixTime) -> Result<Vec<Version>, WriteError> {
        let new = SpaceKey::new(random_bytes(&mut *self.replica.randomness)?);
        self.change_key_to(&new, now)
    }

    /// Like [`change_key`](crate::replica::KeyWriter::change_key), with a given key.
    pub(super) fn change_key_to(
        &mut self,
        new: &SpaceKey,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let change = access::change_key(
            self.replica.sync.gatekeeper().space(),
            new,
            &mut *self.replica.randomness,
        )?;
        self.replica.drafter().prepare(change.clone(), now)?;
        let mut written: Vec<Version> = self.publish_member_key(now)?.into_iter().collect();
        let account = self.replica.device.account().did();
        let public_key = self.replica.keys().member_key().public();
        written.push(self.write_box(new, &account, &public_key, now)?);
        written.push(self.replica.write(change, now)?);
        written.extend(self.share_key(now)?);
        Ok(written)
    }

    /// Writes a key box with the current key for every reader that has a member key but no box yet
    /// (03 §9.4), and likewise with any key that lost to it. Does nothing unless this account has
    /// the current key and may change it. Returns the new boxes.
    ///
    /// # Errors
    /// [`WriteError`] if a version is not permitted or cannot be stored.
    pub fn share_key(&mut self, now: UnixTime) -> Result<Vec<Version>, WriteError> {
        let account = self.replica.device.account().did();
        let keys = self.replica.keys().keys_to_share();
        if keys.is_empty() {
            return Ok(Vec::new());
        }

        let managers = self.replica.key_exposure().key_managers();
        if !managers.contains(&account) {
            return Ok(Vec::new());
        }

        let readers = self.replica.keys().readers();
        let with_keys: Vec<_> = readers
            .into_iter()
            .filter_map(|reader| Some((reader, self.replica.keys().published_member_key(&reader)?)))
            .collect();

        let mut written = Vec::new();
        for key in keys {
            let key_id = key.key_id();
            let boxes = self.replica.keys().standing_boxes(&key_id);
            let lacking = readers_without_box(with_keys.clone(), &key_id, boxes, |by| {
                managers.contains(by)
            });
            for (reader, member_key) in lacking {
                written.push(self.write_box(&key, &reader, &member_key, now)?);
            }
        }
        Ok(written)
    }

    fn write_box(
        &mut self,
        key: &SpaceKey,
        to: &Did,
        member_key: &AgreementPublicKey,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let ephemeral = AgreementKey::from_uniform(&random_bytes(&mut *self.replica.randomness)?);
        let sealed = seal_box(self.replica.space().id(), key, to, member_key, &ephemeral);
        let sealed = sealed.map_err(SpaceError::from)?;
        let by = self.replica.device.account().did();
        self.replica
            .write(access::key_box(to, &key.key_id(), &by, sealed), now)
    }
}

/// Returns whether a key is missing. Its read key is expensive, so it is derived only if needed.
fn is_missing(missing: &MissingKeys<'_>, key_id: &str, read_key: impl FnOnce() -> Did) -> bool {
    let listed = missing.get(key_id);
    listed.is_some_and(|listed| listed.contains(&&read_key().to_string().into()))
}
