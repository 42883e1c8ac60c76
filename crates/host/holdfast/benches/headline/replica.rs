//! The sync state of a simulated device, which has one small collection. It follows 05 §6 and §7
//! with the reference client's timers, but validates nothing, so that it costs little CPU time.

use std::collections::HashMap;
use std::sync::LazyLock;

use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::envelope::{Envelope, Kind, write_sync};
use minca_sync::frame::Frame;
use minca_sync::item::Item;
use minca_sync::message::{
    Hello, Holds, MAX_IDS, Message, Reconcile, ReconcileReply, Reconciled, RequestId, write_hello,
    write_push_update, write_reconcile, write_reconciled, write_stored, write_versions, write_want,
};
use minca_sync::negentropy::{
    FrameLimit, IdDiff, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;
use minca_sync::sum::FINGERPRINT_BYTES;
use testkit::cluster::HOST_SEED;
use tokio::time::{Duration, Instant};

use crate::sockets::HELLO_INTERVAL;
use crate::tenant::COLLECTION;

/// The delay of the hello that follows a new version.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(100);
/// A heartbeat drops a request that has been unanswered for this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

static HOST: LazyLock<Did> = LazyLock::new(|| identity_key(&HOST_SEED).did());

pub(crate) struct Replica {
    did: Did,
    items: SortedItems,
    versions: HashMap<ContentId, LocalVersion>,
    next_heartbeat: Instant,
    next_request_id: u32,
    connection: Connection,
}

struct LocalVersion {
    encoded: Vec<u8>,
    added_at: Instant,
    acknowledged_at: Option<Instant>,
}

/// The state that a device discards with its socket.
#[derive(Default)]
struct Connection {
    outbox: Vec<Vec<u8>>,
    announce_at: Option<Instant>,
    /// When a hello from the host last matched this device's sum.
    level_at: Option<Instant>,
    request: Option<OpenRequest>,
    /// Whether a hello showed a difference while a request was open.
    must_reconcile_again: bool,
}

/// An unanswered `reconcile` or `want`.
struct OpenRequest {
    id: RequestId,
    sent_at: Instant,
    /// The differences that earlier rounds of the session found.
    found: IdDiff,
}

impl Replica {
    pub(crate) fn new(did: Did) -> Replica {
        Replica {
            did,
            items: SortedItems::new(),
            versions: HashMap::new(),
            // Real devices start at different times, so their heartbeats are not in step.
            next_heartbeat: Instant::now() + HELLO_INTERVAL.mul_f64(rand::random()),
            next_request_id: 0,
            connection: Connection::default(),
        }
    }

    /// When the host last showed that it has the same versions, on the current socket.
    pub(crate) fn level_at(&self) -> Option<Instant> {
        self.connection.level_at
    }

    /// When this device wrote or received a version.
    pub(crate) fn added_at(&self, id: ContentId) -> Option<Instant> {
        Some(self.versions.get(&id)?.added_at)
    }

    /// When the host sent `stored` for a version.
    pub(crate) fn acknowledged_at(&self, id: ContentId) -> Option<Instant> {
        self.versions.get(&id)?.acknowledged_at
    }

    /// Removes and returns the messages to send.
    pub(crate) fn take_output(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.connection.outbox)
    }

    /// Discards the pushes that were queued without a socket. Reconciliation recovers them.
    pub(crate) fn on_connected(&mut self) {
        self.connection = Connection::default();
        self.skip_past_heartbeats();
        self.send_hello(HelloKind::Announcement);
    }

    pub(crate) fn on_disconnected(&mut self) {
        self.connection = Connection::default();
    }

    /// Stores and pushes one of this device's own versions.
    pub(crate) fn write(&mut self, version: &Version) {
        self.add(version);
        self.send(|out| write_push_update(out, &version.encode()));
    }

    /// Sends a hello if one is due, and returns the time of the next call.
    pub(crate) fn tick(&mut self) -> Instant {
        let now = Instant::now();
        let is_heartbeat = self.next_heartbeat <= now;
        if is_heartbeat {
            self.skip_past_heartbeats();
            self.connection
                .request
                .take_if(|request| request.sent_at + REQUEST_TIMEOUT <= now);
        }
        let announcement = self.connection.announce_at.take_if(|due| *due <= now);
        if is_heartbeat || announcement.is_some() {
            self.send_hello(HelloKind::Announcement);
        }
        match self.connection.announce_at {
            Some(due) => due.min(self.next_heartbeat),
            None => self.next_heartbeat,
        }
    }

    /// Handles a binary message from the host.
    pub(crate) fn on_message(&mut self, bytes: &[u8]) {
        let envelope = Envelope::parse(Frame::Binary(bytes)).unwrap().unwrap();
        if envelope.kind != Kind::Sync {
            return;
        }
        match Message::from_json(envelope.payload).unwrap() {
            Message::Hello(hello) => self.on_hello(&hello),
            Message::Reconcile(round) => self.on_reconcile(round),
            Message::Reconciled(response) => self.on_reconciled(response),
            Message::Want(want) => self.send_versions(Some(want.id), &want.ids),
            Message::Versions(batch) => {
                self.receive(batch.versions);
                if batch.id.and_then(|id| self.take_request(id)).is_some() {
                    self.finish_exchange();
                }
            }
            Message::PushUpdate(push) => self.receive(vec![push.version.into()]),
            Message::Stored(stored) => {
                for id in stored.ids {
                    if let Some(version) = self.versions.get_mut(&id) {
                        version.acknowledged_at.get_or_insert_with(Instant::now);
                    }
                }
            }
            Message::WantFile(_) | Message::File(_) | Message::FileDone(_) => {}
        }
    }

    fn on_hello(&mut self, hello: &Hello) {
        if hello.sums.get(COLLECTION).copied().flatten() == self.fingerprint() {
            self.connection.level_at = Some(Instant::now());
        } else if self.did < *HOST {
            self.start_session();
        } else if !hello.reply {
            self.send_hello(HelloKind::Reply);
        }
    }

    fn start_session(&mut self) {
        self.connection.must_reconcile_again = self.connection.request.is_some();
        if self.connection.request.is_none() {
            let id = self.new_request_id();
            let message = initiate(&self.items).unwrap();
            self.send_round(id, &message, IdDiff::default());
        }
    }

    fn send_round(&mut self, id: RequestId, message: &[u8], found: IdDiff) {
        self.send(|out| write_reconcile(out, id, COLLECTION, Depth::Full, message));
        self.open_request(id, found);
    }

    fn on_reconcile(&mut self, round: Reconcile) {
        let mut responder = Responder::new(round.message.unwrap(), FrameLimit::SYNC).unwrap();
        let ResponderStep::Done(response) = responder.step(&self.items) else {
            unreachable!("all items are in memory");
        };
        self.send(|out| write_reconciled(out, round.id, &response));
    }

    fn on_reconciled(&mut self, response: Reconciled) {
        let Some(request) = self.take_request(response.id) else {
            return;
        };
        let mut found = request.found;
        let next_round = match response.reply {
            ReconcileReply::Message(message) => self.compare(message, &mut found),
            ReconcileReply::NotHeld | ReconcileReply::Unreadable => None,
        };
        match next_round {
            Some(message) => self.send_round(request.id, &message, found),
            None => self.transfer(&found),
        }
    }

    /// Adds the differences in the host's `message` to `found`. Returns the next round's message.
    fn compare(&self, message: Vec<u8>, found: &mut IdDiff) -> Option<Vec<u8>> {
        let mut initiator = Initiator::new(message, FrameLimit::SYNC).unwrap();
        let mut add = |diff: IdDiff| {
            found.have.extend(diff.have);
            found.need.extend(diff.need);
        };
        loop {
            match initiator.step(&self.items) {
                InitiatorStep::NeedsItems(_) => unreachable!("all items are in memory"),
                InitiatorStep::Found(diff) => add(diff),
                InitiatorStep::Done { diff, next } => {
                    add(diff);
                    return next;
                }
            }
        }
    }

    /// Sends and requests one message of versions each. The next hello finds any others.
    fn transfer(&mut self, found: &IdDiff) {
        let [have, need] = [&found.have, &found.need].map(|digests| {
            let digests = digests.iter().copied().take(MAX_IDS);
            digests.map(ContentId::from_digest).collect::<Vec<_>>()
        });
        if !have.is_empty() {
            self.send_versions(None, &have);
        }
        if need.is_empty() {
            self.finish_exchange();
        } else {
            let id = self.new_request_id();
            self.send(|out| write_want(out, id, &need));
            self.open_request(id, IdDiff::default());
        }
    }

    fn finish_exchange(&mut self) {
        self.send_hello(HelloKind::Reply);
        if self.connection.must_reconcile_again {
            self.start_session();
        }
    }

    fn receive(&mut self, versions: Vec<Value>) {
        let mut ids = Vec::new();
        for version in versions {
            let version = Version::from_json(version).unwrap();
            self.add(&version);
            ids.push(version.id());
        }
        if !ids.is_empty() {
            self.send(|out| write_stored(out, &ids));
        }
    }

    fn add(&mut self, version: &Version) {
        let (timestamp, id) = version.item();
        if !self.items.insert(Item { timestamp, id }) {
            return;
        }
        let now = Instant::now();
        let local = LocalVersion {
            encoded: version.encode(),
            added_at: now,
            acknowledged_at: None,
        };
        self.versions.insert(version.id(), local);
        self.connection
            .announce_at
            .get_or_insert(now + ANNOUNCEMENT_DELAY);
    }

    fn new_request_id(&mut self) -> RequestId {
        self.next_request_id += 1;
        RequestId::from(self.next_request_id)
    }

    fn open_request(&mut self, id: RequestId, found: IdDiff) {
        let sent_at = Instant::now();
        self.connection.request = Some(OpenRequest { id, sent_at, found });
    }

    fn take_request(&mut self, id: RequestId) -> Option<OpenRequest> {
        self.connection.request.take_if(|request| request.id == id)
    }

    fn skip_past_heartbeats(&mut self) {
        while self.next_heartbeat <= Instant::now() {
            self.next_heartbeat += HELLO_INTERVAL;
        }
    }

    /// `None` if the collection is empty, because a hello then omits it.
    fn fingerprint(&self) -> Option<[u8; FINGERPRINT_BYTES]> {
        let sum = self.items.total();
        (sum.count() > 0).then(|| sum.fingerprint())
    }

    fn send_hello(&mut self, kind: HelloKind) {
        let sums = self.fingerprint().map(|sum| (COLLECTION, sum));
        self.send(|out| write_hello(out, &Holds::All, sums, kind == HelloKind::Reply));
    }

    fn send_versions(&mut self, request: Option<RequestId>, ids: &[ContentId]) {
        let versions = ids.iter().filter_map(|id| self.versions.get(id));
        let encoded = versions.map(|version| version.encoded.as_slice());
        let message = write_sync(&self.did, |out| write_versions(out, request, encoded));
        self.connection.outbox.push(message);
    }

    fn send(&mut self, payload: impl FnOnce(&mut Vec<u8>)) {
        self.connection.outbox.push(write_sync(&self.did, payload));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HelloKind {
    /// The host answers it.
    Announcement,
    Reply,
}
