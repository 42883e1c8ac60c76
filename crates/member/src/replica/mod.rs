//! [`Replica`], one device's copy of a space: its stored versions, local writes and sync state.

mod files;
mod keys;
mod prepare;
mod records;
mod rules;

pub use files::WriteFileError;
pub use records::Record;

use clock::UnixTime;
use minca_access::history;
use minca_access::{ChangeKeyError, EventError};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hex;
use minca_record::json::{Object, Text, Value};
use minca_record::requirement::is_access_collection;
use minca_record::rules::{RuleError, has_rules};
use minca_record::version::{ShapeError, Version};
use minca_sync::message::Holds;
use thiserror::Error;

use crate::gatekeeper::Gatekeeper;
use crate::identity::Device;
use crate::local_store::{JournalError, LocalStore};
use crate::randomness::{Randomness, RandomnessError, random_bytes};
use crate::space::{OpenedBody, Space, SpaceError};
use crate::sync::{Effect, Event, SyncMachine};
use crate::write::{Draft, Position, new_record_key};

/// Collections whose versions a writer retains by convention, although hosts do not require it (02
/// §4.5).
const RETAINED_BY_CONVENTION: [&str; 3] = ["sys.profile", "sys.memberkey", "sys.box"];

/// An error writing a version.
#[derive(Debug, Error)]
pub enum WriteError {
    /// There is no record at this key.
    #[error("there is no record with this key")]
    NoRecord,
    /// The version would have an invalid collection, key, links or size.
    #[error(transparent)]
    Shape(#[from] ShapeError),
    /// The account may not create a record at this key (02 §4.1).
    #[error(transparent)]
    Key(minca_record::version::VersionError),
    /// A copy of this device wrote with the same key, so another write could reuse a line position.
    /// Recover with [`Replica::rotate_device_key`].
    #[error("a copy of this device wrote with the same key, so a new key is required")]
    DeviceKeyReused,
    /// The account may not make this access change (03 §4.5).
    #[error("access change refused: {0}")]
    ChangeRefused(history::Refusal),
    /// None of the account's roles grants the required command with these arguments (03 §4.5).
    #[error(
        "access change refused: no role of this account grants {command} with {}",
        String::from_utf8_lossy(&arguments.canonical())
    )]
    ChangeNotGranted {
        /// The command.
        command: &'static str,
        /// The arguments that the grant's policy is evaluated on.
        arguments: Object,
    },
    /// The version would not be a valid access change (03 §3.3).
    #[error("invalid access change: {0}")]
    InvalidChange(#[from] EventError),
    /// The account is not a member of the space.
    #[error("this account is not a member of the space")]
    NotMember,
    /// None of the account's roles permits this write.
    #[error("no role of this account allows this write in {collection}")]
    NotGranted {
        /// The collection.
        collection: String,
    },
    /// The version would be withdrawn immediately.
    #[error("this device's key can no longer write: it was revoked or its line has forked")]
    Withdrawn,
    /// The version breaks a rule of the definition in force (02 §7).
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The body lacks a field that `onePer` needs to derive the record key.
    #[error("the content lacks a field that the collection's `onePer` rule requires")]
    NoOnePerKey,
    /// The record key can't be derived without the space's first key.
    #[error(
        "this device does not have the space's first key, which is required to derive `onePer` keys"
    )]
    FirstKeyMissing,
    /// The version's `seen` lists access changes that are not stored locally.
    #[error("the version refers to access changes that this device does not have")]
    SeenMissing,
    /// The key change could not be built.
    #[error(transparent)]
    ChangeKey(#[from] ChangeKeyError),
    /// The body couldn't be sealed.
    #[error(transparent)]
    Space(#[from] SpaceError),
    /// The random number generator failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
    /// The version could not be written to disk.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// The input to [`Replica::write`].
#[derive(Clone, Debug, Default)]
pub struct Write {
    /// The collection.
    pub collection: String,
    /// The record key, or `None` to generate one owned by the account.
    pub key: Option<String>,
    /// The plaintext body, or `None` to delete the record.
    pub body: Option<Value>,
    /// The record's links, as JSON.
    pub links: Vec<Value>,
    /// The entries of the `files` field, which is omitted if empty.
    pub files: Vec<Value>,
    /// Keeps the version whole after it is superseded, even if no rule requires that.
    pub retain: bool,
    /// The access history heads to list as `seen`. Defaults to [`Replica::heads`].
    pub seen: Option<Vec<ContentId>>,
}

/// One device's copy of a space.
pub struct Replica {
    device: Device,
    store: LocalStore,
    sync: SyncMachine,
    randomness: Box<dyn Randomness + Send>,
    device_key_reused: bool,
}

impl Replica {
    /// Creates a replica that syncs every collection.
    pub fn new(
        space: Space,
        device: Device,
        store: LocalStore,
        randomness: Box<dyn Randomness + Send>,
    ) -> Replica {
        Replica::with_holds(space, device, store, randomness, Holds::All)
    }

    /// Creates a replica that syncs only the collections in `holds`.
    pub fn with_holds(
        space: Space,
        device: Device,
        store: LocalStore,
        randomness: Box<dyn Randomness + Send>,
        holds: Holds,
    ) -> Replica {
        let gatekeeper = Gatekeeper::new(space, &store);
        let sync = SyncMachine::new(device.did(), gatekeeper, holds);
        let device_key_reused = store.has_foreign_version_by(&device.did());
        let mut replica = Replica {
            device,
            store,
            sync,
            randomness,
            device_key_reused,
        };
        replica.learn_keys();
        replica
    }

    /// Returns the space.
    pub fn space(&self) -> &Space {
        self.sync.gatekeeper().space()
    }

    /// Returns the gatekeeper, which has the access history.
    pub fn gatekeeper(&self) -> &Gatekeeper {
        self.sync.gatekeeper()
    }

    /// Returns the device.
    pub fn device(&self) -> &Device {
        &self.device
    }

    /// Returns the device mutably.
    pub fn device_mut(&mut self) -> &mut Device {
        &mut self.device
    }

    /// Returns the local store.
    pub fn store(&self) -> &LocalStore {
        &self.store
    }

    /// Returns the sync state machine.
    pub fn sync(&self) -> &SyncMachine {
        &self.sync
    }

    /// Returns the sync state machine mutably.
    pub fn sync_mut(&mut self) -> &mut SyncMachine {
        &mut self.sync
    }

    /// Returns the replica's source of random bytes.
    pub fn randomness(&mut self) -> &mut dyn Randomness {
        &mut *self.randomness
    }

    /// Returns the device's note, renewing it if necessary.
    ///
    /// # Errors
    /// [`RandomnessError`].
    pub fn note(&mut self, now: UnixTime) -> Result<Option<Value>, RandomnessError> {
        self.device.note(now, &mut *self.randomness)
    }

    /// Consumes the replica and returns its store.
    pub fn into_store(self) -> LocalStore {
        self.store
    }

    /// Creates a record with a generated key.
    ///
    /// # Errors
    /// [`WriteError`].
    pub fn create(
        &mut self,
        collection: &str,
        body: Value,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let collection = collection.to_owned();
        self.write(
            Write {
                collection,
                body: Some(body),
                ..Write::default()
            },
            now,
        )
    }

    /// Replaces the body of a record, which may be deleted.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`] if `key` is unknown, or the errors of [`write`](Replica::write).
    pub fn edit(&mut self, key: &str, body: Value, now: UnixTime) -> Result<Version, WriteError> {
        self.replace(key, Some(body), now)
    }

    /// Deletes a record.
    ///
    /// # Errors
    /// The errors of [`edit`](Replica::edit).
    pub fn delete(&mut self, key: &str, now: UnixTime) -> Result<Version, WriteError> {
        self.replace(key, None, now)
    }

    /// Sets the record at `key` to `body`, or deletes it for `None`. Writes nothing if the record
    /// already matches.
    ///
    /// # Errors
    /// The errors of [`write`](Replica::write).
    pub fn write_if_changed(
        &mut self,
        collection: &str,
        key: &str,
        body: Option<Value>,
        now: UnixTime,
    ) -> Result<Option<Version>, WriteError> {
        let current = self.record(key).map(|record| record.body);
        let is_unchanged = match (&current, &body) {
            (None, None) => true,
            (Some(OpenedBody::Body(current)), Some(body)) => current == body,
            _ => false,
        };
        if is_unchanged {
            return Ok(None);
        }
        let write = Write {
            collection: collection.to_owned(),
            key: Some(key.to_owned()),
            body,
            ..Write::default()
        };
        self.write(write, now).map(Some)
    }

    fn replace(
        &mut self,
        key: &str,
        body: Option<Value>,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let current = self.store.current(key).ok_or(WriteError::NoRecord)?;
        let collection = current.collection().to_owned();
        self.write(
            Write {
                collection,
                key: Some(key.to_owned()),
                body,
                ..Write::default()
            },
            now,
        )
    }

    /// Writes a version. On return, the version and its line position are on disk. Peers receive it
    /// through [`push`](Replica::push) or the next sync.
    ///
    /// # Errors
    /// [`WriteError`], including when the account lacks permission. Nothing is written.
    pub fn write(&mut self, write: Write, now: UnixTime) -> Result<Version, WriteError> {
        let version = self.prepare(write, now)?;
        self.insert_own(version.clone())?;
        Ok(version)
    }

    /// Builds the unsigned draft that [`write`](Replica::write) would sign, so that tests can
    /// modify it. Does not check permissions or use up a line position.
    ///
    /// # Errors
    /// [`WriteError`].
    pub fn draft(&mut self, write: Write, now: UnixTime) -> Result<Draft, WriteError> {
        if self.device_key_reused {
            return Err(WriteError::DeviceKeyReused);
        }
        let root = self.device.account().did();
        let heads = self.heads(&write.collection);
        let gatekeeper = self.sync.gatekeeper();
        let seen = write.seen.as_ref().unwrap_or(&heads);
        let status = gatekeeper.definition(&write.collection, seen, &self.store);
        let (mut derived_key, mut tags) = (None, Vec::new());
        if let Some(definition) = status.definition() {
            derived_key = rules::one_per_key(gatekeeper.space(), definition, &write, &root)?;
            tags = rules::required_tags(gatekeeper.space(), definition, &write)?;
        }
        let key = match write.key.or(derived_key) {
            Some(key) => key,
            // `sys.*` collections do not use owned keys (02 §4.1).
            None if !has_rules(&write.collection) => {
                hex::encode(&random_bytes::<16>(&mut *self.randomness)?)
            }
            None => new_record_key(&root, &mut *self.randomness)?,
        };
        let current = self.store.current(&key);
        let position = current.map_or(Position::FIRST, |current| Position::after(current));
        let log = self
            .store
            .next_log_position(&self.device.did(), &write.collection);
        let retain = write.retain
            || self.should_retain(&write.collection, position.seq, write.body.is_none());
        let seen = match write.seen {
            Some(seen) => Some(seen),
            // Without heads, the draft's default applies, which lists the constitution.
            None => Some(heads).filter(|heads| !heads.is_empty()),
        };
        let space = self.sync.gatekeeper().space();
        let mut draft = Draft::new(space.id(), &write.collection, &key, position, log, now);
        match write.body {
            None => draft = draft.delete(),
            Some(body) => {
                let links = if space.seals(&write.collection) {
                    write.links
                } else {
                    if !write.links.is_empty() {
                        draft = draft.set("links", write.links);
                    }
                    Vec::new()
                };
                let randomness = &mut *self.randomness;
                let body = space.seal(&write.collection, &key, body, links, randomness)?;
                draft = draft.body(body);
                if !write.files.is_empty() {
                    draft = draft.set("files", write.files);
                }
            }
        }
        if !tags.is_empty() {
            draft = draft.set("tags", tags);
        }
        if retain {
            draft = draft.set("retain", true);
        }
        if let Some(seen) = seen {
            let seen: Vec<Value> = seen.iter().map(|id| id.to_string().into()).collect();
            // An empty list is left out (02 §3.1).
            draft = match seen.is_empty() {
                true => draft.without("seen"),
                false => draft.set("seen", seen),
            };
        }
        if let Some(note) = self.device.note(now, &mut *self.randomness)? {
            draft = draft.set("proof", note);
        }
        Ok(draft)
    }

    /// Stores a version as this device's own, without validating it.
    ///
    /// # Errors
    /// [`JournalError`].
    pub fn insert_own(&mut self, version: Version) -> Result<(), JournalError> {
        // Tests may insert unsigned versions, which must not enter the history.
        let is_access_change = is_access_collection(&version.collection().into());
        let change = is_access_change.then(|| self.gatekeeper().check(version.object().clone()));
        self.store.stage_own(version);
        self.store.commit()?;
        self.sync.remove_freed_files(&mut self.store);
        if let Some(Ok(change)) = change {
            self.gatekeeper().add_to_history(&change);
            self.learn_keys();
        }
        Ok(())
    }

    /// Returns the effects that push a locally written version to the connected peers.
    pub fn push(&mut self, version: &Version) -> Vec<Effect> {
        self.sync.push(version)
    }

    /// Handles a new peer connection.
    pub fn on_connected(&mut self, peer: Did) -> Vec<Effect> {
        self.sync.on_connected(peer, &self.store)
    }

    /// Handles a peer's disconnection.
    pub fn on_disconnected(&mut self, peer: Did) {
        self.sync.on_disconnected(peer);
    }

    /// Sends a hello to a peer.
    pub fn send_hello(&mut self, peer: Did) -> Vec<Effect> {
        self.sync.send_hello(peer, &self.store)
    }

    /// Handles a sync message from a peer.
    ///
    /// # Errors
    /// [`JournalError`]; see [`SyncMachine::on_message`].
    pub fn on_message(&mut self, from: Did, payload: Value) -> Result<Vec<Effect>, JournalError> {
        let effects = self.sync.on_message(from, payload, &mut self.store)?;
        self.device_key_reused |= effects
            .iter()
            .any(|effect| matches!(effect, Effect::Event(Event::DeviceKeyReused { .. })));
        let is_ingest = |effect: &Effect| matches!(effect, Effect::Event(Event::Ingested { .. }));
        if effects.iter().any(is_ingest) {
            self.learn_keys();
        }
        Ok(effects)
    }

    /// Reduces the size of outgoing messages (04 §8).
    pub fn reduce_message_size(&mut self) {
        self.sync.reduce_message_size();
    }

    /// Advances the sync clock to `now`, in monotonic milliseconds.
    pub fn tick(&mut self, now: u64) -> Vec<Effect> {
        self.sync.tick(now, &mut self.store)
    }

    /// Returns whether a copy of this device may have used its key. Writes fail until the key is
    /// rotated.
    pub fn needs_key_rotation(&self) -> bool {
        self.device_key_reused
    }

    /// Switches to a newly generated session key.
    ///
    /// # Errors
    /// [`RandomnessError`].
    pub fn rotate_device_key(&mut self) -> Result<(), RandomnessError> {
        let device = self
            .device
            .account()
            .clone()
            .new_device(&mut *self.randomness)?;
        self.set_device(device);
        Ok(())
    }

    /// Switches to `device`. Every version that its key wrote in this space must be stored locally.
    /// The replica must then reconnect, because peers know it by the old key.
    pub fn set_device(&mut self, device: Device) {
        self.device_key_reused = self.store.has_foreign_version_by(&device.did());
        self.device = device;
        self.sync.reset_session(self.device.did());
    }

    /// Returns whether a new version must set `retain` (02 §4.5), based on the latest stored
    /// definition.
    fn should_retain(&self, collection: &str, seq: u64, is_delete: bool) -> bool {
        if is_access_collection(&Text::from(collection)) {
            return true;
        }
        if RETAINED_BY_CONVENTION.contains(&collection) {
            return true;
        }
        let definition = self.store.current(&format!("collection:{collection}"));
        let Some(OpenedBody::Body(Value::Object(definition))) =
            definition.map(|definition| self.space().open(definition))
        else {
            return false;
        };
        let keeps_history = definition.get("history").and_then(Value::as_str) == Some("all");
        let rules = definition.get("rules").and_then(Value::as_object);
        let has_rule =
            rules.is_some_and(|rules| rules.contains("onePer") || rules.contains("fixed"));
        keeps_history
            || (!is_delete && seq == 0 && has_rule)
            || (!is_delete && definition.contains("contract"))
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("space", &self.space().id())
            .finish_non_exhaustive()
    }
}
