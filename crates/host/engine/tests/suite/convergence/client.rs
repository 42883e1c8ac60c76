//! A model of the real client's sync behaviour (05 §6–8). It tracks dependencies but checks no
//! signatures or permissions, and sends no periodic hellos.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::envelope::write_sync;
use minca_sync::item::Item;
use minca_sync::message::{
    Hello, Holds, MAX_HELLO_COLLECTIONS, MAX_IDS, Message, ReconcileReply, RequestId, is_system,
    write_hello, write_reconcile, write_reconciled, write_stored, write_versions, write_want,
};
use minca_sync::negentropy::{
    FrameLimit, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;

const MIB: usize = 1 << 20;

#[derive(Default)]
struct Session {
    collection: String,
    have: Vec<ContentId>,
    need: Vec<ContentId>,
}

pub struct Client {
    pub did: Did,
    /// Bytes of versions per message. Older clients have no limit.
    pub message_bytes: usize,
    pub versions: HashMap<ContentId, Version>,
    pub connection: Connection,
    initiates: bool,
    items: BTreeMap<String, SortedItems>,
    waiting: HashSet<ContentId>,
    dependents: HashMap<ContentId, Vec<Version>>,
}

/// State that is lost on a disconnect.
#[derive(Default)]
pub struct Connection {
    pub outbox: VecDeque<Vec<u8>>,
    requests: u32,
    sessions: HashMap<RequestId, Session>,
    /// Collections with a session or its upload in progress, and whether to repeat the session.
    busy: HashMap<String, bool>,
    uploads: VecDeque<(String, VecDeque<ContentId>)>,
    want_queue: VecDeque<Vec<ContentId>>,
    wants: HashMap<RequestId, Vec<ContentId>>,
    wanted: HashSet<ContentId>,
    hello_at: Option<u64>,
    hello_offset: usize,
    owes_reply: bool,
}

impl Client {
    pub fn new(did: Did, host: Did, versions: &[Version]) -> Client {
        let mut client = Client {
            did,
            message_bytes: MIB,
            versions: HashMap::new(),
            connection: Connection::default(),
            initiates: did < host,
            items: BTreeMap::new(),
            waiting: HashSet::new(),
            dependents: HashMap::new(),
        };
        client.store(versions.to_vec());
        client
    }

    pub fn connect(&mut self) {
        self.connection = Connection::default();
        self.hello(false);
    }

    pub fn is_idle(&self) -> bool {
        let connection = &self.connection;
        connection.busy.is_empty() && connection.wanted.is_empty() && connection.outbox.is_empty()
    }

    pub fn receive(&mut self, message: Message, now: u64) {
        match message {
            Message::Hello(hello) => self.compare(&hello),
            Message::Reconcile(round) => {
                let items = self
                    .items
                    .entry(round.collection.unwrap().into())
                    .or_default();
                let mut responder =
                    Responder::new(round.message.unwrap(), FrameLimit::SYNC).unwrap();
                let ResponderStep::Done(answer) = responder.step(items) else {
                    panic!("all items are in memory");
                };
                self.send(|out| write_reconciled(out, round.id, &answer));
            }
            Message::Reconciled(answer) => self.continue_session(answer.id, answer.reply),
            Message::Want(want) => self.send_versions(Some(want.id), &mut want.ids.into()),
            Message::PushUpdate(push) => self.ingest(vec![push.version.into()], now),
            Message::Versions(answer) => {
                let count = answer.versions.len();
                self.ingest(answer.versions, now);
                let connection = &mut self.connection;
                let mut ids = answer
                    .id
                    .and_then(|id| connection.wants.remove(&id))
                    .unwrap_or_default();
                if (1..ids.len()).contains(&count) {
                    connection.want_queue.push_front(ids.split_off(count));
                }
                for id in &ids {
                    connection.wanted.remove(id);
                }
            }
            _ => {}
        }
    }

    /// Sends queued requests, uploads while the socket's backlog is short, and due hellos.
    pub fn poll(&mut self, now: u64) {
        while self.connection.wants.len() < 4
            && let Some(ids) = self.connection.want_queue.pop_front()
        {
            let id = self.next_request();
            self.send(|out| write_want(out, id, &ids));
            self.connection.wants.insert(id, ids);
        }
        while self.connection.outbox.iter().map(Vec::len).sum::<usize>() <= MIB
            && let Some((collection, mut ids)) = self.connection.uploads.pop_front()
        {
            if !ids.is_empty() {
                self.send_versions(None, &mut ids);
                self.connection.uploads.push_front((collection, ids));
            } else if self.connection.busy.remove(&collection) == Some(true) {
                self.start_session(collection);
            }
        }
        // The real client sends these replies without coalescing, which no host can compensate for.
        if self.is_idle() && std::mem::take(&mut self.connection.owes_reply) {
            self.hello(true);
        }
        if self.connection.hello_at.take_if(|at| *at <= now).is_some() {
            self.hello(false);
        }
    }

    fn compare(&mut self, hello: &Hello) {
        let ours = self.sums();
        let names: BTreeSet<&str> = hello
            .sums
            .keys()
            .map(|name| &**name)
            .chain(ours.keys().map(String::as_str))
            .collect();
        let differs =
            |name: &&str| hello.sums.get(*name).copied().flatten() != ours.get(*name).copied();
        let mut differing: Vec<&str> = names.into_iter().filter(differs).collect();
        differing.sort_by_key(|name| !is_system(name));
        if self.initiates {
            for name in differing {
                self.start_session(name.to_owned());
            }
        } else if !differing.is_empty() && !hello.reply {
            self.hello(true);
        }
    }

    fn start_session(&mut self, collection: String) {
        if let Some(repeat) = self.connection.busy.get_mut(&collection) {
            *repeat = true;
            return;
        }
        let id = self.next_request();
        let message = initiate(self.items.entry(collection.clone()).or_default()).unwrap();
        self.send(|out| write_reconcile(out, id, &collection, Depth::Full, &message));
        self.connection.busy.insert(collection.clone(), false);
        self.connection.sessions.insert(
            id,
            Session {
                collection,
                ..Session::default()
            },
        );
    }

    fn continue_session(&mut self, id: RequestId, answer: ReconcileReply) {
        let mut session = self.connection.sessions.remove(&id).unwrap();
        if let ReconcileReply::Message(message) = answer
            && let Some(next) = self.round(&mut session, message)
        {
            self.send(|out| write_reconcile(out, id, &session.collection, Depth::Full, &next));
            self.connection.sessions.insert(id, session);
            return;
        }
        // Newest first, with each record's versions together.
        session.need.reverse();
        session.have.reverse();
        let mut positions = HashMap::new();
        for (position, id) in session.have.iter().enumerate() {
            positions.entry(self.versions[id].key()).or_insert(position);
        }
        session
            .have
            .sort_by_cached_key(|id| positions[self.versions[id].key()]);
        self.want(session.need);
        self.connection
            .uploads
            .push_back((session.collection, session.have.into()));
        self.connection.owes_reply = true;
    }

    fn round(&self, session: &mut Session, message: Vec<u8>) -> Option<Vec<u8>> {
        let mut round = Initiator::new(message, FrameLimit::SYNC).unwrap();
        loop {
            let (found, next) = match round.step(&self.items[&session.collection]) {
                InitiatorStep::NeedsItems(_) => panic!("all items are in memory"),
                InitiatorStep::Found(found) => (found, None),
                InitiatorStep::Done { diff: found, next } => (found, Some(next)),
            };
            session
                .have
                .extend(found.have.into_iter().map(ContentId::from_digest));
            session
                .need
                .extend(found.need.into_iter().map(ContentId::from_digest));
            if let Some(next) = next {
                return next;
            }
        }
    }

    fn want(&mut self, mut ids: Vec<ContentId>) {
        ids.retain(|id| {
            !self.versions.contains_key(id)
                && !self.waiting.contains(id)
                && self.connection.wanted.insert(*id)
        });
        self.connection
            .want_queue
            .extend(ids.chunks(MAX_IDS).map(<[_]>::to_vec));
    }

    fn ingest(&mut self, versions: Vec<Value>, now: u64) {
        let mut versions: Vec<_> = versions
            .into_iter()
            .map(|version| Version::from_json(version).unwrap())
            .collect();
        versions.retain(|version| {
            !self.versions.contains_key(&version.id()) && self.waiting.insert(version.id())
        });
        let chains = versions
            .iter()
            .flat_map(|version| [version.prev(), version.genesis()])
            .flatten()
            .collect();
        let stored = self.store(versions);
        self.want(chains);
        if !stored.is_empty() {
            self.send(|out| write_stored(out, &stored));
            // Scaled so that the model's own hellos do not dominate the traffic.
            self.connection
                .hello_at
                .get_or_insert(now + 100 + 5 * self.items.len() as u64);
        }
    }

    fn store(&mut self, mut versions: Vec<Version>) -> Vec<ContentId> {
        let mut stored = Vec::new();
        let mut items: HashMap<String, Vec<Item>> = HashMap::new();
        while let Some(version) = versions.pop() {
            let mut dependencies = version.seen().iter().copied().chain(version.prev());
            if let Some(missing) = dependencies.find(|id| !self.versions.contains_key(id)) {
                self.dependents.entry(missing).or_default().push(version);
                continue;
            }
            let (timestamp, id) = version.item();
            items
                .entry(version.collection().into())
                .or_default()
                .push(Item { timestamp, id });
            versions.extend(self.dependents.remove(&version.id()).unwrap_or_default());
            self.waiting.remove(&version.id());
            stored.push(version.id());
            self.versions.insert(version.id(), version);
        }
        for (collection, items) in items {
            self.items.entry(collection).or_default().insert_all(items);
        }
        stored
    }

    /// Sends one message's worth from the front of `ids`.
    fn send_versions(&mut self, request: Option<RequestId>, ids: &mut VecDeque<ContentId>) {
        let mut versions = Vec::new();
        let mut bytes = 0;
        while versions.len() < MAX_IDS
            && bytes < self.message_bytes
            && let Some(id) = ids.pop_front()
        {
            let version = self.versions[&id].canonical();
            bytes += version.len();
            versions.push(version);
        }
        self.send(|out| write_versions(out, request, versions.iter().map(Vec::as_slice)));
    }

    fn sums(&self) -> BTreeMap<String, [u8; 16]> {
        let used = self
            .items
            .iter()
            .filter(|(_, items)| !items.as_slice().is_empty());
        used.map(|(name, items)| (name.clone(), items.total().fingerprint()))
            .collect()
    }

    /// Collections that do not fit in one hello are named in rotation.
    fn hello(&mut self, reply: bool) {
        let sums = self.sums();
        let count = sums.len().min(MAX_HELLO_COLLECTIONS);
        let offset = self.connection.hello_offset % sums.len().max(1);
        self.connection.hello_offset = offset + count;
        let page = sums.iter().cycle().skip(offset).take(count);
        let page = page.map(|(name, sum)| (name.as_str(), *sum));
        self.send(|out| write_hello(out, &Holds::All, page, reply));
    }

    fn next_request(&mut self) -> RequestId {
        self.connection.requests += 1;
        self.connection.requests.into()
    }

    fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.connection
            .outbox
            .push_back(write_sync(&self.did, write));
    }
}
