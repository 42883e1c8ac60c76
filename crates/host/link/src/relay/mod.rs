//! The front-end's state of one admitted socket, as a sans-I/O state machine.
//!
//! ```text
//!              the worker is lost               Admit with the ticket
//!   attached ─────────────────────▶ detached ─────────────────────────▶ attached
//!      │ Park                          ▲
//!      ▼            Watch              │ Wake, or a message for the worker
//!   unwatched ───────────────────▶ parked
//!      ▲                               │
//!      └──────── the worker is lost ───┘
//! ```
//!
//! An attached or parked socket has a *connection* to a worker. When [`Relay::should_leave`] says
//! so, the driver stops delivering that connection's messages, passes on the signals that have
//! already arrived, and calls [`Relay::leave`]. It then sends [`Relay::request`] to the shard's
//! owner, and reports the admission with [`Relay::on_admitted`].
//!
//! A relay outlives its socket, because a device counts a sent write as kept (05 §9). After
//! [`Relay::on_closed`], the driver continues in the same way while there are
//! [unhandled writes](Relay::unhandled_writes).
//!
//! Invariants:
//!
//! - An open socket leaves its worker only with a valid ticket. The worker withdraws the ticket
//!   while either side waits for a reply, so no request is lost.
//! - Every message that a worker would act on reaches one in order, or the socket closes. A later
//!   reply therefore never confirms a write that was lost.
//! - The front-end answers a hello only while the shard's owner watches the socket's stamp.

mod files;
mod input;
mod missed_files;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use bytes::Bytes;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_record::protocol::Protocol;
use minca_sync::close::Close;
use minca_sync::envelope::write_sync;
use minca_sync::message::{Message, Part, is_hello_that_checks_files, is_plain_stored};

use files::{Answer, FileRequests};
pub use files::{FileFailure, FilePosition};
use input::{Meaning, Purpose, Uncredited, Unsent};
use missed_files::MissedFiles;

use crate::parking::{Parking, Stamp};
use crate::{CREDIT_BATCH, ConnectionId, INBOUND_WINDOW, ToFront, ToWorker};

/// The most messages per minute that the front-end handles for a parked socket. A device that sends
/// more is woken, so that the worker's rate limits and traffic meters apply to it.
const MAX_PARKED_MESSAGES: usize = 10;

/// The most bytes per minute that a parked socket's messages may draw as replies, which no traffic
/// allowance counts. An idle device sends a hello every 30 s, so up to three can fall within one
/// minute, and a reply has at most 4 KiB.
const MAX_PARKED_REPLY_BYTES: usize = 3 * (4 << 10);
const MINUTE: Duration = Duration::from_secs(60);

/// How long a socket that has closed waits for credit on its last connection. Its writes may be
/// queued behind a request whose reply nobody reads, so they are then sent over a new connection.
const CLOSED_SOCKET_WAIT: Duration = Duration::from_secs(5);

/// A device that has sent a message of this size within this time may have more input queued.
const UPLOAD_BYTES: usize = 16 << 10;
const UPLOAD_PAUSE: Duration = Duration::from_secs(5);

/// An event of the socket's current connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Signal {
    /// [`ToFront::Credit`], in bytes.
    Credit(usize),
    /// [`ToFront::Ticket`], with its number.
    Ticket(u64, Option<Bytes>),
    /// [`ToFront::Park`].
    Park(Box<Parking>),
    /// A priority message that may be a `file-done` was queued for the socket at this time.
    FileDone(Bytes, Instant),
    /// [`ToFront::FileStored`].
    FileStored(FileId),
    /// [`ToFront::Wake`].
    Wake,
    /// [`ToFront::Detach`].
    Detach,
    /// The shard map names another owner. The previous owner has until this time to finish.
    Moved(Instant),
    /// The link session has ended, or the worker has sent [`ToFront::Close`].
    Lost,
}

impl Signal {
    /// The signal that a worker's message carries, or `None` if a relay has no use for the message.
    pub fn from_message(message: ToFront) -> Option<Signal> {
        match message {
            ToFront::Credit { bytes, .. } => Some(Signal::Credit(bytes as usize)),
            ToFront::Ticket { number, ticket, .. } => Some(Signal::Ticket(number, ticket)),
            ToFront::Park { parking, .. } => Some(Signal::Park(parking)),
            ToFront::FileStored { file, .. } => Some(Signal::FileStored(file)),
            ToFront::Wake { .. } => Some(Signal::Wake),
            ToFront::Detach { .. } => Some(Signal::Detach),
            _ => None,
        }
    }
}

/// What a socket without a connection asks of its shard's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// [`ToWorker::Admit`] with this ticket.
    Attach(Bytes),
    /// [`ToWorker::Watch`].
    Watch {
        /// [`Parking::stamp`].
        stamp: Stamp,
        /// [`Parking::payer`].
        payer: u64,
    },
}

/// How soon a request needs an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Work that has started is waiting for the answer.
    Urgent,
    /// The request may wait for the urgent ones.
    Ordinary,
}

/// The state of the socket's connection.
#[derive(Debug)]
enum Connection {
    Live,
    /// The socket has closed, and its worker has until this time to handle its input.
    Closing(Instant),
    /// The worker has offered to park the socket, and the relay accepts.
    Offered(Box<Parking>),
    /// The socket was parked, and now needs a worker.
    Woken,
    /// The worker no longer owns the shard, but may finish its work until this time. It is sent
    /// nothing more, because it would answer under access rules that the new owner may have
    /// changed.
    Moved(Instant),
    /// The worker is gone. If the socket cannot be re-attached, it closes for this reason.
    Lost(Close),
    None,
}

/// Relays one socket's messages to its current worker, and decides what happens when the socket
/// loses that worker. See the module documentation for the states.
#[derive(Debug)]
pub struct Relay {
    host: Did,
    connection: Connection,
    /// The latest ticket. Empty if none was issued.
    ticket: Bytes,
    /// Whether that ticket exists and has not been withdrawn.
    has_valid_ticket: bool,
    /// The `who` with which the device began, until a ticket records its result.
    who: Option<Bytes>,
    has_received_input: bool,
    is_closed: bool,
    /// Whether the device's hellos say that it checks its files, as Holdfast's client does.
    checks_files: bool,
    /// The `v` of the device's first sync message.
    sync_version: Option<u64>,
    files: Option<Box<FileRequests>>,
    missed_files: Option<Box<MissedFiles>>,
    /// When the latest message of at least [`UPLOAD_BYTES`] arrived.
    uploaded_at: Option<Instant>,
    /// The highest ticket number of the current connection.
    ticket_number: u64,
    /// Set while the socket is parked or unwatched.
    parking: Option<Box<Parking>>,
    /// The start of the current minute of a parked socket, and the messages received in it.
    parked_messages: Option<(Instant, usize)>,
    /// Whether the socket was woken since it last had a worker.
    is_woken: bool,
    unsent: Unsent,
    uncredited: Uncredited,
    /// Whether a write is being resent after a worker's failure. A write that makes its worker fail
    /// must not be offered to every other worker without the device's backoff.
    is_resending: bool,
    /// Bytes written to the socket for which the worker has not been sent credit.
    credit: usize,
    /// Unwritten bytes that the current worker did not send, and so gets no credit for.
    foreign_output: usize,
}

impl Relay {
    /// The relay of a socket that a worker has just admitted. `host` is the host's DID.
    pub fn new(host: Did) -> Relay {
        Relay {
            host,
            connection: Connection::Live,
            ticket: Bytes::new(),
            has_valid_ticket: false,
            who: None,
            has_received_input: false,
            is_closed: false,
            checks_files: false,
            sync_version: None,
            files: None,
            missed_files: None,
            uploaded_at: None,
            ticket_number: 0,
            parking: None,
            parked_messages: None,
            is_woken: false,
            unsent: Unsent::default(),
            uncredited: Uncredited::default(),
            is_resending: false,
            credit: 0,
            foreign_output: 0,
        }
    }

    /// Whether the socket is parked, with or without a worker that watches it.
    pub fn is_parked(&self) -> bool {
        self.parking.is_some()
    }

    /// The version in which the device must get its messages. Workers write only the latest.
    pub fn protocol(&self) -> Protocol {
        // An earlier release of Holdfast's client refuses newer records, and its removals would then
        // withdraw them for everyone. Its sync must fail instead.
        let asked = self.sync_version.filter(|_| !self.checks_files);
        asked
            .and_then(Protocol::from_number)
            .unwrap_or(Protocol::LATEST)
    }

    /// The device's sync version, if it does not get its messages in that version.
    pub fn unserved_version(&self) -> Option<u64> {
        self.sync_version
            .filter(|number| *number != self.protocol().number)
    }

    /// Whether the connection's worker has failed, or no longer owns the shard.
    pub fn has_lost_worker(&self) -> bool {
        matches!(self.connection, Connection::Moved(_) | Connection::Lost(_))
    }

    /// The memory that the device's unhandled messages use, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        let who = self.who.as_ref().map_or(0, Bytes::len);
        let files = self.files.as_deref().map_or(0, FileRequests::bytes);
        let missed = self.missed_files.as_deref().map_or(0, MissedFiles::bytes);
        self.unsent.bytes() + self.uncredited.bytes() + who + files + missed
    }

    /// Whether the driver may read another message. An attached socket is read one message beyond
    /// the worker's credit (04 §7.2), and one without a worker until a window is full. So is a
    /// socket that awaits the device's close frame.
    pub fn wants_input(&self) -> bool {
        match self.connection {
            _ if self.is_closed => self.buffered_bytes() < INBOUND_WINDOW,
            Connection::None => self.unsent.bytes() < INBOUND_WINDOW,
            Connection::Live if self.is_parked() => self.unsent.bytes() < INBOUND_WINDOW,
            Connection::Live => self.unsent.is_empty(),
            // The socket may have to close when it leaves, which would discard unread writes.
            Connection::Moved(_) | Connection::Lost(_) => self.buffered_bytes() < INBOUND_WINDOW,
            _ => false,
        }
    }

    /// Whether a write may have arrived while the socket had no worker, and has not been sent.
    pub fn has_held_writes(&self) -> bool {
        self.unsent.may_have_writes()
    }

    /// Whether the device may be the reference client, which can give up on its files. Holdfast's
    /// client asks again by itself.
    pub fn may_give_up_files(&self) -> bool {
        !self.checks_files
    }

    /// The latest `want-file`, if the device has sent one within 30 s.
    pub fn latest_file_request(&self) -> Option<FilePosition> {
        self.files.as_deref().map(FileRequests::latest)
    }

    /// Whether a `want-file` may be on its way: the device is downloading, or its uploads could
    /// delay a first request.
    pub fn expects_file_request(&self, now: Instant) -> bool {
        self.files.is_some() || self.uploaded_at.is_some_and(|at| now < at + UPLOAD_PAUSE)
    }

    /// Takes a request that the reference client has probably given up since the previous call.
    pub fn take_failed_file_request(&mut self) -> Option<FileFailure> {
        if let Some(missed) = &mut self.missed_files
            && let Some(file) = missed.take_arrived()
        {
            return Some(FileFailure::Unserved((file, Part::List)));
        }
        self.files.as_mut()?.take_failed()
    }

    /// Whether a worker could answer a `want-file` now, and none is open.
    pub fn is_ready_for_file_requests(&self) -> bool {
        matches!(self.connection, Connection::Live) && self.open_file_requests() == 0
    }

    /// The number of `want-file` requests whose replies have not ended.
    pub fn open_file_requests(&self) -> usize {
        self.files.as_deref().map_or(0, FileRequests::open_count)
    }

    /// The number of messages that may contain versions, and that no worker is known to have
    /// handled. This method parses the messages.
    pub fn unhandled_writes(&self) -> usize {
        let messages = self.uncredited.messages().chain(self.unsent.messages());
        messages.filter(|message| may_write(message)).count()
    }

    /// Records that the socket has closed. From now on, the relay sends only the device's writes
    /// and its `who`. No reply can reach the device, so the relay needs no valid ticket.
    pub fn on_closed(&mut self, now: Instant) {
        self.is_closed = true;
        self.wake();
        if let Connection::Live = self.connection {
            self.connection = Connection::Closing(now + CLOSED_SOCKET_WAIT);
        }
        for message in std::mem::take(&mut self.unsent).into_messages() {
            self.hold(message);
        }
    }

    /// Whether a worker has handled every message from the device.
    pub fn is_drained(&self) -> bool {
        self.unsent.is_empty() && self.uncredited.is_empty()
    }

    /// Accepts a binary message from the device.
    pub fn on_input(&mut self, message: Bytes, now: Instant) {
        let is_first = !std::mem::replace(&mut self.has_received_input, true);
        if is_first && matches!(Meaning::of(&message), Meaning::Who) {
            self.who = Some(message.clone());
        }
        self.checks_files |= is_hello_that_checks_files(&message);
        self.sync_version = self.sync_version.or_else(|| input::sync_version(&message));
        if message.len() >= UPLOAD_BYTES {
            self.uploaded_at = Some(now);
        }

        let mut purpose = Purpose::Unparsed;
        if let Some(want) = input::parse_want_file(&message) {
            purpose = Purpose::WantFile(want.id);
            if let Some(missed) = &mut self.missed_files {
                missed.on_request(want.file);
            }
            self.files
                .get_or_insert_with(|| Box::new(FileRequests::new(&want, now)))
                .on_request(want, now);
        }

        if self.is_attached() && !self.is_closed {
            // Every reader acknowledges every push, and a host has no use for that (05 §4). The
            // worker drops the acknowledgements that this check does not recognise.
            if !is_plain_stored(&message) {
                self.unsent.push(message, purpose);
            }
            return;
        }
        if let Some(parking) = &self.parking {
            self.parked_messages
                .take_if(|(since, _)| *since + MINUTE <= now);
            let (_, count) = self.parked_messages.get_or_insert((now, 0));
            *count += 1;
            let reply_bytes = *count * parking.reply.len();
            if *count > MAX_PARKED_MESSAGES || reply_bytes > MAX_PARKED_REPLY_BYTES {
                self.wake();
            }
        }
        self.hold(message);
    }

    /// Queues a message that no worker can take now, and wakes the socket if it needs one.
    fn hold(&mut self, message: Bytes) {
        let purpose = match Meaning::of(&message) {
            Meaning::Write | Meaning::PossibleWrite | Meaning::Who => Purpose::Worker,
            Meaning::Ignored => return,
            _ if self.is_closed => return,
            Meaning::Hello(hello) => Purpose::Hello {
                is_unchanged: self
                    .parking
                    .as_ref()
                    .is_some_and(|parking| input::is_unchanged(&hello, parking)),
                is_reply: hello.reply,
            },
            Meaning::WantFile(want) => Purpose::WantFile(want.id),
            Meaning::Other => Purpose::Worker,
        };
        self.unsent.push(message, purpose);
        if !is_unchanged_hello(purpose) {
            self.wake();
        }
    }

    fn wake(&mut self) {
        if self.parking.take().is_none() {
            return;
        }
        self.is_woken = true;
        if let Connection::Live = self.connection {
            self.connection = Connection::Woken;
        }
    }

    /// Records that messages of `bytes` bytes in total were written to the socket.
    pub fn on_written(&mut self, bytes: usize) {
        let foreign = bytes.min(self.foreign_output);
        self.foreign_output -= foreign;
        self.credit += bytes - foreign;
        if bytes > foreign
            && let Some(files) = &mut self.files
        {
            files.on_output();
        }
    }

    /// Applies an event of the current connection. Signals must be applied in their order of
    /// arrival, and all that have arrived must be applied before [`Relay::should_leave`] is asked.
    pub fn on_signal(&mut self, signal: Signal) {
        match signal {
            Signal::Credit(bytes) => {
                self.uncredited.add_credit(bytes);
                self.is_resending &= !self.is_drained();
            }
            Signal::Ticket(number, _) if number <= self.ticket_number => {}
            Signal::Ticket(number, ticket) => {
                self.ticket_number = number;
                self.has_valid_ticket = ticket.is_some();
                if let Some(ticket) = ticket {
                    self.ticket = ticket;
                    self.who = None;
                }
                if let Connection::Offered(_) = self.connection {
                    self.connection = Connection::Live;
                }
            }
            Signal::Park(parking) => {
                let is_quiet = self.has_valid_ticket && self.is_drained();
                if self.is_attached() && is_quiet && !self.is_closed {
                    self.connection = Connection::Offered(parking);
                }
            }
            Signal::FileDone(message, now) => {
                if let Some(files) = &mut self.files
                    && let Some(Message::FileDone(done)) = input::parse_sync(&message)
                    && let Some(file) = files.on_done(&done, now)
                    && self.may_give_up_files()
                {
                    self.missed_files.get_or_insert_default().on_missing(file);
                }
            }
            Signal::FileStored(file) => {
                if let Some(missed) = &mut self.missed_files {
                    missed.on_stored(file);
                }
            }
            Signal::Wake => self.wake(),
            Signal::Moved(deadline) => {
                if !self.has_lost_worker() {
                    self.lose_worker(Connection::Moved(deadline));
                }
            }
            Signal::Detach => self.lose_worker(Connection::Lost(Close::ShuttingDown)),
            Signal::Lost => self.lose_worker(Connection::Lost(Close::InternalError)),
        }
    }

    fn lose_worker(&mut self, state: Connection) {
        if !matches!(self.connection, Connection::None | Connection::Lost(_)) {
            self.connection = state;
        }
    }

    fn is_attached(&self) -> bool {
        matches!(self.connection, Connection::Live | Connection::Closing(_)) && !self.is_parked()
    }

    /// Whether [`Relay::next_for_worker`] has a message.
    pub fn has_message_for_worker(&self) -> bool {
        let can_send = |message: &Bytes| self.uncredited.has_room_for(message);
        self.is_attached()
            && (self.credit >= CREDIT_BATCH || self.unsent.first().is_some_and(can_send))
    }

    /// Takes the next credit or message that may be sent over `connection`.
    pub fn next_for_worker(&mut self, connection: ConnectionId) -> Option<ToWorker> {
        if !self.has_message_for_worker() {
            return None;
        }
        if self.credit >= CREDIT_BATCH {
            let bytes = u32::try_from(self.credit).unwrap_or(u32::MAX);
            self.credit -= bytes as usize;
            return Some(ToWorker::Credit { connection, bytes });
        }
        let (bytes, purpose) = self.unsent.take(|_| true)?;
        if let (Purpose::WantFile(id), Some(files)) = (purpose, &mut self.files) {
            files.on_forwarded(id);
        }
        self.uncredited.push(&bytes);
        Some(ToWorker::Message { connection, bytes })
    }

    /// Takes the next message with which the front-end answers the device itself: the reply to a
    /// parked socket's hello, or an answer to a `want-file`. The driver sends it with priority, and
    /// before it asks for [`Relay::next_for_worker`].
    pub fn next_for_device(&mut self, now: Instant) -> Option<Bytes> {
        let reply = self
            .next_file_answer(now)
            .or_else(|| self.next_parked_reply())?;
        self.foreign_output += reply.len();
        Some(reply)
    }

    fn next_file_answer(&mut self, now: Instant) -> Option<Bytes> {
        self.files.take_if(|files| files.is_over(now));
        let answer = self.files.as_mut()?.next_answer(self.is_closed, now)?;
        if let Answer::End(want) = &answer {
            self.unsent
                .take(|purpose| purpose == Purpose::WantFile(want.id));
        }
        Some(write_sync(&self.host, |buffer| answer.write(buffer)).into())
    }

    fn next_parked_reply(&mut self) -> Option<Bytes> {
        let (Connection::Live, Some(parking)) = (&self.connection, &self.parking) else {
            return None;
        };
        loop {
            let (_, purpose) = self.unsent.take(is_unchanged_hello)?;
            let is_reply = matches!(purpose, Purpose::Hello { is_reply: true, .. });
            if !is_reply && !parking.is_silent {
                return Some(parking.reply.clone());
            }
        }
    }

    /// When [`Relay::should_leave`] changes without another event.
    pub fn next_wake(&self) -> Option<Instant> {
        match self.connection {
            Connection::Closing(deadline) | Connection::Moved(deadline) => Some(deadline),
            _ => None,
        }
    }

    /// When [`Relay::next_for_device`] is next due without another event.
    pub fn next_answer_at(&self) -> Option<Instant> {
        self.files.as_ref()?.next_wake(self.is_closed)
    }

    /// Whether the driver must end the current connection now, and then call [`Relay::leave`].
    pub fn should_leave(&self, now: Instant) -> bool {
        match self.connection {
            Connection::Live | Connection::None => false,
            Connection::Closing(deadline) => deadline <= now,
            Connection::Moved(deadline) => {
                let can_move = self.has_valid_ticket || self.is_closed;
                deadline <= now || (can_move && self.uncredited.is_empty())
            }
            Connection::Offered(_) | Connection::Woken | Connection::Lost(_) => true,
        }
    }

    /// Ends the current connection. `unwritten` is the size in bytes of the output that is queued
    /// for the socket.
    ///
    /// # Errors
    /// Returns the reason to close an open socket if it has no valid ticket, or if the worker may
    /// not have handled a message that cannot be sent again. For any socket, fails if a second
    /// worker has failed with the same write. After an error, the relay is unchanged.
    pub fn leave(&mut self, unwritten: usize) -> Result<(), Close> {
        let (close, has_failed) = match self.connection {
            Connection::Lost(close) => (close, close != Close::ShuttingDown),
            Connection::Moved(_) => (Close::ShuttingDown, true),
            _ => (Close::ShuttingDown, false),
        };
        let can_move = self.is_closed || (self.has_valid_ticket && self.uncredited.is_repeatable());
        let is_suspect = has_failed && self.uncredited.messages().any(|message| may_write(message));
        if !can_move || (is_suspect && self.is_resending) {
            return Err(close);
        }
        self.is_resending |= is_suspect;
        let left = std::mem::replace(&mut self.connection, Connection::None);
        if let Connection::Offered(parking) = left
            && !self.is_closed
        {
            self.parking = Some(parking);
        }
        let uncredited = std::mem::take(&mut self.uncredited).into_messages();
        let unsent = std::mem::take(&mut self.unsent).into_messages();
        let mut messages: Vec<Bytes> = uncredited.chain(unsent).collect();
        // A device that proved an earlier read key may write only after its `who`.
        if let Some(who) = &self.who
            && self.is_closed
            && !messages.contains(who)
        {
            messages.insert(0, who.clone());
        }
        for message in messages {
            self.hold(message);
        }
        self.credit = 0;
        self.foreign_output = unwritten;
        Ok(())
    }

    /// What to ask of the shard's owner. `None` while the socket has a connection. A `Watch` turns
    /// into an `Attach` if the socket is woken before the owner answers.
    pub fn request(&self) -> Option<Request> {
        match (&self.connection, &self.parking) {
            (Connection::None, Some(parking)) => Some(Request::Watch {
                stamp: parking.stamp,
                payer: parking.payer,
            }),
            (Connection::None, None) => Some(Request::Attach(self.ticket.clone())),
            _ => None,
        }
    }

    /// The urgency of [`Relay::request`]. Hellos do not count, because every device sends them.
    pub fn urgency(&self) -> Urgency {
        if self.is_woken || !self.unsent.has_only_hellos() {
            Urgency::Urgent
        } else {
            Urgency::Ordinary
        }
    }

    /// Records that the owner has admitted the current [`Relay::request`]. The ticket stays valid
    /// until that worker withdraws it.
    pub fn on_admitted(&mut self) {
        self.connection = Connection::Live;
        self.ticket_number = 0;
        self.is_woken = false;
    }
}

fn may_write(message: &[u8]) -> bool {
    Meaning::of(message).may_write()
}

fn is_unchanged_hello(purpose: Purpose) -> bool {
    matches!(
        purpose,
        Purpose::Hello {
            is_unchanged: true,
            ..
        }
    )
}
