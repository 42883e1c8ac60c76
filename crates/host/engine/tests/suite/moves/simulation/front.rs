//! The front-end: its shard map, and the driver of each socket's [`Relay`].

use std::collections::VecDeque;

use bytes::Bytes;
use engine::{Millis, PeerMessage};
use link::{ConnectionId, Relay, Request, Signal, SocketId, ToFront, ToWorker};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::message::RequestId;
use rand::RngExt;

use super::agenda::Step;
use super::checks::{Milestone, Violation};
use super::device::{DeviceInput, answered_request};
use super::scenario::LEASE_TTL;
use super::world::{Context, Fault};
use crate::support::host::parse_message;

/// How long a former owner has to finish its work once the shard map names another.
const MOVE_GRACE: Millis = 5_000;

/// The result of a device's authentication.
#[derive(Debug)]
pub struct Handshake {
    pub socket: SocketId,
    pub device: usize,
    pub session: Did,
    pub read_key: Option<Did>,
    pub latency: Millis,
}

/// What a device's message contains. Only the checks use it; the relay sees just the bytes.
#[derive(Clone, Debug)]
pub enum Content {
    Who,
    /// With the collection, for a `reconcile`.
    Request(RequestId, Option<Box<str>>),
    Writes(Vec<ContentId>),
    Other,
}

#[derive(Debug)]
pub enum SocketInput {
    Message(Bytes, Content),
    /// The device has closed the socket.
    End,
}

#[derive(Debug)]
pub enum FrontInput {
    Dial(Handshake),
    Socket(SocketId, SocketInput),
    Timer(SocketId),
    LinkLost(ConnectionId),
    RefreshMap,
}

#[derive(Default)]
pub struct Front {
    /// The shard's owner, as far as the front-end knows.
    owner: Option<usize>,
    sockets: Vec<Socket>,
}

impl Front {
    pub fn handle(&mut self, input: FrontInput, context: &mut Context<'_>) {
        match input {
            FrontInput::Dial(handshake) => {
                let mut socket = Socket::new(handshake);
                socket.start_deadline(context);
                socket.poll(self.owner, context);
                self.sockets.push(socket);
            }
            FrontInput::Socket(id, input) => {
                if let Some(socket) = self.sockets.iter_mut().find(|socket| socket.id() == id) {
                    socket.unread.push_back(input);
                    socket.poll(self.owner, context);
                }
            }
            FrontInput::Timer(id) => {
                if let Some(socket) = self.sockets.iter_mut().find(|socket| socket.id() == id) {
                    socket.poll(self.owner, context);
                }
            }
            FrontInput::LinkLost(id) => {
                if let Some(socket) = self.sockets.iter_mut().find(|socket| socket.uses(id)) {
                    socket.on_worker_lost(Signal::Lost, context);
                    socket.poll(self.owner, context);
                }
            }
            FrontInput::RefreshMap => self.refresh_map(context),
        }
        self.sockets.retain(|socket| !socket.is_closed);
    }

    fn refresh_map(&mut self, context: &mut Context<'_>) {
        self.owner = context.store.owner;
        let Some(owner) = self.owner else {
            return;
        };
        for socket in &mut self.sockets {
            if socket
                .connection
                .as_ref()
                .is_some_and(|connection| connection.worker != owner)
            {
                let deadline = context.now() + MOVE_GRACE;
                socket.on_worker_lost(Signal::Moved(context.instant(deadline)), context);
                let timer = Step::Front(FrontInput::Timer(socket.id()));
                context.agenda.at(deadline, timer);
            }
            socket.poll(self.owner, context);
        }
    }

    pub fn receive(&mut self, id: ConnectionId, message: ToFront, context: &mut Context<'_>) {
        let Some(socket) = self.sockets.iter_mut().find(|socket| socket.uses(id)) else {
            return;
        };
        if let ToFront::NotOwner { .. } = message {
            self.owner = None;
            let refresh = Step::Front(FrontInput::RefreshMap);
            context.agenda.after(500, refresh);
        }
        socket.receive(message, context);
        socket.poll(self.owner, context);
        self.sockets.retain(|socket| !socket.is_closed);
    }

    pub fn check_replies(&self, context: &Context<'_>) -> Result<(), Violation> {
        self.sockets
            .iter()
            .try_for_each(|socket| socket.check_replies(context))
    }
}

struct Connection {
    id: ConnectionId,
    worker: usize,
    /// What the front-end asked of the worker. `None` in a handshake.
    request: Option<Request>,
    is_admitted: bool,
    tickets_received: u64,
    highest_ticket: u64,
}

/// A message from the device that the checks follow.
struct Tracked {
    bytes: Bytes,
    content: Content,
    /// When the relay last sent the message to a worker.
    sent_at: Option<Millis>,
}

struct Socket {
    handshake: Handshake,
    /// `None` until the first admission.
    relay: Option<Relay>,
    connection: Option<Connection>,
    /// The worker of the latest admission.
    last_worker: Option<usize>,
    unread: VecDeque<SocketInput>,
    /// The `who`, the writes and the unanswered requests.
    tracked: Vec<Tracked>,
    /// When the socket closes, unless a worker admits it first.
    deadline: Option<Millis>,
    /// Whether either side has closed the socket. Only its writes remain.
    has_device_left: bool,
    is_closed: bool,
}

impl Socket {
    fn new(handshake: Handshake) -> Socket {
        Socket {
            handshake,
            relay: None,
            connection: None,
            last_worker: None,
            unread: VecDeque::new(),
            tracked: Vec::new(),
            deadline: None,
            has_device_left: false,
            is_closed: false,
        }
    }

    fn id(&self) -> SocketId {
        self.handshake.socket
    }

    fn uses(&self, id: ConnectionId) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.id == id)
    }

    fn is_admitted(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.is_admitted)
    }

    fn relay(&mut self) -> &mut Relay {
        self.relay.as_mut().expect("the socket was admitted")
    }

    fn receive(&mut self, message: ToFront, context: &mut Context<'_>) {
        match message {
            ToFront::Admitted { .. } => self.on_admitted(context),
            ToFront::NotOwner { .. } => self.end_connection(context),
            ToFront::Refused { .. } => {
                context.checks.on_abandoned(self.id());
                self.close(context);
            }
            ToFront::Close { .. } if !self.is_admitted() => self.close(context),
            ToFront::Close { .. } => {
                self.relay().on_signal(Signal::Lost);
                self.close_socket(context);
            }
            ToFront::Send { bytes, .. } | ToFront::SendPriority { bytes, .. } => {
                self.write(&bytes, context);
            }
            ToFront::Detach { .. } => self.on_worker_lost(Signal::Detach, context),
            ToFront::Ticket { number, ticket, .. } => {
                let connection = self.connection.as_mut().unwrap();
                connection.tickets_received += 1;
                if number < connection.highest_ticket {
                    context.checks.reach(Milestone::TicketOvertaken);
                }
                connection.highest_ticket = connection.highest_ticket.max(number);
                let number = match context.fault {
                    Some(Fault::UnnumberedTickets) => connection.tickets_received,
                    _ => number,
                };
                self.relay().on_signal(Signal::Ticket(number, ticket));
            }
            other => {
                if matches!(other, ToFront::Wake { .. }) && self.relay().is_parked() {
                    context.checks.reach(Milestone::WokenByWorker);
                }
                if let Some(signal) = Signal::from_message(other) {
                    self.relay().on_signal(signal);
                }
            }
        }
    }

    fn on_admitted(&mut self, context: &mut Context<'_>) {
        let connection = self.connection.as_mut().unwrap();
        connection.is_admitted = true;
        self.deadline = None;
        let has_moved = self.last_worker.replace(connection.worker) != Some(connection.worker);
        match connection.request {
            None => {
                self.relay = Some(Relay::new(context.fixture.host));
                return self.tell_device(DeviceInput::Welcome(self.id()), context);
            }
            Some(Request::Attach(ref ticket)) if ticket.is_empty() => {
                context.checks.reach(Milestone::DeliveredWithoutTicket);
            }
            Some(Request::Attach(_)) => context.checks.reach(Milestone::Reattached),
            Some(Request::Watch { .. }) if has_moved => {
                context.checks.reach(Milestone::WatchedByNewOwner);
            }
            Some(Request::Watch { .. }) => {}
        }
        self.relay().on_admitted();
    }

    /// Passes the signal to the relay, or cancels a request that has not been answered.
    fn on_worker_lost(&mut self, signal: Signal, context: &mut Context<'_>) {
        if self.is_admitted() {
            self.relay().on_signal(signal);
        } else {
            self.end_connection(context);
        }
    }

    /// Does everything that the last input made possible.
    fn poll(&mut self, owner: Option<usize>, context: &mut Context<'_>) {
        while !self.is_closed && self.relay.is_some() && self.advance_relay(context) {}
        if self.is_closed {
            return;
        }
        let delivers_after_exit = context.fault != Some(Fault::NoDeliveryAfterExit);
        if self.has_device_left && !(delivers_after_exit && self.relay().unhandled_writes() > 0) {
            self.close(context);
        } else if self.deadline.is_some_and(|at| at <= context.now()) {
            context.checks.reach(Milestone::ClosedWithoutOwner);
            context.checks.on_abandoned(self.id());
            self.close(context);
        } else if !self.is_admitted() {
            self.request_admission(owner, context);
        }
    }

    /// Takes one step with the relay. Returns false if there is nothing to do.
    fn advance_relay(&mut self, context: &mut Context<'_>) -> bool {
        let now = context.instant(context.now());
        let connection = self.connection.as_ref().map(|connection| connection.id);
        let relay = self.relay.as_mut().unwrap();
        if relay.should_leave(now) {
            self.leave(context);
        } else if let Some(id) = connection
            && let Some(message) = relay.next_for_worker(id)
        {
            self.forward(id, message, context);
        } else if let Some(reply) = relay.next_for_device(now) {
            context.checks.reach(Milestone::HelloAnsweredByFront);
            self.write(&reply, context);
        } else if relay.wants_input()
            && !self.has_device_left
            && let Some(input) = self.unread.pop_front()
        {
            self.read(input, context);
        } else {
            return false;
        }
        true
    }

    fn read(&mut self, input: SocketInput, context: &mut Context<'_>) {
        let SocketInput::Message(bytes, content) = input else {
            return self.close_socket(context);
        };
        let was_parked = self.relay().is_parked();
        if let Content::Writes(versions) = &content {
            for version in versions {
                context
                    .checks
                    .on_write_read(self.handshake.device, self.id(), *version);
            }
        }
        let now = context.instant(context.now());
        self.relay().on_input(bytes.clone(), now);
        if was_parked && !self.relay().is_parked() {
            context.checks.reach(Milestone::WokenByDevice);
        }
        // A device that reconciles a collection again has given up on its earlier request.
        if let Content::Request(_, collection @ Some(_)) = &content {
            self.tracked.retain(
                |tracked| !matches!(&tracked.content, Content::Request(_, earlier) if earlier == collection),
            );
        }
        if !matches!(content, Content::Other) {
            self.tracked.push(Tracked {
                bytes,
                content,
                sent_at: None,
            });
        }
    }

    fn forward(&mut self, id: ConnectionId, message: ToWorker, context: &mut Context<'_>) {
        // The address identifies a message, because two uploads may have equal bytes.
        if let ToWorker::Message { bytes, .. } = &message
            && let Some(tracked) = self
                .tracked
                .iter_mut()
                .find(|tracked| tracked.bytes.as_ptr() == bytes.as_ptr())
        {
            let is_resent = tracked.sent_at.replace(context.now()).is_some();
            if let Content::Writes(_) = &tracked.content {
                if is_resent && self.has_device_left {
                    context.checks.reach(Milestone::WriteResentAfterExit);
                }
                if is_resent {
                    context.checks.reach(Milestone::WriteResent);
                }
                if self.has_device_left {
                    context.checks.reach(Milestone::WriteDeliveredAfterExit);
                }
            }
        }
        context.send_to_worker(id, message);
    }

    fn write(&mut self, bytes: &[u8], context: &mut Context<'_>) {
        self.relay().on_written(bytes.len());
        let PeerMessage::Sync(message) = parse_message(bytes) else {
            return;
        };
        if let Some(answered) = answered_request(&message) {
            self.tracked.retain(
                |tracked| !matches!(tracked.content, Content::Request(id, _) if id == answered),
            );
        }
        self.tell_device(DeviceInput::Message(self.id(), message), context);
    }

    fn leave(&mut self, context: &mut Context<'_>) {
        self.end_connection(context);
        let was_parked = self.relay().is_parked();
        if self.relay().leave(0).is_err() {
            if self.has_device_left {
                context.checks.on_abandoned(self.id());
                return self.close(context);
            }
            context.checks.reach(Milestone::ClosedInDoubt);
            return self.close_socket(context);
        }
        if !was_parked && self.relay().is_parked() {
            context.checks.reach(Milestone::Parked);
        }
        // The former worker can no longer answer, and the relay never resends a request.
        if let Err(violation) = self.check_replies(context) {
            context.checks.report(violation);
        }
        self.start_deadline(context);
    }

    /// Checks that every `who` and request that was sent to a worker has been dealt with.
    fn check_replies(&self, context: &Context<'_>) -> Result<(), Violation> {
        if self.has_device_left {
            return Ok(());
        }
        let device = self.handshake.device;
        for tracked in &self.tracked {
            match (&tracked.content, tracked.sent_at) {
                (Content::Who, Some(_)) if !context.checks.is_identified(self.id()) => {
                    return Err(Violation::LostWho { device });
                }
                (Content::Request(..), Some(at)) if !context.checks.may_be_left_open(at) => {
                    return Err(Violation::LostReply { device });
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn start_deadline(&mut self, context: &mut Context<'_>) {
        let deadline = context.now() + 5 * LEASE_TTL + context.rng.random_range(0..LEASE_TTL);
        self.deadline = Some(deadline);
        let timer = Step::Front(FrontInput::Timer(self.id()));
        context.agenda.at(deadline, timer);
    }

    /// Sends the relay's request to the owner, unless that request is already waiting for an
    /// answer.
    fn request_admission(&mut self, owner: Option<usize>, context: &mut Context<'_>) {
        let request = self.relay.as_ref().and_then(Relay::request);
        if self
            .connection
            .as_ref()
            .is_some_and(|connection| connection.request == request)
        {
            return;
        }

        self.end_connection(context);
        let Some(worker) = owner else {
            return;
        };

        let connection = context.connect(worker);
        let socket = self.id();
        let space = context.fixture.space.id();
        let address = self.handshake.device as u64 + 1;
        let admit = |ticket| ToWorker::Admit {
            connection,
            space,
            peer: self.handshake.session,
            read_key: self.handshake.read_key,
            address,
            socket,
            ticket,
        };
        let message = match request.clone() {
            None => admit(None),
            Some(Request::Attach(ticket)) => admit(Some(ticket)),
            Some(Request::Watch { stamp, payer }) => ToWorker::Watch {
                connection,
                space,
                stamp,
                socket,
                address,
                payer,
            },
        };

        context.send_to_worker(connection, message);
        self.connection = Some(Connection {
            id: connection,
            worker,
            request,
            is_admitted: false,
            tickets_received: 0,
            highest_ticket: 0,
        });
    }

    fn end_connection(&mut self, context: &mut Context<'_>) {
        if let Some(Connection { id: connection, .. }) = self.connection.take() {
            context.send_to_worker(connection, ToWorker::Closed { connection });
        }
    }

    /// Closes the socket, and keeps its writes.
    fn close_socket(&mut self, context: &mut Context<'_>) {
        if std::mem::replace(&mut self.has_device_left, true) {
            return;
        }
        let now = context.instant(context.now());
        self.relay().on_closed(now);
        if let Some(wake) = self.relay().next_wake() {
            let delay = wake
                .saturating_duration_since(now)
                .as_millis()
                .try_into()
                .unwrap();
            context
                .agenda
                .after(delay, Step::Front(FrontInput::Timer(self.id())));
        }
        self.tell_device(DeviceInput::Closed(self.id()), context);
    }

    fn close(&mut self, context: &mut Context<'_>) {
        self.end_connection(context);
        self.is_closed = true;
        self.tell_device(DeviceInput::Closed(self.id()), context);
    }

    fn tell_device(&self, input: DeviceInput, context: &mut Context<'_>) {
        let step = Step::Device(self.handshake.device, input);
        context.agenda.after(self.handshake.latency, step);
    }
}

/// The device behind a client address.
pub fn device_at(address: u64) -> usize {
    address as usize - 1
}
