//! A device with the reference client's sockets and timers. [`SyncClient`] models its sync.
//!
//! The device sends one `who` per socket, redials with backoff, and never leaves a silent socket.

use engine::Millis;
use link::SocketId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_sync::message::{Holds, Message, RequestId};
use rand::RngExt;
use testkit::signer::{text, version_id};
use testkit::sync_client::{
    ClientConfig, CopyKind, HEARTBEAT, HelloPolicy, SyncClient, carried_versions, encode,
};

use super::agenda::Step;
use super::checks::{Milestone, Violation};
use super::fixture::{FOUNDER, Initiator, OTHER_COLLECTION, SHARED_COLLECTION};
use super::front::{Content, FrontInput, Handshake, SocketInput};
use super::world::Context;

const FIRST_BACKOFF: Millis = 1_000;
const MAX_BACKOFF: Millis = 30_000;

#[derive(Debug)]
pub enum DeviceInput {
    /// The app starts, if it is not running.
    Start,
    Redial,
    Timer,
    Welcome(SocketId),
    Message(SocketId, Message),
    Closed(SocketId),
}

/// A request that the device has sent.
struct SentRequest {
    id: RequestId,
    /// The number of writes that preceded the request on its socket.
    earlier_writes: usize,
}

struct Socket {
    id: SocketId,
    is_welcomed: bool,
    /// The versions that the device has sent without being asked, in order.
    writes: Vec<ContentId>,
    requests: Vec<SentRequest>,
}

pub struct Device {
    index: usize,
    session: Did,
    kind: CopyKind,
    client: SyncClient,
    /// The one-way delay to the front-end.
    latency: Millis,
    is_running: bool,
    socket: Option<Socket>,
    backoff: Millis,
    timer_at: Option<Millis>,
    records_written: usize,
}

impl Device {
    pub fn new(index: usize, context: &mut Context<'_>) -> Device {
        let initiator = context.choose(&[Initiator::Device, Initiator::Host]);
        let session = context.fixture.accounts[index].session(initiator);
        let phase = context.rng.random_range(0..HEARTBEAT);
        let config = ClientConfig {
            hellos: HelloPolicy::Upstream { phase },
            ..ClientConfig::default()
        };
        let mut client = SyncClient::new(session, context.fixture.host, config);
        let collections: &[&str] = match index {
            FOUNDER => &[SHARED_COLLECTION, OTHER_COLLECTION],
            _ => &[SHARED_COLLECTION],
        };
        let kind = context.choose(&CopyKind::ALL);
        client.set_copy(kind, collections);
        Device {
            index,
            session,
            kind,
            client,
            latency: context.choose(&[1, 20, 150]),
            is_running: false,
            socket: None,
            backoff: FIRST_BACKOFF,
            timer_at: None,
            records_written: 0,
        }
    }

    pub fn is_running(&self) -> bool {
        self.is_running
    }

    fn is_connected(&self) -> bool {
        self.socket
            .as_ref()
            .is_some_and(|socket| socket.is_welcomed)
    }

    pub fn handle(&mut self, input: DeviceInput, context: &mut Context<'_>) {
        let current = self.socket.as_ref().map(|socket| socket.id);
        match input {
            DeviceInput::Start => {
                self.is_running = true;
                self.dial(context);
            }
            DeviceInput::Redial => self.dial(context),
            DeviceInput::Timer => self.timer_at = self.timer_at.filter(|at| *at > context.now()),
            DeviceInput::Welcome(id) | DeviceInput::Message(id, _) | DeviceInput::Closed(id)
                if Some(id) != current => {}
            DeviceInput::Welcome(_) => self.on_welcome(context),
            DeviceInput::Message(_, message) => self.receive(message, context),
            DeviceInput::Closed(_) => {
                self.socket = None;
                self.client.disconnect();
                let delay = self.backoff * context.rng.random_range(75..=125) / 100;
                self.backoff = (2 * self.backoff).min(MAX_BACKOFF);
                let redial = Step::Device(self.index, DeviceInput::Redial);
                context.agenda.after(delay, redial);
            }
        }
        self.poll(context);
    }

    /// Writes the device's next record, if it has one left.
    pub fn write_record(&mut self, context: &mut Context<'_>) {
        let fixture = context.fixture;
        if let Some(record) = fixture.accounts[self.index]
            .records
            .get(self.records_written)
        {
            self.records_written += 1;
            self.write(record, context);
        }
    }

    pub fn write(&mut self, version: &Object, context: &mut Context<'_>) {
        self.client.write(version);
        self.poll(context);
    }

    pub fn exit(&mut self, context: &mut Context<'_>) {
        self.is_running = false;
        self.transmit(SocketInput::End, context);
        self.socket = None;
        self.client.disconnect();
    }

    fn dial(&mut self, context: &mut Context<'_>) {
        if !self.is_running || self.socket.is_some() {
            return;
        }
        // The lookup names the stored key if the device knows it, and else the device's latest key.
        let fixture = context.fixture;
        let known = fixture.latest_key(|change| self.client.has(change));
        let keys = [known, context.store.read_key()].into_iter();
        let handshake = Handshake {
            socket: context.next_socket_id(),
            device: self.index,
            session: self.session,
            read_key: keys.min_by_key(|key| fixture.key_position(*key)).flatten(),
            latency: self.latency,
        };
        self.socket = Some(Socket {
            id: handshake.socket,
            is_welcomed: false,
            writes: Vec::new(),
            requests: Vec::new(),
        });
        let dial = Step::Front(FrontInput::Dial(handshake));
        context.agenda.after(self.latency, dial);
    }

    fn on_welcome(&mut self, context: &mut Context<'_>) {
        self.socket.as_mut().unwrap().is_welcomed = true;
        self.backoff = FIRST_BACKOFF;
        self.client.connect(context.now());
        let who = context.fixture.who(self.index, self.session, context.now());
        self.transmit(SocketInput::Message(who, Content::Who), context);
    }

    fn receive(&mut self, message: Message, context: &mut Context<'_>) {
        for version in carried_versions(&message) {
            context.checks.on_received(self.index, version);
        }
        let socket = self.socket.as_mut().unwrap();
        let answered = answered_request(&message);
        let position = socket
            .requests
            .iter()
            .position(|request| Some(request.id) == answered);
        let request = position.map(|index| socket.requests.remove(index));
        let earlier_writes = &socket.writes[..request.map_or(0, |request| request.earlier_writes)];
        let milestone = match message {
            Message::Stored(_) => Milestone::ConfirmedByStored,
            Message::Hello(_) => Milestone::ConfirmedByHello,
            _ => Milestone::ConfirmedByRequest,
        };
        // The host may answer the `want` of a device that keeps all its writes (05 §4).
        let may_confirm_discarded = matches!(message, Message::Versions(_))
            && (*self.client.holds() == Holds::All || !context.store.is_full);

        let pending = self.client.pending().clone();
        self.client.receive(message, context.now());
        for version in pending.difference(self.client.pending()) {
            context.checks.reach(milestone);
            // A finished request also confirms the writes that follow it, which the host cannot
            // prevent (05 §9). The final comparison with the store covers those.
            let is_promised = milestone != Milestone::ConfirmedByRequest
                || (earlier_writes.contains(version)
                    && !(may_confirm_discarded && context.checks.was_discarded(version)));
            if is_promised {
                context.checks.on_confirmed(self.index, *version);
            }
        }
    }

    /// Runs the client's timers, and sends its messages.
    fn poll(&mut self, context: &mut Context<'_>) {
        self.client.tick(context.now());
        while let Some(message) = self.client.next_message() {
            self.send(&message, context);
        }
        if let Some(next_tick) = self.client.next_tick()
            && self.timer_at.is_none_or(|at| next_tick < at)
        {
            self.timer_at = Some(next_tick);
            let timer = Step::Device(self.index, DeviceInput::Timer);
            context.agenda.at(next_tick, timer);
        }
    }

    fn send(&mut self, message: &Message, context: &mut Context<'_>) {
        let mut content = match message {
            Message::Reconcile(round) => Content::Request(round.id, round.collection.clone()),
            Message::Want(want) => Content::Request(want.id, None),
            Message::Versions(answer) if answer.id.is_some() => Content::Other,
            Message::PushUpdate(_) | Message::Versions(_) => {
                Content::Writes(carried_versions(message))
            }
            _ => Content::Other,
        };
        let socket = self.socket.as_mut().unwrap();
        match &content {
            Content::Request(id, _) => socket.requests.push(SentRequest {
                id: *id,
                earlier_writes: socket.writes.len(),
            }),
            Content::Writes(versions) => socket.writes.extend(versions),
            Content::Who | Content::Other => {}
        }
        // The host leaves a `want` for a gap open on purpose, so the front-end expects no reply.
        if let Message::Want(want) = message
            && !want.ids.iter().any(|id| context.store.contains(id))
        {
            context.checks.reach(Milestone::GapRequested);
            content = Content::Other;
        }
        let bytes = encode(&self.session, message);
        self.transmit(SocketInput::Message(bytes.into(), content), context);
    }

    fn transmit(&self, input: SocketInput, context: &mut Context<'_>) {
        if let Some(socket) = &self.socket {
            let step = Step::Front(FrontInput::Socket(socket.id, input));
            context.agenda.after(self.latency, step);
        }
    }

    /// Checks that a member's device is connected and level, and that any other device is closed.
    pub fn check_settled(&self, context: &Context<'_>) -> Result<(), Violation> {
        let device = self.index;
        if context.checks.is_removed(device, &context.store) {
            if self.is_connected() {
                return Err(Violation::NotClosed { device });
            }
            return Ok(());
        }
        let differs = |version: &Object| {
            let is_stored = context.store.contains(&version_id(version));
            let may_be_skipped =
                self.kind == CopyKind::Shallow && is_superseded_edit(version, context);
            if self.client.has(version) {
                !is_stored
            } else {
                is_stored
                    && !may_be_skipped
                    && self.client.holds().includes(text(version, "collection"))
            }
        };
        if self.is_running && (!self.is_connected() || context.fixture.versions().any(differs)) {
            return Err(Violation::NotLevel { device });
        }
        Ok(())
    }
}

/// The id of the request that a message answers.
pub fn answered_request(message: &Message) -> Option<RequestId> {
    match message {
        Message::Reconciled(answer) => Some(answer.id),
        Message::Versions(answer) => answer.id,
        _ => None,
    }
}

/// Whether a version is an edit whose successor is stored. The shallow set omits such a version.
fn is_superseded_edit(version: &Object, context: &Context<'_>) -> bool {
    let is_stored_successor = |other: &Object| {
        other.get("prev") == version.get("id") && context.store.contains(&version_id(other))
    };
    version.contains("prev") && context.fixture.versions().any(is_stored_successor)
}
