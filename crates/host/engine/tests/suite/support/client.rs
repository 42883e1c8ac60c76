//! A model of the reference client's sync: when it sends hellos, requests versions, counts as
//! synced and confirms writes (05 §6, §9). It validates nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use engine::{Event, Millis, PeerId, PeerMessage};
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use minca_record::version::Version;
use minca_sync::item::Item;
use minca_sync::message::{
    Hello, Holds, Message, PushUpdate, Reconcile, ReconcileReply, Reconciled, RequestId, Versions,
    Want,
};
use minca_sync::negentropy::{FrameLimit, Initiator, InitiatorStep, SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::signer::{text, version_id};

use super::host::Host;
use super::responder::{answer, did_after};

/// The client gives up on all its requests whenever the time is a multiple of this.
pub const HEARTBEAT: Millis = 30_000;
const MAX_WANTS_IN_FLIGHT: usize = 4;

/// A reconciliation that the client initiated.
struct Session {
    collection: String,
    /// A snapshot from the start of the session.
    items: SortedItems,
    have: Vec<ContentId>,
    need: Vec<ContentId>,
    /// Whether a hello arrived meanwhile, which makes the client reconcile again at once.
    repeats: bool,
}

pub struct Client {
    pub holds: Holds,
    /// Simulated time per step. The client sends one message in each.
    pub step_millis: Millis,
    depth: Depth,
    /// Local writes that are not yet confirmed as stored.
    pub pending: BTreeSet<ContentId>,
    pub is_synced: bool,
    pub versions_sent: usize,
    pub versions_received: usize,
    /// The received versions that the client had not asked for.
    pub versions_unrequested: usize,
    pub messages_received: usize,
    peer: u64,
    initiates: bool,
    versions: BTreeMap<ContentId, (Item, Object)>,
    sessions: HashMap<RequestId, Session>,
    /// The collection and ids of each `want` in flight.
    wants: HashMap<RequestId, (String, Vec<ContentId>)>,
    /// The collection and ids of each `want` that waits for its turn.
    want_queue: VecDeque<(String, Vec<ContentId>)>,
    /// Every id that the client has asked for.
    requested: BTreeSet<ContentId>,
    last_request: u32,
    outbox: VecDeque<Message>,
    hello_at: Millis,
}

impl Client {
    pub fn connect(host: &mut Host, peer: u64, initiates: bool) -> Client {
        host.join(peer, did_after(host.node, !initiates));
        Client {
            peer,
            ..Client::new(initiates)
        }
    }

    /// A client without a [`Host`], whose caller carries its messages and runs its timers.
    pub fn new(initiates: bool) -> Client {
        Client {
            holds: Holds::All,
            step_millis: 10,
            depth: Depth::Full,
            pending: BTreeSet::new(),
            is_synced: false,
            versions_sent: 0,
            versions_received: 0,
            versions_unrequested: 0,
            messages_received: 0,
            peer: 0,
            initiates,
            versions: BTreeMap::new(),
            sessions: HashMap::new(),
            wants: HashMap::new(),
            want_queue: VecDeque::new(),
            requested: BTreeSet::new(),
            last_request: 0,
            outbox: VecDeque::new(),
            hello_at: 0,
        }
    }

    pub fn has(&self, version: &Object) -> bool {
        self.versions.contains_key(&version_id(version))
    }

    /// The number of distinct versions that the client has.
    pub fn version_count(&self) -> usize {
        self.versions.len()
    }

    /// Stores a version, replacing any earlier copy (whole or stub).
    pub fn store(&mut self, version: &Object) {
        let (timestamp, id) = Version::from_json(version.clone().into()).unwrap().item();
        self.versions.insert(
            version_id(version),
            (Item { timestamp, id }, version.clone()),
        );
        self.is_synced = false;
    }

    pub fn write_offline(&mut self, version: &Object) {
        self.store(version);
        self.pending.insert(version_id(version));
    }

    pub fn write(&mut self, version: &Object) {
        self.write_offline(version);
        let version = version.clone();
        self.outbox
            .push_back(Message::PushUpdate(PushUpdate { version }));
    }

    /// Requests versions. Like the reference client, it skips only the ids that are still queued,
    /// not those in flight or already received.
    pub fn want(&mut self, collection: &str, ids: &[ContentId]) {
        let queued: BTreeSet<_> = self.want_queue.iter().flat_map(|(_, ids)| ids).collect();
        let ids: Vec<_> = ids
            .iter()
            .filter(|id| !queued.contains(id))
            .copied()
            .collect();
        for batch in ids.chunks(200) {
            self.want_queue
                .push_back((collection.to_owned(), batch.to_vec()));
        }
        self.send_wants();
    }

    /// Switches the sync depth and schedules an immediate hello.
    pub fn set_depth(&mut self, depth: Depth) {
        (self.depth, self.is_synced, self.hello_at) = (depth, false, 0);
    }

    /// Syncs with the host for `duration` of simulated time.
    pub fn run(&mut self, host: &mut Host, duration: Millis) {
        for _ in 0..duration / self.step_millis {
            self.step(host);
            while host.step() {}
        }
    }

    /// Advances one step without running the host's pending effects.
    pub fn step(&mut self, host: &mut Host) {
        host.now += self.step_millis;
        if host.engine.next_wake().is_some_and(|at| at <= host.now) {
            host.event(Event::Tick);
        }
        if host.now.is_multiple_of(HEARTBEAT) {
            self.abandon_requests();
        }
        self.send_due_hello(host.now);
        for message in host.take_sent(self.peer) {
            if let PeerMessage::Sync(message) = message {
                self.messages_received += 1;
                self.receive(message, host.now);
            }
        }
        if let Some(message) = self.outbox.pop_front() {
            host.receive_sync(self.peer, message);
        }
        assert!(
            host.closed
                .iter()
                .all(|(peer, _)| *peer != PeerId(self.peer))
        );
    }

    /// Forgets the state of the previous socket, and schedules an immediate hello.
    pub fn reset_socket(&mut self) {
        self.sessions.clear();
        self.wants.clear();
        self.want_queue.clear();
        self.outbox.clear();
        self.hello_at = 0;
    }

    /// Gives up on the requests in flight.
    pub fn abandon_requests(&mut self) {
        self.sessions.clear();
        self.wants.clear();
        self.send_wants();
    }

    /// When [`Client::send_due_hello`] next sends a hello.
    pub fn next_hello(&self) -> Millis {
        self.hello_at
    }

    pub fn send_due_hello(&mut self, now: Millis) {
        if self.hello_at <= now {
            self.hello_at = now + HEARTBEAT;
            self.send_hello(false);
        }
    }

    /// Takes the next message for the host.
    pub fn next_message(&mut self) -> Option<Message> {
        self.outbox.pop_front()
    }

    pub fn receive(&mut self, message: Message, now: Millis) {
        match message {
            Message::Hello(hello) => self.receive_hello(&hello),
            Message::Reconcile(round) => {
                assert_eq!(round.depth, self.depth);
                let items = self.items(round.collection.as_deref().unwrap());
                self.outbox.push_back(answer(round, &items));
            }
            Message::Reconciled(round) => self.receive_round(round),
            Message::Want(want) => self.send_versions(Some(want.id), &want.ids),
            Message::Versions(message) => {
                for version in &message.versions {
                    self.ingest(version.as_object().unwrap(), now);
                }
                if let Some(id) = message.id {
                    self.end_want(id, message.versions.len());
                }
            }
            Message::PushUpdate(push) => self.ingest(&push.version, now),
            Message::Stored(stored) => self.pending.retain(|id| !stored.ids.contains(id)),
            other => panic!("unexpected message: {other:?}"),
        }
    }

    fn ingest(&mut self, version: &Object, now: Millis) {
        self.store(version);
        self.versions_received += 1;
        self.versions_unrequested += usize::from(!self.requested.contains(&version_id(version)));
        self.hello_at = self.hello_at.min(now + 100);
    }

    fn receive_hello(&mut self, hello: &Hello) {
        assert_eq!(hello.depth, Depth::Full, "the host never asks");
        let ours = self.sums();
        let names = ours.keys().chain(hello.sums.keys());
        let (level, differing): (BTreeSet<_>, BTreeSet<_>) = names
            .filter(|name| self.holds.includes(name) && hello.holds.includes(name))
            .partition(|name| ours.get(*name) == hello.sums.get(*name));
        level.into_iter().for_each(|name| self.confirm(name));
        if differing.is_empty() {
            self.is_synced |= self.is_idle();
        } else if self.initiates {
            for name in differing {
                self.start_session(name);
            }
        } else if !hello.reply {
            self.send_hello(true);
        }
    }

    fn start_session(&mut self, collection: &str) {
        let mut sessions = self.sessions.values_mut();
        if let Some(running) = sessions.find(|session| session.collection == collection) {
            running.repeats = true;
            return;
        }
        let session = Session {
            collection: collection.to_owned(),
            items: self.items(collection),
            have: Vec::new(),
            need: Vec::new(),
            repeats: false,
        };
        let id = self.next_request();
        let message = initiate(&session.items).unwrap();
        self.send_round(id, session, message);
    }

    fn receive_round(&mut self, Reconciled { id, reply }: Reconciled) {
        let Some(mut session) = self.sessions.remove(&id) else {
            return;
        };
        let ReconcileReply::Message(message) = reply else {
            self.end_session(session);
            self.is_synced |= self.is_idle();
            return;
        };
        let mut round = Initiator::new(message, FrameLimit::SYNC).unwrap();
        let InitiatorStep::Done { diff: found, next } = round.step(&session.items) else {
            panic!("too many differences for this model");
        };
        session
            .have
            .extend(found.have.into_iter().map(ContentId::from_digest));
        session
            .need
            .extend(found.need.into_iter().map(ContentId::from_digest));
        if let Some(message) = next {
            return self.send_round(id, session, message);
        }
        let collection = session.collection.clone();
        self.end_session(session);
        self.complete_request(&collection);
    }

    /// Transfers what the session found, however it ended.
    fn end_session(&mut self, mut session: Session) {
        session.need.reverse();
        self.want(&session.collection, &session.need);
        for ids in session.have.chunks(200) {
            self.send_versions(None, ids);
        }
        if session.repeats {
            self.start_session(&session.collection);
        }
    }

    fn send_wants(&mut self) {
        while self.wants.len() < MAX_WANTS_IN_FLIGHT
            && let Some((collection, ids)) = self.want_queue.pop_front()
        {
            let id = self.next_request();
            self.requested.extend(&ids);
            self.wants.insert(id, (collection, ids.clone()));
            self.outbox.push_back(Message::Want(Want { id, ids }));
        }
    }

    /// Ends a `want` that was answered with `count` versions, and asks again for any others.
    fn end_want(&mut self, id: RequestId, count: usize) {
        let Some((collection, mut ids)) = self.wants.remove(&id) else {
            return;
        };
        if (1..ids.len()).contains(&count) {
            self.want_queue
                .push_front((collection.clone(), ids.split_off(count)));
        }
        self.send_wants();
        self.complete_request(&collection);
    }

    fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId::from(self.last_request)
    }

    /// Confirms the writes to a collection if its last request has just completed.
    fn complete_request(&mut self, collection: &str) {
        if self.busy_collections().all(|name| name != collection) {
            self.confirm(collection);
            self.send_hello(true);
        }
        self.is_synced |= self.is_idle();
    }

    fn is_idle(&self) -> bool {
        self.busy_collections().next().is_none()
    }

    fn busy_collections(&self) -> impl Iterator<Item = &str> {
        let reconciling = self.sessions.values().map(|session| &session.collection);
        let wants = self.wants.values().chain(&self.want_queue);
        let wanting = wants.map(|(collection, _)| collection);
        reconciling.chain(wanting).map(String::as_str)
    }

    fn confirm(&mut self, collection: &str) {
        self.pending
            .retain(|id| text(&self.versions[id].1, "collection") != collection);
    }

    fn items(&self, collection: &str) -> SortedItems {
        let versions = self.versions.values();
        let versions = versions.filter(|(_, version)| text(version, "collection") == collection);
        let seq = |version: &Object| version.get("seq").and_then(Value::as_f64).unwrap();
        let mut latest: HashMap<&str, f64> = HashMap::new();
        for (_, version) in versions.clone() {
            let latest = latest.entry(text(version, "key")).or_default();
            *latest = latest.max(seq(version));
        }
        let is_current = |version: &Object| {
            version.get("body").is_some() && seq(version) >= latest[text(version, "key")]
        };
        let is_shallow = |version: &Object| {
            seq(version) < 1.0 || version.get("deleted").is_some() || is_current(version)
        };
        let versions =
            versions.filter(|(_, version)| self.depth == Depth::Full || is_shallow(version));
        versions.map(|(item, _)| *item).collect()
    }

    fn sums(&self) -> BTreeMap<Box<str>, Option<[u8; 16]>> {
        let names = self
            .versions
            .values()
            .map(|(_, version)| text(version, "collection"));
        let sum = |name: &str| (name.into(), Some(self.items(name).total().fingerprint()));
        names
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(sum)
            .collect()
    }

    fn send_hello(&mut self, reply: bool) {
        self.outbox.push_back(Message::Hello(Hello {
            checks_files: false,
            holds: self.holds.clone(),
            sums: self.sums(),
            reply,
            depth: self.depth,
        }));
    }

    fn send_round(&mut self, id: RequestId, session: Session, message: Vec<u8>) {
        self.outbox.push_back(Message::Reconcile(Reconcile {
            id,
            collection: Some(session.collection.as_str().into()),
            message: Some(message),
            depth: self.depth,
        }));
        self.sessions.insert(id, session);
    }

    fn send_versions(&mut self, id: Option<RequestId>, ids: &[ContentId]) {
        let found = ids.iter().filter_map(|id| self.versions.get(id));
        let versions: Vec<Value> = found.map(|(_, version)| version.clone().into()).collect();
        self.versions_sent += versions.len();
        self.outbox
            .push_back(Message::Versions(Versions { id, versions }));
    }
}
