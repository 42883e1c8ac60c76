//! A sans-I/O model of how upstream's client syncs one space with a host (05 §5–9).
//!
//! The model includes the faults that a host must tolerate, and the group `minca` runs the real
//! client. It refuses the record keys of another version, checks no signatures or permissions, and
//! transfers no files. It also tracks pending writes to `sys.*`, which upstream's client does not.
//!
//! The caller owns the socket and the clock. After [`SyncClient::connect`], it calls
//! [`SyncClient::receive`] and [`SyncClient::tick`], and sends each [`SyncClient::next_message`].
//! It may call [`SyncClient::disconnect`] at any moment.

mod hellos;
mod ingest;
mod reconcile;
mod store;
mod waiting;
mod wants;
mod wire;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::protocol::Protocol;
use minca_record::version::Version;
use minca_sync::message::{Extent, Hello, Holds, Message, PushUpdate, RequestId, Want};
use minca_sync::shallow::Depth;

use crate::signer::{text, version_id};
pub use hellos::HelloPolicy;
use hellos::{Fingerprints, HelloSchedule};
use reconcile::Session;
use store::Store;
use waiting::Waiting;
use wants::Wants;
pub use wire::{carried_versions, encode};

/// Milliseconds on the caller's clock.
pub type Millis = u64;

/// The interval at which a device drops its stale requests and sends a hello.
pub const HEARTBEAT: Millis = 30_000;
/// The age above which an unanswered request is stale.
const REQUEST_TIMEOUT: Millis = 30_000;

/// How much of a space a device keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    /// Every version of every collection.
    Full,
    /// The shallow set of every collection (05 §5.1).
    Shallow,
    /// Every version of some collections. It also requests the gaps in writers' lines (05 §9).
    Partial,
}

impl CopyKind {
    pub const ALL: [CopyKind; 3] = [CopyKind::Full, CopyKind::Shallow, CopyKind::Partial];
}

/// The default is the behaviour of upstream's current client.
#[derive(Clone, Copy, Debug)]
pub struct ClientConfig {
    pub hellos: HelloPolicy,
    /// The bytes of versions after which a message is full. Older clients have no limit.
    pub message_bytes: usize,
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            hellos: HelloPolicy::Upstream { phase: 0 },
            message_bytes: 1 << 20,
        }
    }
}

/// A device's traffic on all its sockets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub messages_received: usize,
    /// The `versions` messages that named a `want`.
    pub answers_received: usize,
    pub pushes_received: usize,
    /// Includes pushes and duplicates.
    pub versions_received: usize,
    /// The received versions that the device already had.
    pub duplicates: usize,
    /// The received versions that the device had never requested.
    pub versions_unrequested: usize,
    /// The versions in the device's `versions` messages. Pushes do not count.
    pub versions_uploaded: usize,
    /// The size of those versions as JSON.
    pub bytes_uploaded: usize,
}

/// The state that a device discards when it disconnects.
struct Socket {
    outbox: VecDeque<Message>,
    hellos: HelloSchedule,
    /// By collection.
    sessions: HashMap<Box<str>, Session>,
    wants: Wants,
    host_holds: Holds,
    matched_at: Option<Millis>,
}

impl Socket {
    fn has_requests(&self) -> bool {
        !self.sessions.is_empty() || !self.wants.is_empty()
    }
}

/// One device's copy of a space. It panics if the host sends an invalid message.
pub struct SyncClient {
    /// The version whose record keys the device accepts.
    pub protocol: Protocol,
    did: Did,
    initiates: bool,
    config: ClientConfig,
    holds: Holds,
    depth: Depth,
    store: Store,
    waiting: Waiting,
    /// The access changes whose dependents have not been tried since the history took them in.
    untried_changes: Vec<ContentId>,
    /// The versions that the device has refused, and does not request again.
    refused: HashSet<ContentId>,
    /// By collection: the missing versions that a stored version names as its `log.prev`.
    gaps: BTreeMap<Box<str>, BTreeSet<ContentId>>,
    pending: BTreeSet<ContentId>,
    is_synced: bool,
    socket: Option<Socket>,
    /// The latest time that the caller has given.
    now: Millis,
    last_request: u32,
    /// Every id that the device has requested.
    requested: HashSet<ContentId>,
    counters: Counters,
}

impl SyncClient {
    /// An empty, disconnected full copy. It initiates if `did` sorts before `host` (05 §6.2).
    pub fn new(did: Did, host: Did, config: ClientConfig) -> SyncClient {
        SyncClient {
            protocol: Protocol::LATEST,
            did,
            initiates: did < host,
            config,
            holds: Holds::All,
            depth: Depth::Full,
            store: Store::default(),
            waiting: Waiting::default(),
            untried_changes: Vec::new(),
            refused: HashSet::new(),
            gaps: BTreeMap::new(),
            pending: BTreeSet::new(),
            is_synced: false,
            socket: None,
            now: 0,
            last_request: 0,
            requested: HashSet::new(),
            counters: Counters::default(),
        }
    }

    /// Changes what the device keeps. Only a partial copy is limited to `collections` and `sys.*`.
    /// The next tick tells the host.
    pub fn set_copy(&mut self, kind: CopyKind, collections: &[&str]) {
        let names = collections.iter().map(|name| (*name).into());
        (self.holds, self.depth) = match kind {
            CopyKind::Full => (Holds::All, Depth::Full),
            CopyKind::Shallow => (Holds::All, Depth::Shallow),
            CopyKind::Partial => (Holds::Only(names.collect()), Depth::Full),
        };
        self.is_synced = false;
        if let Some(socket) = &mut self.socket {
            socket.hellos.announce_at(self.now);
        }
    }

    pub fn did(&self) -> Did {
        self.did
    }

    pub fn holds(&self) -> &Holds {
        &self.holds
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    pub fn has(&self, version: &Object) -> bool {
        self.has_id(&version_id(version))
    }

    pub fn has_id(&self, id: &ContentId) -> bool {
        self.store.contains(id)
    }

    /// The number of stored versions, without those that wait for a dependency.
    pub fn version_count(&self) -> usize {
        self.store.len()
    }

    /// The device's own writes that it does not yet count as kept by the host.
    pub fn pending(&self) -> &BTreeSet<ContentId> {
        &self.pending
    }

    /// Whether an exchange has ended since the device last connected or stored a version.
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// When a hello on the current socket last matched all the device's sums.
    pub fn matched_at(&self) -> Option<Millis> {
        self.socket.as_ref()?.matched_at
    }

    /// Starts on a new socket, which replaces any other. The next tick sends the first hello.
    pub fn connect(&mut self, now: Millis) {
        self.now = now;
        self.is_synced = false;
        self.socket = Some(Socket {
            outbox: VecDeque::new(),
            hellos: HelloSchedule::new(self.config.hellos, now),
            sessions: HashMap::new(),
            wants: Wants::default(),
            host_holds: Holds::All,
            matched_at: None,
        });
    }

    /// Drops the open requests and unsent messages. Versions, gaps and pending writes remain.
    pub fn disconnect(&mut self) {
        self.is_synced = false;
        self.socket = None;
    }

    /// Adds a version as if from an earlier sync. It replaces any other copy, whole or stub.
    pub fn store(&mut self, version: &Object) {
        self.store
            .insert(&Version::from_json(version.clone().into()).unwrap());
        self.is_synced = false;
    }

    /// Makes the device refuse a version.
    pub fn refuse(&mut self, version: &Object) {
        self.refused.insert(version_id(version));
    }

    /// Adds a pending write without pushing it.
    pub fn write_offline(&mut self, version: &Object) {
        self.store(version);
        self.pending.insert(version_id(version));
    }

    /// Adds a pending write, and pushes it if the device is connected.
    pub fn write(&mut self, version: &Object) {
        self.write_offline(version);
        if let Some(socket) = &self.socket
            && socket.host_holds.includes(text(version, "collection"))
        {
            let version = version.clone();
            self.send(Message::PushUpdate(PushUpdate { version }));
        }
    }

    /// Requests versions ahead of those in the queue. Panics if the device is not connected.
    pub fn want(&mut self, collection: &str, ids: &[ContentId]) {
        self.socket().wants.push_front(collection, ids);
        self.send_wants();
    }

    /// Handles a message from the host. Panics if the device is not connected.
    pub fn receive(&mut self, message: Message, now: Millis) {
        self.tick(now);
        self.counters.messages_received += 1;
        match message {
            Message::Hello(hello) => self.on_hello(&hello),
            Message::Reconcile(round) => self.on_reconcile(round),
            Message::Reconciled(answer) => self.on_reconciled(answer),
            Message::Want(want) => self.send_versions(Some(want.id), &mut want.ids.into()),
            Message::Versions(message) => self.on_versions(message.id, message.versions),
            Message::PushUpdate(push) => {
                self.counters.pushes_received += 1;
                self.on_versions(None, vec![push.version.into()]);
            }
            Message::Stored(stored) => self.pending.retain(|id| !stored.ids.contains(id)),
            Message::WantFile(_) | Message::File(_) | Message::FileDone(_) => {}
        }
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, now: Millis) {
        self.now = now;
        let Some(socket) = &mut self.socket else {
            return;
        };
        let is_announcement = socket.hellos.take_announcement(now);
        let is_heartbeat = socket.hellos.take_heartbeat(now);
        if is_heartbeat {
            socket.sessions.retain(|_, session| !session.is_stale(now));
            // An expired `want` confirms nothing, but it does end the exchange.
            if socket.wants.sweep(now) {
                self.send_wants();
                self.mark_synced_if_idle();
            }
        }
        if is_heartbeat || is_announcement {
            self.send_hello(false);
        }
    }

    /// When the next timer is due.
    pub fn next_tick(&self) -> Option<Millis> {
        self.socket.as_ref()?.hellos.next_due()
    }

    /// Takes the next message for the host.
    pub fn next_message(&mut self) -> Option<Message> {
        self.socket.as_mut()?.outbox.pop_front()
    }

    /// Takes all messages for the host, encoded.
    pub fn take_encoded(&mut self) -> Vec<Vec<u8>> {
        let did = self.did;
        let messages = std::iter::from_fn(|| self.next_message());
        messages.map(|message| encode(&did, &message)).collect()
    }

    /// A collection counts as level when its last request completes, whatever the answer contained.
    fn on_request_completed(&mut self, collection: &str) {
        let socket = self.socket();
        if !socket.sessions.contains_key(collection) && !socket.wants.has_collection(collection) {
            self.on_level(collection);
            if self.config.hellos != HelloPolicy::Minimal || !self.socket().has_requests() {
                self.send_hello(true);
            }
        }
        self.mark_synced_if_idle();
    }

    /// Confirms all pending writes to a collection, and requests its gaps again.
    fn on_level(&mut self, collection: &str) {
        self.pending
            .retain(|id| &*self.store.get(id).unwrap().collection != collection);
        if let Some(gaps) = self.gaps.get(collection) {
            let ids: Vec<_> = gaps.iter().copied().collect();
            self.want(collection, &ids);
        }
    }

    fn mark_synced_if_idle(&mut self) {
        if !self.socket().has_requests() && self.waiting.is_empty() {
            self.is_synced = true;
        }
    }

    fn fingerprints(&self) -> Fingerprints {
        self.store
            .sums(self.depth)
            .filter(|(name, _)| self.holds.includes(name))
            .map(|(name, sum)| (name.into(), Some(sum.fingerprint())))
            .collect()
    }

    fn send_hello(&mut self, reply: bool) {
        let hello = Hello {
            holds: self.holds.clone(),
            // Even if they are more than the device would accept itself.
            sums: self.fingerprints(),
            reply,
            depth: self.depth,
            checks_files: false,
            is_restoring: false,
            protocol: self.protocol,
            extent: Extent::Unstated,
        };
        self.send(Message::Hello(hello));
    }

    fn send_wants(&mut self) {
        let now = self.now;
        while self.socket().wants.can_open() {
            let id = self.next_request_id();
            let ids = self.socket().wants.open(id, now);
            self.requested.extend(&ids);
            self.send(Message::Want(Want { id, ids }));
        }
    }

    fn next_request_id(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId::from(self.last_request)
    }

    fn send(&mut self, message: Message) {
        self.socket().outbox.push_back(message);
    }

    fn socket(&mut self) -> &mut Socket {
        self.socket.as_mut().expect("the device is connected")
    }
}

fn is_stale(sent_at: Millis, now: Millis) -> bool {
    now > sent_at + REQUEST_TIMEOUT
}
