//! The client's sync state machine (05 §4–§8).
//!
//! It has no socket, clock or randomness. Its only I/O is to the [`LocalStore`], so that versions
//! are on disk before they are acknowledged, and to the [`FileStore`], one chunk at a time.
//!
//! It is written from the specification independently of the host's engine, so that the two
//! implementations check each other.

mod batches;
mod event;
mod files;
pub mod gatekeeper;
mod ingest;
mod peer;
mod pending;
mod sessions;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::message::{
    Hello, Holds, MAX_HELLO_COLLECTIONS, Message, Want, write_hello, write_push_update,
    write_versions,
};

pub use event::{Effect, Event, SyncStatus};
pub use files::{ServeMode, TransferError};

use crate::storage::files::{FileStore, MemoryFileStore};
use crate::storage::local_store::{JournalError, LocalStore};
use crate::sync::gatekeeper::Gatekeeper;
use peer::Peer;
use pending::PendingBuffer;

/// Lower bound for [`SyncMachine::reduce_message_size`].
const MIN_BATCH_BYTES: usize = 16 * 1024;

/// Syncs one space on one device with any number of peers.
#[derive(Debug)]
pub struct SyncMachine {
    did: Did,
    /// `did` as it appears in a version's `author`.
    author: String,
    gatekeeper: Gatekeeper,
    holds: Holds,
    peers: BTreeMap<Did, Peer>,
    pending: PendingBuffer,
    last_request_id: u32,
    now: u64,
    max_batch_bytes: usize,
    files: Box<dyn FileStore>,
    serve_mode: ServeMode,
    effects: Vec<Effect>,
}

impl SyncMachine {
    /// Creates a state machine for the session `did` that syncs the collections in `holds`. Files
    /// are stored in memory by default.
    pub fn new(did: Did, gatekeeper: Gatekeeper, holds: Holds) -> SyncMachine {
        SyncMachine {
            did,
            author: did.to_string(),
            gatekeeper,
            holds,
            peers: BTreeMap::new(),
            pending: PendingBuffer::default(),
            last_request_id: 0,
            now: 0,
            max_batch_bytes: batches::MAX_BATCH_BYTES,
            files: Box::new(MemoryFileStore::default()),
            serve_mode: ServeMode::default(),
            effects: Vec::new(),
        }
    }

    /// Switches to a new session DID and discards all peers and pending versions.
    pub fn reset_session(&mut self, did: Did) {
        self.did = did;
        self.author = did.to_string();
        self.peers.clear();
        self.pending = PendingBuffer::default();
        self.effects.clear();
    }

    /// Returns the gatekeeper.
    pub fn gatekeeper(&self) -> &Gatekeeper {
        &self.gatekeeper
    }

    /// Returns the gatekeeper mutably.
    pub fn gatekeeper_mut(&mut self) -> &mut Gatekeeper {
        &mut self.gatekeeper
    }

    /// Registers a peer by its session DID and sends it a hello.
    pub fn on_connected(&mut self, peer: Did, store: &LocalStore) -> Vec<Effect> {
        self.peers.insert(peer, Peer::default());
        self.queue_hello(peer, store, false);
        self.take_effects()
    }

    /// Removes a peer and discards its in-flight requests.
    pub fn on_disconnected(&mut self, peer: Did) {
        self.peers.remove(&peer);
    }

    /// Sends a periodic hello to a connected peer (05 §6.2).
    pub fn send_hello(&mut self, peer: Did, store: &LocalStore) -> Vec<Effect> {
        if self.peers.contains_key(&peer) {
            self.queue_hello(peer, store, false);
        }
        self.take_effects()
    }

    /// Handles the `payload` of a peer's sync envelope. Messages from unknown peers are ignored.
    ///
    /// # Errors
    /// [`JournalError`] if received data cannot be written to disk. The state machine and the store
    /// are unusable afterwards.
    pub fn on_message(
        &mut self,
        from: Did,
        payload: Value,
        store: &mut LocalStore,
    ) -> Result<Vec<Effect>, JournalError> {
        if !self.peers.contains_key(&from) {
            return Ok(Vec::new());
        }
        // After a failed write, memory contains versions that are not on disk. They must not reach
        // a peer.
        store.commit()?;
        match Message::from_json(payload) {
            Err(error) => self.emit(Event::MessageDropped { from, error }),
            Ok(message) => self.dispatch(from, message, store)?,
        }
        self.remove_freed_files(store);
        Ok(self.take_effects())
    }

    /// Pushes a committed local version to the peers that hold its collection (05 §7).
    pub fn push(&mut self, version: &Version) -> Vec<Effect> {
        let mut payload = Vec::new();
        write_push_update(&mut payload, &version.canonical());
        for (to, peer) in &mut self.peers {
            if peer.holds(version.collection()) {
                peer.unacknowledged
                    .insert(version.id(), version.collection().into());
                self.effects.push(Effect::Send {
                    to: *to,
                    payload: payload.clone(),
                });
            }
        }
        self.take_effects()
    }

    /// Advances the clock to `now`, in monotonic milliseconds, and expires timed-out requests.
    pub fn tick(&mut self, now: u64, store: &mut LocalStore) -> Vec<Effect> {
        self.now = now;
        for peer in self.peers.keys().copied().collect::<Vec<_>>() {
            self.expire_requests(peer, store);
        }
        self.take_effects()
    }

    /// Halves the size of outgoing batches, as required after close code `1009` (04 §8).
    pub fn reduce_message_size(&mut self) {
        self.max_batch_bytes = (self.max_batch_bytes / 2).max(MIN_BATCH_BYTES);
    }

    /// Returns the sync status with a peer.
    pub fn status(&self, peer: &Did) -> SyncStatus {
        let Some(peer) = self.peers.get(peer).filter(|peer| peer.holds.is_some()) else {
            return SyncStatus::NoHello;
        };
        if !peer.is_idle() || !peer.differing.is_empty() {
            return SyncStatus::InProgress;
        }
        match peer.unacknowledged.len() {
            0 => SyncStatus::Level,
            count => SyncStatus::Unacknowledged(count),
        }
    }

    /// Returns the versions sent to a peer on this connection that it has not acknowledged.
    pub fn unacknowledged(&self, peer: &Did) -> Vec<ContentId> {
        self.peers.get(peer).map_or_else(Vec::new, |peer| {
            peer.unacknowledged.keys().copied().collect()
        })
    }

    /// Returns the number of versions waiting for a dependency.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the collections that this device syncs.
    pub fn holds(&self) -> &Holds {
        &self.holds
    }

    /// Returns this device's session DID.
    pub fn did(&self) -> Did {
        self.did
    }

    fn dispatch(
        &mut self,
        from: Did,
        message: Message,
        store: &mut LocalStore,
    ) -> Result<(), JournalError> {
        match message {
            Message::Hello(hello) => self.on_hello(from, hello, store)?,
            Message::Reconcile(round) => self.on_reconcile(from, round, store),
            Message::Reconciled(response) => self.on_reconciled(from, response, store),
            Message::Want(want) => self.on_want(from, &want, store),
            Message::Versions(versions) => self.on_versions(from, versions, store)?,
            Message::PushUpdate(push) => {
                self.ingest_batch(from, vec![Value::from(push.version)], store)?;
                self.send_wants(from);
            }
            Message::Stored(stored) => self.on_stored(from, stored.ids, store)?,
            Message::WantFile(want) => self.on_want_file(from, want, store),
            Message::File(bytes) => self.on_file(from, bytes),
            Message::FileDone(done) => self.on_file_done(from, &done),
        }
        Ok(())
    }

    /// Compares the peer's sums with ours and starts reconciling the collections that differ (05
    /// §6.2).
    fn on_hello(
        &mut self,
        from: Did,
        hello: Hello,
        store: &mut LocalStore,
    ) -> Result<(), JournalError> {
        let mut differing = Vec::new();
        let mut level = Vec::new();
        let own_collections: Vec<Box<str>> = match &self.holds {
            Holds::All => Vec::new(),
            Holds::Only(collections) => collections.iter().cloned().collect(),
        };
        let mut names: Vec<Box<str>> = hello.sums.keys().cloned().collect();
        names.extend(store.sums().map(|(name, _)| Box::from(name)));
        names.extend(own_collections);
        names.sort_unstable();
        names.dedup();
        for name in names {
            if !self.holds.includes(&name) || !hello.holds.includes(&name) {
                continue;
            }
            let own = store.sum(&name);
            let own = (own.count() > 0).then(|| own.fingerprint());
            match (hello.sums.get(&name), own) {
                // Listed in `holds` but empty on both sides.
                (None, None) => {}
                (Some(Some(remote)), Some(own)) if *remote == own => level.push(name),
                _ => differing.push(name),
            }
        }
        self.confirm_level(from, &level, store)?;
        let Some(peer) = self.peers.get_mut(&from) else {
            return Ok(());
        };
        peer.holds = Some(hello.holds);
        // Sessions in progress continue regardless of the new sums.
        peer.differing = differing.iter().cloned().collect();
        if differing.is_empty() {
            peer.session_queue.clear();
            return Ok(());
        }
        if self.did < from {
            peer.session_queue = differing
                .into_iter()
                .filter(|name| !peer.in_progress.contains(name))
                .collect();
            self.start_sessions(from, store);
        } else if !hello.reply {
            self.queue_hello(from, store, true);
        }
        Ok(())
    }

    /// Treats equal sums as an acknowledgement of everything in those collections (05 §9).
    fn confirm_level(
        &mut self,
        by: Did,
        collections: &[Box<str>],
        store: &mut LocalStore,
    ) -> Result<(), JournalError> {
        if collections.is_empty() {
            return Ok(());
        }
        let is_level = |id: &ContentId| {
            store.get(id).is_some_and(|version| {
                collections
                    .iter()
                    .any(|collection| **collection == *version.collection())
            })
        };
        let ids: Vec<ContentId> = store
            .unconfirmed(&self.did)
            .into_iter()
            .filter(is_level)
            .collect();
        store.confirm(&ids, by)?;
        if !ids.is_empty() {
            self.emit(Event::Stored { by, ids });
        }
        if let Some(peer) = self.peers.get_mut(&by) {
            peer.unacknowledged
                .retain(|_, collection| !collections.contains(collection));
        }
        for collection in collections {
            self.emit(Event::Level {
                peer: by,
                collection: collection.clone(),
            });
        }
        Ok(())
    }

    fn on_want(&mut self, from: Did, want: &Want, store: &LocalStore) {
        let available = want.ids.iter().filter_map(|id| store.get(id).cloned());
        let batch = batches::want_response(available);
        let mut payload = Vec::new();
        write_versions(&mut payload, Some(want.id), batch.iter().map(Vec::as_slice));
        self.send(from, payload);
    }

    fn on_stored(
        &mut self,
        by: Did,
        ids: Vec<ContentId>,
        store: &mut LocalStore,
    ) -> Result<(), JournalError> {
        if let Some(peer) = self.peers.get_mut(&by) {
            peer.last_transfer_at = self.now;
            for id in &ids {
                peer.unacknowledged.remove(id);
            }
        }
        self.start_sessions(by, store);
        let is_own = |id: &ContentId| {
            store
                .get(id)
                .is_some_and(|version| version.author().as_str() == Some(&self.author))
        };
        let own: Vec<ContentId> = ids.iter().copied().filter(is_own).collect();
        store.confirm(&own, by)?;
        self.emit(Event::Stored { by, ids });
        Ok(())
    }

    fn queue_hello(&mut self, to: Did, store: &LocalStore, reply: bool) {
        let sums = store
            .sums()
            .filter(|(name, _)| self.holds.includes(name))
            .take(MAX_HELLO_COLLECTIONS)
            .map(|(name, sum)| (name, sum.fingerprint()));
        let mut payload = Vec::new();
        write_hello(&mut payload, &self.holds, sums, reply);
        self.send(to, payload);
    }

    fn send(&mut self, to: Did, payload: Vec<u8>) {
        self.effects.push(Effect::Send { to, payload });
    }

    fn emit(&mut self, event: Event) {
        self.effects.push(Effect::Event(event));
    }

    fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }
}
