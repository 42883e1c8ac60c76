//! One space on the simulated host: a sync machine without space keys, which forwards versions,
//! collects files and enforces read access.

use std::collections::{BTreeMap, HashMap};

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef, file_refs};
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::handshake::SpaceAccess;
use minca_sync::message::Holds;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::model::space::Space;
use crate::replica::protocol::gatekeeper::{Gatekeeper, parse_did};
use crate::replica::protocol::{Effect, Event, SyncMachine};
use crate::storage::local_store::{DatabaseError, LocalStore};

/// A client that falls further behind is disconnected.
const MAX_QUEUED_MESSAGES: usize = 16_384;

/// What a client has proved about itself.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) session: Did,
    pub(super) account: Did,
    /// `None` in a public space.
    pub(super) read_key: Option<Did>,
}

struct Peer {
    reader: Reader,
    outbox: Sender<Vec<u8>>,
}

/// A space's records, files and connected clients.
#[expect(missing_debug_implementations, reason = "only tests see the type")]
pub struct HostedSpace {
    /// The records.
    pub store: LocalStore,
    /// The state of the sync with each client, and the files.
    pub sync: SyncMachine,
    peers: BTreeMap<Did, Peer>,
    wanted_files: HashMap<FileId, FileRef>,
}

impl HostedSpace {
    /// Creates an empty space on the host `node`.
    pub fn new(constitution: &Constitution, node: Did) -> HostedSpace {
        let store = LocalStore::in_memory();
        let gatekeeper = Gatekeeper::new(Space::with_keys(constitution.clone(), []), &store);
        HostedSpace {
            store,
            sync: SyncMachine::new(node, gatekeeper, Holds::All),
            peers: BTreeMap::new(),
            wanted_files: HashMap::new(),
        }
    }

    pub(super) fn id(&self) -> ContentId {
        self.sync.gatekeeper().space().id()
    }

    /// Returns the policies of which a hello must satisfy one. The current read key is first.
    pub(super) fn handshake_policies(&self) -> Vec<SpaceAccess> {
        let gatekeeper = self.sync.gatekeeper();
        if !gatekeeper.space().is_private() {
            return vec![SpaceAccess::Public];
        }
        let mut history = gatekeeper.history();
        let valid = history
            .current()
            .keys
            .into_iter()
            .rev()
            .map(|key| key.read_key);
        valid
            .chain(history.read_keys())
            .filter_map(|key| parse_did(&key))
            .map(|current_read_key| SpaceAccess::Private { current_read_key })
            .collect()
    }

    /// Applies the rules of 04 §6.3: only a member may use an earlier key, and a former member may
    /// not use a key that is due for a change.
    pub(super) fn may_read(&self, reader: &Reader) -> bool {
        let Some(read_key) = reader.read_key else {
            return true;
        };
        let mut history = self.sync.gatekeeper().history();
        if history.is_member(&reader.account)
            && history.revoked(&reader.session, &reader.account).is_empty()
        {
            return true;
        }
        let state = history.current();
        let is_current = state
            .keys
            .last()
            .is_some_and(|key| key.read_key == *read_key.to_string());
        is_current && !(state.key_due && history.is_former_member(&reader.account))
    }

    /// Returns the messages for a new connection. The channel closes when the client must
    /// disconnect.
    pub(super) fn connect(&mut self, reader: Reader) -> Receiver<Vec<u8>> {
        let (outbox, messages) = channel(MAX_QUEUED_MESSAGES);
        if self.may_read(&reader) {
            self.peers.insert(reader.session, Peer { reader, outbox });
            let effects = self.sync.on_connected(reader.session, &self.store);
            self.send(effects);
            self.fetch_files(reader.session);
        }
        messages
    }

    pub(super) fn on_message(&mut self, from: Did, payload: Value) -> Result<(), DatabaseError> {
        let kind = payload
            .as_object()
            .and_then(|message| message.str_member("type"));
        let asks_for_file = kind == Some("want-file");
        let effects = self.sync.on_message(from, payload, &mut self.store)?;
        let mut ingested = Vec::new();
        for effect in &effects {
            if let Effect::Event(Event::Ingested { ids, .. }) = effect {
                for version in ids.iter().filter_map(|id| self.store.get(id)) {
                    ingested.push(Version::clone(&version));
                }
            }
        }
        // A member that leaves needs this acknowledgement before it is disconnected.
        self.send(effects);
        if !ingested.is_empty() {
            self.disconnect_former_readers();
            self.forward(from, &ingested);
            let files = ingested.iter().flat_map(file_refs);
            self.wanted_files.extend(files.map(|file| (file.id, file)));
        }
        // A client serves a kept file only once it has the version that names it again.
        if asks_for_file || !ingested.is_empty() {
            self.fetch_files(from);
        }
        Ok(())
    }

    /// Queues the next part of a file that the client has requested, if there is one.
    pub(super) fn queue_file_data(&mut self, to: Did) {
        if let Some(payload) = self.sync.next_file_message(to) {
            self.send(vec![Effect::Send { to, payload }]);
        }
    }

    fn forward(&mut self, from: Did, versions: &[Version]) {
        let mut effects = Vec::new();
        // A stub cannot be pushed, so the peers must reconcile.
        if versions.iter().any(Version::is_stub) {
            for peer in self.peers.keys() {
                effects.extend(self.sync.send_hello(*peer, &self.store));
            }
        } else {
            effects.extend(versions.iter().flat_map(|version| self.sync.push(version)));
        }
        effects.retain(|effect| !matches!(effect, Effect::Send { to, .. } if *to == from));
        self.send(effects);
    }

    fn fetch_files(&mut self, from: Did) {
        self.wanted_files
            .retain(|id, _| self.store.references_file(id) && !self.sync.files().is_complete(id));
        let mut effects = Vec::new();
        for file in self.wanted_files.values() {
            if !self.sync.is_fetching(&from, &file.id) {
                effects.extend(self.sync.fetch_file(from, *file, None));
            }
        }
        self.send(effects);
    }

    fn send(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            if let Effect::Send { to, payload } = effect
                && let Some(peer) = self.peers.get(&to)
                && peer.outbox.try_send(payload).is_err()
            {
                self.disconnect(to);
            }
        }
    }

    fn disconnect_former_readers(&mut self) {
        let readers = self.peers.values().map(|peer| peer.reader);
        let former: Vec<Reader> = readers.filter(|reader| !self.may_read(reader)).collect();
        for reader in former {
            self.disconnect(reader.session);
        }
    }

    fn disconnect(&mut self, session: Did) {
        self.peers.remove(&session);
        self.sync.on_disconnected(session);
    }
}
