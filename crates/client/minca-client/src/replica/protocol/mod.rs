//! The client's sync state machine (05 §4–§8).
//!
//! It has no socket, clock or randomness. Its only I/O is to the [`LocalStore`], so that versions
//! are on disk before they are acknowledged, and to the [`FileStore`], one chunk at a time.
//!
//! It is written from the specification independently of the host's engine, so that the two
//! implementations check each other.
//!
//! [`SyncMachine`] dispatches each message to a component: `records` and `files` keep the per-peer
//! state, and `ingest` passes received versions through the [`gatekeeper`].

mod context;
mod event;
mod files;
mod gains;
pub(crate) mod gatekeeper;
mod ingest;
pub(crate) mod lost_edits;
mod pending;
mod progress;
mod records;
pub(crate) mod replaced;
pub(crate) mod twins;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::message::{
    Holds, Message, MessageError, SYNC_VERSION, Versions, write_push_update,
};

pub use event::{Effect, Event, SyncStatus, TransferError};
pub(crate) use files::CONCLUSIVE_ANSWER_MS;
pub use files::ServeMode;
pub(crate) use gains::{GainHistory, Gains};
pub(crate) use progress::{Counts, MIN_PROGRESS_BYTES};

use crate::model::space::Space;
use crate::storage::files::{FileStore, MemoryFileStore};
use crate::storage::local_store::{DatabaseError, LocalStore};
use context::{Context, Outbox};
use files::{Downloads, Probes, Uploads};
use gatekeeper::Gatekeeper;
use ingest::Ingest;
use pending::PendingBuffer;
use progress::Progress;
use records::RecordSync;

/// Lower bound for [`SyncMachine::reduce_message_size`].
const MIN_BATCH_BYTES: usize = 16 * 1024;

/// Parses a message of the one sync version that a device speaks. A peer of an earlier version
/// would refuse this device's records.
pub(crate) fn parse_message(payload: Value) -> Result<Message, MessageError> {
    let object = payload.as_object().ok_or(MessageError::NotAnObject)?;
    match object.get("v").and_then(Value::as_u64) {
        Some(SYNC_VERSION) => Message::from_json(payload),
        other => Err(MessageError::UnsupportedVersion(other)),
    }
}

/// The state of one connected peer.
#[derive(Debug, Default)]
struct Peer {
    records: RecordSync,
    downloads: Downloads,
    probes: Probes,
    uploads: Uploads,
}

/// Syncs one space on one device with any number of peers.
#[derive(Debug)]
pub struct SyncMachine {
    did: Did,
    gatekeeper: Gatekeeper,
    holds: Holds,
    peers: BTreeMap<Did, Peer>,
    /// Separate from `peers`, because all of a peer's components share it.
    progress: BTreeMap<Did, Progress>,
    pending: PendingBuffer,
    now: u64,
    max_batch_bytes: usize,
    files: Box<dyn FileStore>,
    serve_mode: ServeMode,
    outbox: Outbox,
}

impl SyncMachine {
    /// Creates a state machine for the session `did` that syncs the collections in `holds`. Files
    /// are stored in memory by default.
    pub fn new(did: Did, gatekeeper: Gatekeeper, holds: Holds) -> SyncMachine {
        SyncMachine {
            did,
            gatekeeper,
            holds,
            peers: BTreeMap::new(),
            progress: BTreeMap::new(),
            pending: PendingBuffer::default(),
            now: 0,
            max_batch_bytes: records::MAX_BATCH_BYTES,
            files: Box::new(MemoryFileStore::default()),
            serve_mode: ServeMode::default(),
            outbox: Outbox::default(),
        }
    }

    /// Switches to a new session DID and discards all peers and pending versions.
    pub(crate) fn reset_session(&mut self, did: Did) {
        self.did = did;
        self.disconnect_all();
        self.pending = PendingBuffer::default();
        self.outbox.take();
    }

    /// Returns the gatekeeper.
    pub fn gatekeeper(&self) -> &Gatekeeper {
        &self.gatekeeper
    }

    /// Returns the space mutably, to update its keys.
    pub(crate) fn space_mut(&mut self) -> &mut Space {
        self.gatekeeper.space_mut()
    }

    /// Registers a peer by its session DID and sends it a hello.
    pub fn on_connected(&mut self, peer: Did, store: &LocalStore) -> Vec<Effect> {
        self.peers.insert(peer, Peer::default());
        self.progress.insert(peer, Progress::default());
        self.outbox.gains = Gains::default();
        self.send_hello(peer, store)
    }

    /// Removes a peer and discards its in-flight requests.
    pub fn on_disconnected(&mut self, peer: Did) {
        self.peers.remove(&peer);
        self.progress.remove(&peer);
    }

    /// Removes all peers.
    pub(crate) fn disconnect_all(&mut self) {
        self.peers.clear();
        self.progress.clear();
    }

    /// Sends a periodic hello to a connected peer (05 §6.2).
    pub fn send_hello(&mut self, peer: Did, store: &LocalStore) -> Vec<Effect> {
        self.with_peer(peer, |peer, cx| peer.records.send_hello(store, cx));
        self.outbox.take()
    }

    /// Handles the `payload` of a peer's sync envelope. Messages from unknown peers are ignored.
    ///
    /// # Errors
    /// [`DatabaseError`] if received data cannot be written to disk. The state machine and the
    /// store are unusable afterwards.
    pub fn on_message(
        &mut self,
        from: Did,
        payload: Value,
        store: &mut LocalStore,
    ) -> Result<Vec<Effect>, DatabaseError> {
        self.on_messages(from, vec![payload], store)
    }

    /// Like [`on_message`](SyncMachine::on_message) for each of `payloads`. Adjacent `versions`
    /// messages are ingested as one batch.
    pub(crate) fn on_messages(
        &mut self,
        from: Did,
        payloads: Vec<Value>,
        store: &mut LocalStore,
    ) -> Result<Vec<Effect>, DatabaseError> {
        if !self.peers.contains_key(&from) {
            return Ok(Vec::new());
        }
        // After a failed write, memory contains versions that are not on disk. They must not reach
        // a peer.
        store.commit()?;
        let mut batches = Vec::new();
        for payload in payloads {
            match parse_message(payload) {
                Err(error) => self.outbox.emit(Event::MessageDropped { from, error }),
                Ok(Message::Versions(batch)) => batches.push(batch),
                Ok(message) => {
                    self.on_versions(from, std::mem::take(&mut batches), store)?;
                    self.dispatch(from, message, store)?;
                }
            }
        }
        self.on_versions(from, batches, store)?;
        self.remove_freed_files(store);
        Ok(store.checked(self.outbox.take())?.into_inner())
    }

    /// Ingests versions from a mirror, with this device as their sender. Returns only events: a
    /// peer whose pending version this unblocks is acknowledged by the next hello.
    pub(crate) fn ingest_mirrored(
        &mut self,
        batch: Vec<Value>,
        store: &mut LocalStore,
    ) -> Result<Vec<Effect>, DatabaseError> {
        let pending = &mut self.pending;
        let mut outbox = Outbox::default();
        let ingest = Ingest::new(self.did, &self.gatekeeper, pending, store, &mut outbox);
        let outcome = ingest.run(self.did, batch, &self.holds)?;
        self.mark_evicted(outcome.evicted_from);
        self.remove_freed_files(store);
        let mut effects = outbox.take();
        effects.retain(|effect| matches!(effect, Effect::Event(_)));
        Ok(effects)
    }

    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    /// Returns whether a version is waiting for a dependency.
    pub(crate) fn is_pending(&self, id: &ContentId) -> bool {
        self.pending.contains(id)
    }

    /// Pushes a committed local version to the peers that hold its collection (05 §7).
    pub fn push(&mut self, version: &Version) -> Vec<Effect> {
        let encoded = version.encode();
        self.for_each_peer(|peer, cx| {
            if peer.records.track_push(version, cx) {
                cx.send(|out| write_push_update(out, &encoded));
            }
        });
        self.outbox.take()
    }

    /// Like [`push`](SyncMachine::push), for many versions, which may be stubs (05 §6.3).
    pub(crate) fn push_batches(&mut self, versions: &[Version]) -> Vec<Effect> {
        self.for_each_peer(|peer, cx| peer.records.push_batches(versions, cx));
        self.outbox.take()
    }

    /// Advances the clock to `now`, in monotonic milliseconds, and expires timed-out requests.
    pub fn tick(&mut self, now: u64, store: &mut LocalStore) -> Vec<Effect> {
        self.now = now;
        let history_len = self.gatekeeper.history().len();
        self.for_each_peer(|peer, cx| {
            peer.records.tick(store, cx);
            peer.records.retry_refused(history_len, store, cx);
            peer.probes.expire(cx);
            peer.downloads.expire(cx);
        });
        self.outbox.take()
    }

    /// Returns the time of the last [`tick`](SyncMachine::tick).
    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    /// Records that a slow transfer occupies the connection to a peer. Open requests wait behind
    /// that transfer, so their timeouts restart.
    pub(crate) fn note_busy(&mut self, peer: Did) {
        self.with_peer(peer, |_, cx| cx.progress.note_busy(cx.now));
    }

    /// Returns what was exchanged with a peer for the first time on this connection.
    pub(crate) fn counts(&self, peer: &Did) -> Counts {
        let progress = self.progress.get(peer);
        progress.map(Progress::counts).unwrap_or_default()
    }

    /// Returns whether a peer has yet to acknowledge a version, including one that it requested.
    pub(crate) fn awaits_acknowledgement(&self, peer: &Did) -> bool {
        self.progress
            .get(peer)
            .is_some_and(Progress::awaits_acknowledgement)
    }

    /// Halves the size of outgoing batches, as required after close code `1009` (04 §8).
    pub(crate) fn reduce_message_size(&mut self) {
        self.max_batch_bytes = (self.max_batch_bytes / 2).max(MIN_BATCH_BYTES);
    }

    /// Returns the sync status with a peer.
    pub fn status(&self, peer: &Did) -> SyncStatus {
        let peer = self.peers.get(peer);
        peer.map_or(SyncStatus::NoHello, |peer| peer.records.status())
    }

    /// Like [`status`](SyncMachine::status), for the versions that a restoring peer has loaded so
    /// far. That suffices to deliver writes.
    pub(crate) fn status_so_far(&self, peer: &Did) -> SyncStatus {
        let peer = self.peers.get(peer);
        peer.map_or(SyncStatus::NoHello, |peer| peer.records.status_so_far())
    }

    /// Returns whether a peer is [restoring](SyncStatus::Restoring) the space.
    pub(crate) fn has_restoring_peer(&self) -> bool {
        let mut peers = self.peers.values();
        peers.any(|peer| peer.records.status() == SyncStatus::Restoring)
    }

    /// Returns whether this device has all access changes of a peer.
    pub(crate) fn has_a_peers_access_history(&self) -> bool {
        let mut peers = self.peers.values();
        peers.any(|peer| peer.records.has_access_history())
    }

    /// Returns a collection that this device has and that a peer does not hold, if there is one.
    pub(crate) fn collection_not_held(&self, peer: &Did) -> Option<&str> {
        self.peers.get(peer)?.records.collection_not_held()
    }

    /// Returns the number of versions sent to a peer on this connection that it has not
    /// acknowledged.
    pub fn unacknowledged_count(&self, peer: &Did) -> usize {
        let peer = self.peers.get(peer);
        peer.map_or(0, |peer| peer.records.unacknowledged_count())
    }

    /// Marks the versions that a peer has yet to acknowledge, in place of those that were marked.
    pub(crate) fn mark_unacknowledged(&mut self, peer: Did) {
        self.with_peer(peer, |peer, _| peer.records.mark());
    }

    /// Returns the number of marked versions that a peer has yet to acknowledge.
    pub(crate) fn marked_count(&self, peer: &Did) -> usize {
        let peer = self.peers.get(peer);
        peer.map_or(0, |peer| peer.records.marked_count())
    }

    /// Returns whether a request to a peer is open or queued, so that [`tick`](SyncMachine::tick)
    /// has work.
    pub(crate) fn has_requests(&self, peer: &Did) -> bool {
        self.peers.get(peer).is_some_and(|peer| {
            peer.records.has_requests() || peer.probes.is_pending() || peer.downloads.is_active()
        })
    }

    /// Makes a peer's status [`SyncStatus::NoHello`] until its next hello, because the store has
    /// changed.
    pub(crate) fn await_hello(&mut self, peer: &Did) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.records.await_hello();
        }
    }

    /// Returns the number of versions waiting for a dependency.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the file store.
    pub fn files(&self) -> &dyn FileStore {
        &*self.files
    }

    /// Returns the file store mutably.
    pub fn files_mut(&mut self) -> &mut dyn FileStore {
        &mut *self.files
    }

    /// Replaces the file store.
    pub fn set_file_store(&mut self, files: Box<dyn FileStore>) {
        self.files = files;
    }

    /// Sets the fault injection mode. For tests.
    pub fn set_serve_mode(&mut self, mode: ServeMode) {
        self.serve_mode = mode;
    }

    /// Starts fetching a file's missing chunks from a peer, limited to `chunks` if given. A whole
    /// version must reference the file. A running fetch of the file continues with these chunks
    /// instead of its own.
    pub fn fetch_file(
        &mut self,
        from: Did,
        reference: FileRef,
        chunks: Option<Range<u32>>,
    ) -> Vec<Effect> {
        self.with_peer(from, |peer, cx| peer.downloads.start(reference, chunks, cx));
        self.outbox.take()
    }

    /// Returns whether a file is being fetched from a peer.
    pub fn is_fetching(&self, from: &Did, file: &FileId) -> bool {
        let peer = self.peers.get(from);
        peer.is_some_and(|peer| peer.downloads.chunks_received(file).is_some())
    }

    /// Returns the number of chunks received in the current download of a file from a peer.
    pub fn chunks_fetched(&self, from: &Did, file: &FileId) -> usize {
        let peer = self.peers.get(from);
        let chunks = peer.and_then(|peer| peer.downloads.chunks_received(file));
        chunks.unwrap_or(0)
    }

    /// Returns whether a file is being fetched from a host that limits the rate. Such a download
    /// may make no progress for minutes.
    pub(crate) fn is_fetch_slowed(&self, from: &Did, file: &FileId) -> bool {
        self.peers
            .get(from)
            .is_some_and(|peer| peer.downloads.is_slowed(file))
    }

    /// Asks a peer whether it has a complete file, unless a probe is already in flight.
    pub(crate) fn probe_file(&mut self, peer: Did, reference: FileRef) -> Vec<Effect> {
        self.with_peer(peer, |peer, cx| {
            peer.probes.start(reference, peer.records.is_upstream(), cx)
        });
        self.outbox.take()
    }

    /// Returns whether a [probe](SyncMachine::probe_file) on this connection found the file at the
    /// peer.
    pub(crate) fn peer_has_file(&self, peer: &Did, file: &FileId) -> bool {
        let peer = self.peers.get(peer);
        peer.is_some_and(|peer| peer.probes.is_available(file))
    }

    /// Returns whether the peer answered the latest [probe](SyncMachine::probe_file) of the file
    /// with "missing". A probe that timed out or was slowed proves nothing.
    pub(crate) fn peer_lacks_file(&self, peer: &Did, file: &FileId) -> bool {
        let peer = self.peers.get(peer);
        peer.is_some_and(|peer| peer.probes.is_missing(file))
    }

    /// Returns whether a [probe](SyncMachine::probe_file) awaits the peer's answer.
    pub(crate) fn is_probing(&self, peer: &Did) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|peer| peer.probes.is_pending())
    }

    /// Like [`is_probing`](SyncMachine::is_probing), for one file.
    pub(crate) fn is_probing_file(&self, peer: &Did, file: &FileId) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|peer| peer.probes.is_pending_for(file))
    }

    /// Returns what the latest connection has achieved, also after it has ended.
    pub(crate) fn gains_mut(&mut self) -> &mut Gains {
        &mut self.outbox.gains
    }

    /// Returns the next message of file data for a peer. Call this only when no other message is
    /// queued for it.
    pub fn next_file_message(&mut self, to: Did) -> Option<Vec<u8>> {
        let mode = self.serve_mode;
        self.with_peer(to, |peer, cx| peer.uploads.next_message(mode, cx))?
    }

    /// Returns the number of a file's chunks sent to a peer on this connection.
    pub fn chunks_served(&self, to: &Did, file: &FileId) -> usize {
        let peer = self.peers.get(to);
        peer.map_or(0, |peer| peer.uploads.chunks_served(file))
    }

    /// Returns the bytes of a file's chunks sent to a peer on this connection, including those of
    /// an incomplete chunk. A repeated chunk counts once.
    pub fn bytes_served(&self, to: &Did, file: &FileId) -> u64 {
        let peer = self.peers.get(to);
        peer.map_or(0, |peer| peer.uploads.bytes_served(file))
    }

    /// Removes the files whose last referencing body was dropped, unless the store keeps them, and
    /// cancels their downloads.
    pub(crate) fn remove_freed_files(&mut self, store: &mut LocalStore) {
        for file in store.take_freed_files() {
            if !store.references_file(&file) {
                if store.keeps_file(&file) && !self.files.is_complete(&file) {
                    store.forget_kept_file(&file);
                    store.save_caches();
                }
                if !store.keeps_file(&file) {
                    // If this fails, the file is removed at the next start.
                    let _ = self.files.remove(&file);
                }
                let result = Err(TransferError::Unreferenced);
                self.for_each_peer(|peer, cx| peer.downloads.finish(&file, result, cx));
            }
        }
    }

    fn dispatch(
        &mut self,
        from: Did,
        message: Message,
        store: &mut LocalStore,
    ) -> Result<(), DatabaseError> {
        let mode = self.serve_mode;
        let Some((peer, ref mut cx)) = self.peer(from) else {
            return Ok(());
        };
        match message {
            Message::Hello(hello) => peer.records.on_hello(hello, store, cx),
            Message::Reconcile(round) => records::respond_to_round(round, store, cx),
            Message::Reconciled(response) => peer.records.on_reconciled(response, store, cx),
            Message::Want(want) => records::respond_to_want(&want, store, cx),
            Message::Versions(batch) => self.on_versions(from, vec![batch], store)?,
            Message::PushUpdate(push) => {
                let versions = vec![push.version.into()];
                self.on_versions(from, vec![Versions { id: None, versions }], store)?
            }
            Message::Stored(stored) => peer.records.on_stored(stored.ids, store, cx),
            Message::WantFile(want) => peer.uploads.on_want_file(want, mode, store, cx),
            Message::File(data) if peer.downloads.expects(data.id, &data.file) => {
                peer.downloads.on_file(data, cx)
            }
            Message::File(data) => peer.probes.on_file(data),
            Message::FileDone(done) if peer.downloads.expects(done.id, &done.file) => {
                peer.downloads.on_file_done(&done, cx)
            }
            Message::FileDone(done) => peer.probes.on_file_done(&done, cx),
        }
        Ok(())
    }

    /// Ingests the versions of `messages` with one commit, and requests their missing ancestors.
    fn on_versions(
        &mut self,
        from: Did,
        messages: Vec<Versions>,
        store: &mut LocalStore,
    ) -> Result<(), DatabaseError> {
        let mut unanswered = Vec::new();
        let mut batch = Vec::new();
        let mut has_answer = false;
        for Versions { id, mut versions } in messages {
            if let Some(id) = id {
                let peer = self.peers.get_mut(&from);
                let rest = peer.and_then(|peer| peer.records.on_want_response(id, &mut versions));
                let Some(rest) = rest else {
                    continue;
                };
                unanswered.extend(rest);
                has_answer = true;
            }
            batch.append(&mut versions);
        }
        if batch.is_empty() && !has_answer {
            return Ok(());
        }
        let known = store.len() + self.pending.len();
        let history_len = self.gatekeeper.history().len();
        let pending = &mut self.pending;
        let outbox = &mut self.outbox;
        let ingest = Ingest::new(self.did, &self.gatekeeper, pending, store, outbox);
        let outcome = ingest.run(from, batch, &self.holds)?;
        self.mark_evicted(outcome.evicted_from);
        for (sender, id, collection) in outcome.refused {
            self.with_peer(sender, |peer, _| {
                peer.records.mark_refused(id, collection, history_len)
            });
        }
        self.with_peer(from, |peer, cx| {
            let wanted = outcome.missing.into_iter().chain(unanswered);
            peer.records.request(wanted, cx);
            if has_answer {
                if store.len() + cx.pending.len() > known {
                    cx.progress.note_answer(cx.now);
                }
                peer.records.finish_collections(store, cx);
            }
        });
        Ok(())
    }

    /// Keeps the senders of evicted versions from counting as level.
    fn mark_evicted(&mut self, senders: BTreeSet<Did>) {
        for sender in senders {
            self.with_peer(sender, |peer, _| peer.records.mark_evicted());
        }
    }

    /// Returns a connected peer and the context for its components.
    fn peer(&mut self, did: Did) -> Option<(&mut Peer, Context<'_>)> {
        let cx = Context {
            peer: did,
            local: self.did,
            now: self.now,
            holds: &self.holds,
            max_batch_bytes: self.max_batch_bytes,
            pending: &self.pending,
            files: &mut *self.files,
            progress: self.progress.get_mut(&did)?,
            outbox: &mut self.outbox,
        };
        Some((self.peers.get_mut(&did)?, cx))
    }

    /// Calls `f` if the peer is connected.
    fn with_peer<T>(
        &mut self,
        did: Did,
        f: impl FnOnce(&mut Peer, &mut Context) -> T,
    ) -> Option<T> {
        self.peer(did).map(|(peer, mut cx)| f(peer, &mut cx))
    }

    fn for_each_peer(&mut self, mut f: impl FnMut(&mut Peer, &mut Context)) {
        for did in self.peers.keys().copied().collect::<Vec<Did>>() {
            self.with_peer(did, &mut f);
        }
    }
}
