//! A device with the reference client's sockets and timers. [`Client`] models its sync.
//!
//! The device sends one `who` per socket, redials with backoff, and never leaves a silent socket.

use bytes::Bytes;
use engine::Millis;
use link::SocketId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_sync::envelope::write_sync;
use minca_sync::message::{
    Holds, Message, ReconcileReply, RequestId, write_hello, write_push_update, write_reconcile,
    write_reconciled, write_stored, write_versions, write_want,
};
use rand::RngExt;
use testkit::signer::{text, version_id};

use super::agenda::Step;
use super::checks::{Milestone, Violation};
use super::fixture::{FOUNDER, Initiator, SHARED_COLLECTION};
use super::front::{Content, FrontInput, Handshake, SocketInput};
use super::world::Context;
use crate::support::client::{Client, HEARTBEAT};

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
    sent_at: Millis,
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
    client: Client,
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
        let mut client = Client::new(initiator == Initiator::Device);
        if index != FOUNDER && context.rng.random_ratio(1, 3) {
            client.holds = Holds::Only([SHARED_COLLECTION.into()].into());
        }
        Device {
            index,
            session: context.fixture.accounts[index].session(initiator),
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
        if self.is_connected() {
            self.client.write(version);
            self.poll(context);
        } else {
            self.client.write_offline(version);
        }
    }

    pub fn exit(&mut self, context: &mut Context<'_>) {
        self.is_running = false;
        self.transmit(SocketInput::End, context);
        self.socket = None;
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
        self.client.reset_socket();
        let who = context.fixture.who(self.index, self.session, context.now());
        self.transmit(SocketInput::Message(who, Content::Who), context);
    }

    fn receive(&mut self, message: Message, context: &mut Context<'_>) {
        let mut received = carried_versions(&message);
        for version in &received {
            context.checks.on_received(self.index, *version);
        }
        received.retain(|id| !self.client.pending.contains(id));
        let socket = self.socket.as_mut().unwrap();
        let answered = answered_request(&message);
        let position = (socket.requests.iter()).position(|request| Some(request.id) == answered);
        let request = position.map(|index| socket.requests.remove(index));
        let earlier_writes = &socket.writes[..request.map_or(0, |request| request.earlier_writes)];
        let milestone = match message {
            Message::Stored(_) => Milestone::ConfirmedByStored,
            Message::Hello(_) => Milestone::ConfirmedByHello,
            _ => Milestone::ConfirmedByRequest,
        };
        // The host may answer the `want` of a device that keeps all its writes (05 §4).
        let may_confirm_discarded = matches!(message, Message::Versions(_))
            && (self.client.holds == Holds::All || !context.store.is_full);

        let pending = self.client.pending.clone();
        self.client.receive(message, context.now());
        for version in pending.difference(&self.client.pending) {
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
        if !received.is_empty() {
            let stored = write_sync(&self.session, |out| write_stored(out, &received));
            self.transmit(SocketInput::Message(stored.into(), Content::Other), context);
        }
    }

    /// Runs the client's timers, and sends its messages.
    fn poll(&mut self, context: &mut Context<'_>) {
        let Some(socket) = self.socket.as_mut().filter(|socket| socket.is_welcomed) else {
            return;
        };
        let now = context.now();
        if (socket.requests.first()).is_some_and(|oldest| oldest.sent_at + HEARTBEAT <= now) {
            socket.requests.clear();
            self.client.abandon_requests();
        }
        self.client.send_due_hello(now);
        while let Some(message) = self.client.next_message() {
            self.send(&message, context);
        }
        let next_hello = self.client.next_hello();
        if self.timer_at.is_none_or(|at| next_hello < at) {
            self.timer_at = Some(next_hello);
            let timer = Step::Device(self.index, DeviceInput::Timer);
            context.agenda.at(next_hello, timer);
        }
    }

    fn send(&mut self, message: &Message, context: &mut Context<'_>) {
        let content = match message {
            Message::Reconcile(round) => Content::Request(round.id),
            Message::Want(want) => Content::Request(want.id),
            Message::Versions(answer) if answer.id.is_some() => Content::Other,
            Message::PushUpdate(_) | Message::Versions(_) => {
                Content::Writes(carried_versions(message))
            }
            _ => Content::Other,
        };
        let socket = self.socket.as_mut().unwrap();
        match &content {
            Content::Request(id) => socket.requests.push(SentRequest {
                id: *id,
                sent_at: context.now(),
                earlier_writes: socket.writes.len(),
            }),
            Content::Writes(versions) => socket.writes.extend(versions),
            Content::Who | Content::Other => {}
        }
        let bytes = encode(&self.session, message);
        self.transmit(SocketInput::Message(bytes, content), context);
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
            self.client.holds.includes(text(version, "collection"))
                && self.client.has(version) != context.store.contains(&version_id(version))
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

fn carried_versions(message: &Message) -> Vec<ContentId> {
    match message {
        Message::PushUpdate(push) => vec![version_id(&push.version)],
        Message::Versions(message) => {
            let versions = message.versions.iter().filter_map(Value::as_object);
            versions.map(version_id).collect()
        }
        _ => Vec::new(),
    }
}

fn encode(session: &Did, message: &Message) -> Bytes {
    let write = |out: &mut Vec<u8>| match message {
        Message::Hello(hello) => {
            let sums = (hello.sums.iter()).map(|(name, sum)| (&**name, sum.unwrap()));
            write_hello(out, &hello.holds, sums, hello.reply);
        }
        Message::Reconcile(round) => {
            let collection = round.collection.as_deref().unwrap();
            let message = round.message.as_deref().unwrap();
            write_reconcile(out, round.id, collection, round.depth, message);
        }
        Message::Reconciled(answer) => {
            let ReconcileReply::Message(message) = &answer.reply else {
                panic!("the client answers every round");
            };
            write_reconciled(out, answer.id, message);
        }
        Message::Want(want) => write_want(out, want.id, &want.ids),
        Message::Versions(message) => {
            let versions: Vec<_> = message.versions.iter().map(Value::canonical).collect();
            write_versions(out, message.id, versions.iter().map(Vec::as_slice));
        }
        Message::PushUpdate(push) => write_push_update(out, &push.version.canonical()),
        other => panic!("the client never sends {other:?}"),
    };
    write_sync(session, write).into()
}
