//! [`Replica`], one device's copy of a space: its stored versions, local writes and sync state.
//!
//! [`access`] builds access changes, and [`cutoff`] computes their cutoffs.

pub mod access;
mod confirmations;
pub(crate) mod cutoff;
mod edit;
mod files;
mod forks;
mod history;
mod invitation;
mod keys;
mod maintenance;
pub(crate) mod mirrors;
mod permissions;
mod prepare;
mod profiles;
pub(crate) mod protocol;
mod records;
pub(crate) mod reduction;
mod refusals;
mod rescue;
mod roles;
mod roster;
mod rotation;
mod rules;
mod schema;
pub(crate) mod succession;
mod twins;
mod validation;
mod write;

pub use edit::Edit;
pub(crate) use edit::derived_key;
pub use files::{FileTransfers, Files};
pub(crate) use history::signing_key;
pub use history::{LossCause, RestoreRisk};
pub use keys::{KeyWriter, Keys};
pub(crate) use maintenance::list_keys;
pub use maintenance::{Maintenance, MaintenanceEvent};
pub use permissions::Action;
pub use prepare::Drafter;
pub use profiles::Profile;
pub use records::{Order, Record, RecordRange};
pub use reduction::{Keep, Reduction, Reductions};
pub use roles::{Grant, Role};
pub use roster::{Member, OpenInvite, Roster};
pub use rotation::KeyExposure;
pub use schema::SchemaViolation;
pub use succession::Inheritance;
pub use validation::BodyError;
pub use write::{Write, WriteError};

use std::collections::BTreeSet;
use std::sync::Arc;

use clock::UnixTime;
use limits::Cache;
use minca_access::BOXES;
use minca_access::Invitation;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::message::Holds;
use parking_lot::Mutex;

use crate::model::identity::randomness::{Randomness, RandomnessError, SystemRandomness};
use crate::model::identity::{Account, Device};
use crate::model::memo::Memo;
use crate::model::space::Space;
use crate::replica::keys::KeyInputs;
use crate::replica::protocol::gatekeeper::{Gatekeeper, is_access_change};
use crate::replica::protocol::{Effect, Event, SyncMachine};
use crate::storage::local_store::{DatabaseError, LocalStore};

/// One device's copy of a space.
pub struct Replica {
    device: Device,
    store: LocalStore,
    sync: SyncMachine,
    randomness: Box<dyn Randomness + Send>,
    device_key_reused: bool,
    key_exposed: Memo<KeyInputs, bool>,
    /// The members that may change the key, for one length of the access history.
    key_managers: Memo<usize, Arc<BTreeSet<Did>>>,
    /// The inputs for which maintenance has left no key to change or to share.
    maintained_key_inputs: Option<KeyInputs>,
    /// A reused key that the state directory does not yet record as retired.
    key_to_retire: Option<Did>,
    /// The versions that this device has written while it was connected. `None` unless changes are
    /// tracked.
    unsent: Option<Vec<ContentId>>,
    /// Whether a mirror has added versions since the peers were last told.
    has_unannounced: bool,
    /// `None` unless the replica was opened from a data folder.
    mirrors: Option<Box<mirrors::Mirrors>>,
    /// The prefix of the collections that the app rescues itself.
    pub(crate) unrescued_prefix: Option<&'static str>,
    /// In the account registry, the verified invitation of each membership, by its version.
    pub(crate) invitations: Box<Mutex<Cache<ContentId, Invitation>>>,
}

const CACHED_INVITATIONS: usize = 4096;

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

    /// Creates an empty in-memory replica on a new device of `account`.
    ///
    /// # Errors
    /// [`RandomnessError`] if the random number generator fails.
    pub fn in_memory(space: &Space, account: &Account) -> Result<Replica, RandomnessError> {
        let device = account.new_device(&mut SystemRandomness)?;
        let store = LocalStore::in_memory();
        let randomness = Box::new(SystemRandomness);
        Ok(Replica::new(space.clone(), device, store, randomness))
    }

    /// Creates a replica that syncs only the collections in `holds`.
    pub(crate) fn with_holds(
        space: Space,
        device: Device,
        store: LocalStore,
        randomness: Box<dyn Randomness + Send>,
        holds: Holds,
    ) -> Replica {
        let store = store.with_account(device.account().did());
        let gatekeeper = Gatekeeper::new(space, &store);
        let sync = SyncMachine::new(device.did(), gatekeeper, holds);
        let device_key_reused = store.lines().has_foreign_version_by(&device.did());
        let mut replica = Replica {
            device,
            store,
            sync,
            randomness,
            device_key_reused,
            key_exposed: Memo::default(),
            key_managers: Memo::default(),
            maintained_key_inputs: None,
            key_to_retire: None,
            unsent: None,
            has_unannounced: false,
            mirrors: None,
            unrescued_prefix: None,
            invitations: Box::new(Mutex::new(Cache::new(CACHED_INVITATIONS))),
        };
        replica.key_writer().learn_keys();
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

    /// Returns whether `candidate` is a successor of this space: its constitution names this space,
    /// and a `sys.succeed` that stands here names it (03 §2.7).
    pub fn is_succeeded_by(&self, candidate: &Constitution) -> bool {
        let named = &self.gatekeeper().state().successors;
        candidate.succeeds() == Some(self.space().id())
            && named.contains_key(&candidate.id().to_string().into())
    }

    /// Returns the device.
    pub fn device(&self) -> &Device {
        &self.device
    }

    /// Returns the local store.
    pub fn store(&self) -> &LocalStore {
        &self.store
    }

    /// Starts to list the versions that are stored, for [`take_changes`](Replica::take_changes) and
    /// [`take_unsent`](Replica::take_unsent).
    pub(crate) fn track_changes(&mut self) {
        self.store.track_changes();
        self.unsent = Some(Vec::new());
    }

    /// Takes the versions that this device has written since the last call, while it was connected.
    pub(crate) fn take_unsent(&mut self) -> Result<Vec<Version>, DatabaseError> {
        self.store.commit()?;
        let ids = self.unsent.iter_mut().flat_map(|ids| ids.drain(..));
        let versions = ids.filter_map(|id| self.store.get(&id));
        Ok(versions.map(Arc::unwrap_or_clone).collect())
    }

    /// Returns whether a mirror has added versions since the last call.
    pub(crate) fn take_unannounced(&mut self) -> bool {
        std::mem::take(&mut self.has_unannounced)
    }

    /// Takes the ids of the versions that were stored since the last call, in order.
    ///
    /// # Errors
    /// [`DatabaseError`] if a write has failed. Those versions are not on disk, so they must not
    /// reach a peer.
    pub(crate) fn take_changes(&mut self) -> Result<Vec<ContentId>, DatabaseError> {
        self.store.commit()?;
        Ok(self.store.take_changes())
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
    /// [`RandomnessError`] if the random number generator fails.
    pub fn note(&mut self, now: UnixTime) -> Result<Option<Value>, RandomnessError> {
        self.device.note(now, &mut *self.randomness)
    }

    /// Returns the effects that push a locally written version to the connected peers.
    pub fn push(&mut self, version: &Version) -> Vec<Effect> {
        self.sync.push(version)
    }

    /// Handles a new peer connection.
    pub fn on_connected(&mut self, peer: Did) -> Vec<Effect> {
        // The first hello covers all versions.
        self.unsent.iter_mut().for_each(Vec::clear);
        self.has_unannounced = false;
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
    /// [`DatabaseError`]; see [`SyncMachine::on_message`].
    pub fn on_message(&mut self, from: Did, payload: Value) -> Result<Vec<Effect>, DatabaseError> {
        self.on_messages(from, vec![payload])
    }

    /// Handles several sync messages in order. Adjacent `versions` messages share one commit.
    pub(crate) fn on_messages(
        &mut self,
        from: Did,
        payloads: Vec<Value>,
    ) -> Result<Vec<Effect>, DatabaseError> {
        let effects = self.sync.on_messages(from, payloads, &mut self.store)?;
        self.after_ingest(&effects);
        Ok(effects)
    }

    /// Reacts to versions from a peer or a mirror.
    fn after_ingest(&mut self, effects: &[Effect]) {
        let is_reuse =
            |effect: &Effect| matches!(effect, Effect::Event(Event::DeviceKeyReused { .. }));
        if effects.iter().any(is_reuse) {
            self.device_key_reused = true;
            self.key_to_retire = Some(self.device.did());
        }
        let ids = effects.iter().flat_map(|effect| match effect {
            Effect::Event(Event::Ingested { ids, .. }) => &ids[..],
            _ => &[],
        });
        let mut versions = ids.filter_map(|id| self.store.get(id));
        if versions.any(|version| version.collection() == BOXES || is_access_change(&version)) {
            self.key_writer().learn_keys();
        }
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

    /// Makes writes fail until the key is rotated, because the store lacks versions that it signed.
    pub(crate) fn require_key_rotation(&mut self) {
        self.device_key_reused = true;
    }

    /// Switches to a newly generated session key.
    ///
    /// # Errors
    /// [`RandomnessError`] if the random number generator fails.
    pub fn rotate_device_key(&mut self) -> Result<(), RandomnessError> {
        let device = self.device.account().new_device(&mut *self.randomness)?;
        self.set_device(device);
        Ok(())
    }

    /// Switches to `device`. Every version that its key wrote in this space must be stored locally.
    /// The replica must then reconnect, because peers know it by the old key.
    pub(crate) fn set_device(&mut self, device: Device) {
        self.device_key_reused = self.store.lines().has_foreign_version_by(&device.did());
        self.device = device;
        self.sync.reset_session(self.device.did());
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("space", &self.space().id())
            .finish_non_exhaustive()
    }
}
