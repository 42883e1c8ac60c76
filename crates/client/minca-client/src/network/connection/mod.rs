//! The WebSocket client: connects a [`Replica`] to a host and drives its sync (04 §5.2, §8).

mod access;
pub(crate) mod audit;
mod dial;
mod error;
mod files;
mod flow;
pub(crate) mod mailbox;
mod polling;
pub(crate) mod proxy;
pub(crate) mod push_only;
pub(crate) mod reconnect;
mod redial;
mod stream;
mod sync_clock;
mod tcp;
pub(crate) mod working_addresses;

#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::task::{Context, Poll};
use std::time::Duration;

use clock::UnixTime;
use futures::future::{BoxFuture, poll_fn};
use futures::{SinkExt, StreamExt};
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_record::json::Value;
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use minca_sync::envelope::{Envelope, Kind, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use rustls::pki_types::CertificateDer;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{self, Message};

pub use access::{BorrowedReplica, ReplicaAccess};
pub use dial::DialParams;
pub(crate) use error::describe_failure;
pub use error::{ConnectError, ConnectionError, DialError};
pub use files::FetchError;
pub use redial::Redial;

use crate::model::alarm::Alarm;
use crate::model::identity::randomness::random_bytes;
use crate::replica::Replica;
use crate::replica::protocol::{
    Counts, Effect, Event, MIN_PROGRESS_BYTES, SyncStatus, TransferError,
};
use dial::Socket;
use error::{check_sync_version, message_or_error};
use flow::Flow;
use polling::{Ping, Wait};
use stream::SEND_BUFFER_BYTES;
use sync_clock::{SyncClock, TICK_INTERVAL};

/// A group of `versions` messages takes another while its size is in this range. The first bound
/// keeps live updates prompt. The second limits the memory, and the time that the replica is locked.
const GROUPED_BYTES: Range<usize> = 32 << 10..4 << 20;

/// While syncing, the hello is resent after this long without a message or progress.
const HELLO_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The client pings a host that has been silent for this long, and gives up after the second
/// period. Only the time that the client spends waiting counts, so long local work never looks like
/// a dead connection.
const PING_AFTER: Duration = Duration::from_secs(37);
const MAX_SILENCE: Duration = Duration::from_secs(55);

/// The longest header of a WebSocket frame.
const MAX_HEADER_BYTES: usize = 14;

/// How long to wait for the host's close frame after sending ours (04 §4).
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Options for [`Connection::open`].
#[derive(Default)]
pub struct Options {
    /// Certificates to trust in addition to the system's CAs.
    pub extra_roots: Vec<CertificateDer<'static>>,
    /// The read keys to prove instead of the space's own, newest first. For tests.
    pub read_keys: Option<Vec<SigningKey>>,
    /// The note to send in `who` instead of the device's own. For tests.
    pub note: Option<Value>,
    /// A callback for every event on the connection.
    pub observer: Option<Observer>,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").finish_non_exhaustive()
    }
}

/// A callback that receives each [`ConnectionEvent`] and the time since the connection opened.
pub type Observer = Box<dyn FnMut(Duration, &ConnectionEvent) + Send>;

/// An event reported to an [`Observer`].
#[derive(Clone, Debug, PartialEq)]
pub enum ConnectionEvent {
    /// A binary message was queued for sending.
    Sent(Vec<u8>),
    /// A binary message was received.
    Received(Vec<u8>),
    /// A text message was received and ignored.
    ReceivedText(String),
    /// The sync state machine emitted an event.
    Sync(Event),
    /// The socket was closed.
    Closed {
        /// The close code, if any.
        code: Option<u16>,
        /// The close reason.
        reason: String,
    },
}

/// An open connection to a host.
///
/// The connection makes progress, including answering pings, only while one of its methods runs. A
/// host closes a connection that is silent for about 40 s, and the client ends one whose host is
/// silent for 55 s.
pub struct Connection {
    socket: Socket,
    node: Did,
    session: Did,
    queue: VecDeque<Message>,
    queued_bytes: usize,
    opened_at: Instant,
    clock: SyncClock,
    last_received_at: Instant,
    flow: Flow,
    /// [`Counts::sent`] when `flow` last learned of new data.
    new_data_count: u64,
    /// The length of the last message that was moved into the socket, which may not have written
    /// it.
    writing_bytes: usize,
    /// The time spent waiting since the last byte from the host.
    silence: Duration,
    observer: Option<Observer>,
    /// The results of the file fetches that have ended, until they are taken.
    fetch_results: HashMap<FileId, Result<(), TransferError>>,
    /// The remaining fields are the state of [`poll_step`](Connection::poll_step).
    wait: Option<Wait>,
    /// An error that followed the messages of the last step. The next step returns it.
    read_failure: Option<ConnectionError>,
    ping: Option<Ping>,
    next_tick_at: Instant,
    has_message_since_tick: bool,
    alarm: Alarm,
}

/// A socket whose handshake is complete, and on which nothing else has been sent.
pub(crate) struct Handshake {
    socket: Box<Socket>,
    node: Did,
    session: Did,
    note: Option<Value>,
}

impl Connection {
    /// Connects, performs the handshake, and queues `who` and the first hello.
    ///
    /// # Errors
    /// [`ConnectError`] if connecting or the handshake fails.
    pub async fn open(
        url: &NodeUrl,
        replica: &mut dyn ReplicaAccess,
        mut options: Options,
    ) -> Result<Connection, ConnectError> {
        let observer = options.observer.take();
        let attempt = Connection::dial(url.clone(), &mut replica.replica(), options)?;
        let handshake = attempt.await.inspect_err(|error| {
            tracing::debug!(
                is_denied = error.is_admission_denied(),
                "cannot connect to a host"
            )
        })?;
        Ok(Connection::start(
            handshake,
            &mut replica.replica(),
            observer,
        ))
    }

    /// Returns a future that connects and performs the handshake. It does not borrow the replica.
    pub(crate) fn dial(
        url: NodeUrl,
        replica: &mut Replica,
        options: Options,
    ) -> Result<BoxFuture<'static, Result<Handshake, ConnectError>>, ConnectError> {
        let nonce = Nonce(random_bytes(replica.randomness())?);
        let note = match options.note {
            Some(note) => Some(note),
            None => replica.note(UnixTime::now())?,
        };

        let space = replica.space().id().to_string();
        let session: SigningKey = replica.device().key().clone();
        let read_keys: Vec<SigningKey> = match options.read_keys {
            Some(keys) => keys,
            None => {
                let keys = replica.space().read_keys_to_prove();
                keys.into_iter().cloned().collect()
            }
        };
        let extra_roots = options.extra_roots;

        Ok(Box::pin(async move {
            let params = DialParams {
                space: &space,
                session: &session,
                read_keys: read_keys.iter().collect(),
                nonce,
                extra_roots,
            };
            let (socket, node) = dial::dial(&url, &params).await?;
            Ok::<_, ConnectError>(Handshake {
                socket: Box::new(socket),
                node,
                session: session.did(),
                note,
            })
        }))
    }

    /// Registers the host with the replica, and queues `who` and the first hello.
    pub(crate) fn start(
        handshake: Handshake,
        replica: &mut Replica,
        observer: Option<Observer>,
    ) -> Connection {
        let Handshake {
            socket,
            node,
            session,
            note,
        } = handshake;
        tracing::debug!("connected to a host");

        let stream = socket.get_ref();
        let flow = Flow::new(Instant::now(), stream.received, stream.sent);
        let mut connection = Connection {
            socket: *socket,
            node,
            session,
            queue: VecDeque::new(),
            queued_bytes: 0,
            opened_at: Instant::now(),
            clock: SyncClock::new(Instant::now(), replica.sync().now()),
            last_received_at: Instant::now(),
            silence: Duration::ZERO,
            observer,
            fetch_results: HashMap::new(),
            flow,
            new_data_count: 0,
            writing_bytes: 0,
            wait: None,
            read_failure: None,
            ping: None,
            next_tick_at: Instant::now(),
            has_message_since_tick: false,
            alarm: Alarm::default(),
        };

        connection.enqueue(write_who(&connection.session, note.as_ref()));
        let effects = replica.on_connected(node);
        connection.apply_effects(effects);
        connection
    }

    /// Returns the node's authenticated DID.
    pub fn node(&self) -> Did {
        self.node
    }

    /// Returns this device's end of the socket, or `None` for a host in memory.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.socket.get_ref().local_address
    }

    /// Sends, receives and handles messages until `done` returns true. `done` is evaluated after
    /// every message, or group of `versions` messages.
    ///
    /// # Errors
    /// Returns [`ConnectionError::TimedOut`] after `timeout`, leaving the connection usable. Any
    /// other error ends the connection.
    pub async fn drive(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        timeout: Duration,
        mut done: impl FnMut(&Replica) -> bool,
    ) -> Result<(), ConnectionError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.check_replica(&replica.replica())?;

            if done(&replica.replica()) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let status = replica.replica().sync().status(&self.node);
                return Err(ConnectionError::TimedOut {
                    elapsed: timeout,
                    status,
                });
            }

            let wake_at = deadline.min(Instant::now() + TICK_INTERVAL);
            let step = poll_fn(|context| self.poll_step(context, &mut replica.replica()));
            let result = match tokio::time::timeout_at(wake_at, step).await {
                Ok(result) => result,
                // The caller's own work until the next call must not count as silence.
                Err(_) => self.end_wait(Instant::now()),
            };
            result.map_err(|error| self.on_disconnect(&mut replica.replica(), error))?;
        }
    }

    /// Returns whether the replica's device key is no longer the one that the host has
    /// authenticated.
    pub(crate) fn is_key_replaced(&self, replica: &Replica) -> bool {
        replica.device().did() != self.session
    }

    /// Fails if another user of the replica has ended this connection. After a failed write, the
    /// replica has versions that are not on disk, and those must not reach a peer.
    fn check_replica(&self, replica: &Replica) -> Result<(), ConnectionError> {
        replica.store().checked(())?;
        if self.is_key_replaced(replica) {
            return Err(ConnectionError::KeyReplaced);
        }
        Ok(())
    }

    fn add_silence(&mut self, waited: Duration) -> Result<(), ConnectionError> {
        if self.silence < PING_AFTER && self.silence + waited >= PING_AFTER {
            self.queue.push_front(Message::Ping(Default::default()));
        }
        self.silence += waited;
        if self.silence < MAX_SILENCE {
            Ok(())
        } else {
            Err(ConnectionError::Silent(MAX_SILENCE))
        }
    }

    /// Drives the connection until the replica is level with the host and everything sent is
    /// acknowledged. `timeout` limits the time without progress, not the whole sync.
    ///
    /// # Errors
    /// The errors of [`drive`](Connection::drive). A timeout with [`SyncStatus::Unacknowledged`]
    /// means that the host is not accepting some versions. [`ConnectionError::NotHeld`] is returned
    /// once the collections that the host does hold are level.
    pub async fn sync_until_level(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        timeout: Duration,
    ) -> Result<(), ConnectionError> {
        let node = self.node;
        let started_at = Instant::now();

        loop {
            let remaining = timeout.saturating_sub(self.idle_time(started_at));
            let has_ended = |replica: &Replica| {
                let status = replica.sync().status(&node);
                matches!(status, SyncStatus::Level | SyncStatus::NotHeld)
            };

            match self
                .drive(replica, remaining.min(HELLO_RETRY_INTERVAL), has_ended)
                .await
            {
                Err(ConnectionError::TimedOut { status, .. }) => {
                    if self.idle_time(started_at) >= timeout {
                        return Err(ConnectionError::TimedOut {
                            elapsed: timeout,
                            status,
                        });
                    }
                    if self.is_quiet() {
                        self.repeat_hello(&mut replica.replica());
                    }
                }
                Err(error) => return Err(error),
                Ok(()) => return self.check_holds(&replica.replica()),
            }
        }
    }

    /// Like [`drive`](Connection::drive), but `timeout` limits the time without progress. Other
    /// members' small writes do not count, because the caller waits for an answer of its own.
    async fn drive_until_stalled(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        timeout: Duration,
        mut done: impl FnMut(&Replica) -> bool,
    ) -> Result<(), ConnectionError> {
        let started_at = Instant::now();
        let idle_time = |flow: &Flow| flow.transfer_at().max(started_at).elapsed();
        loop {
            let remaining = timeout.saturating_sub(idle_time(&self.flow));
            match self.drive(replica, remaining, &mut done).await {
                Err(ConnectionError::TimedOut { status, .. }) => {
                    if idle_time(&self.flow) >= timeout {
                        return Err(ConnectionError::TimedOut {
                            elapsed: timeout,
                            status,
                        });
                    }
                }
                result => return result,
            }
        }
    }

    /// Returns when the connection last made progress of any kind, or when it opened.
    pub(crate) fn progress_at(&self) -> Instant {
        self.flow.progress_at()
    }

    /// Returns when a transfer last advanced, or when the connection opened. A transfer is an
    /// upload of new file data, or any new data that is slow to cross the link in either direction.
    ///
    /// A host refuses a file by not requesting it. Only the time since this instant suggests a
    /// refusal. Pings, repeated data and other members' small writes do not change it.
    pub fn transfer_at(&self) -> Instant {
        self.flow.transfer_at()
    }

    /// Returns the time without progress, counted from `started_at` at the earliest.
    fn idle_time(&self, started_at: Instant) -> Duration {
        self.progress_at().max(started_at).elapsed()
    }

    fn is_quiet(&self) -> bool {
        self.last_received_at.max(self.transfer_at()).elapsed() >= HELLO_RETRY_INTERVAL
    }

    /// Fails with [`ConnectionError::NotHeld`] if the status is [`SyncStatus::NotHeld`].
    pub(crate) fn check_holds(&self, replica: &Replica) -> Result<(), ConnectionError> {
        let sync = replica.sync();
        match sync.collection_not_held(&self.node) {
            Some(collection) if sync.status(&self.node) == SyncStatus::NotHeld => {
                Err(ConnectionError::NotHeld {
                    collection: collection.into(),
                })
            }
            _ => Ok(()),
        }
    }

    /// Queues a periodic hello (05 §6.2). It is sent when the connection is next driven.
    pub fn send_hello(&mut self, replica: &mut Replica) {
        let effects = replica.send_hello(self.node);
        self.apply_effects(effects);
    }

    /// Like [`send_hello`](Connection::send_hello), unless the host's answer to an earlier one may
    /// only be waiting for a slow link.
    pub(crate) fn repeat_hello(&mut self, replica: &mut Replica) {
        let awaits_hello = replica.sync().status(&self.node) == SyncStatus::NoHello;
        if !(awaits_hello && self.flow.is_active()) {
            self.send_hello(replica);
        }
    }

    /// Pushes a version that this device wrote (05 §7).
    ///
    /// # Errors
    /// The errors of [`drive`](Connection::drive).
    pub async fn push(
        &mut self,
        replica: &mut Replica,
        version: &Version,
    ) -> Result<(), ConnectionError> {
        let effects = replica.push(version);
        self.apply_effects(effects);
        self.flush(replica).await
    }

    /// Sends arbitrary bytes as a binary message. For tests.
    ///
    /// # Errors
    /// The errors of [`drive`](Connection::drive).
    pub async fn send(
        &mut self,
        replica: &mut Replica,
        bytes: Vec<u8>,
    ) -> Result<(), ConnectionError> {
        self.enqueue(bytes);
        self.flush(replica).await
    }

    /// Closes the connection with code `1000` and waits briefly for the host's close frame.
    pub async fn close(self, replica: &mut dyn ReplicaAccess) {
        replica.replica().on_disconnected(self.node);
        self.close_socket().await;
    }

    /// Like [`close`](Connection::close), for a caller that tells the replica itself.
    pub(crate) async fn close_socket(mut self) {
        let frame = CloseFrame {
            code: CloseCode::Normal,
            reason: "".into(),
        };
        let close_handshake = async {
            // Best effort: the connection ends either way.
            let _ = self.socket.close(Some(frame)).await;
            while let Some(Ok(_)) = self.socket.next().await {}
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close_handshake).await;
    }

    /// Drops the socket without a close frame, simulating a network failure.
    pub fn abort(self, replica: &mut Replica) {
        replica.on_disconnected(self.node);
    }

    /// Writes all queued messages to the socket.
    async fn flush(&mut self, replica: &mut Replica) -> Result<(), ConnectionError> {
        self.note_new_data(replica);
        let error = loop {
            let sent = self.socket.get_ref().sent;
            let flushed = poll_fn(|context| match self.poll_send_queued(context) {
                Poll::Ready(Ok(())) => self.socket.poll_flush_unpin(context),
                other => other,
            });
            match tokio::time::timeout(TICK_INTERVAL, flushed).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => break error.into(),
                Err(_) if self.socket.get_ref().sent > sent => self.silence = Duration::ZERO,
                Err(_) => {
                    if let Err(error) = self.add_silence(TICK_INTERVAL) {
                        break error;
                    }
                }
            }
        };
        Err(self.on_disconnect(replica, error))
    }

    /// Waits for the next message while also sending, because the connection would deadlock if both
    /// sides blocked on writing.
    ///
    /// File data is queued one message at a time, and only when the queue is empty. Other messages
    /// therefore wait only behind file data that the socket has already accepted (05 §16.6).
    fn poll_message(
        &mut self,
        context: &mut Context<'_>,
        replica: &mut Replica,
    ) -> Poll<Result<Message, ConnectionError>> {
        loop {
            self.note_new_data(replica);
            let is_writable = match self.poll_send_queued(context) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
                Poll::Pending => false,
            };

            let served_bytes = replica.sync().counts(&self.node).served_bytes;
            let file_message = if is_writable {
                replica.sync_mut().next_file_message(self.node)
            } else {
                None
            };
            let is_serving = file_message.is_some();
            if let Some(payload) = file_message {
                self.enqueue_sync(&payload);
                if replica.sync().counts(&self.node).served_bytes > served_bytes {
                    self.flow.note_file_served(Instant::now());
                }
            } else if let Poll::Ready(Err(error)) = self.socket.poll_flush_unpin(context) {
                return Poll::Ready(Err(error.into()));
            }

            let next = self.socket.poll_next_unpin(context);
            let stream = self.socket.get_ref();
            if self.flow.on_sent(stream.sent, Instant::now()) && !is_writable {
                // A full socket accepts more only because the other side has read.
                self.wait = None;
                self.silence = Duration::ZERO;
            }

            if next.is_pending() {
                let received = stream.received;
                self.update_flow(replica, |flow, now| flow.on_partial_message(received, now));
            }

            match next {
                Poll::Pending if is_serving => {}
                other => return other.map(message_or_error),
            }
        }
    }

    /// Tells the flow where the queued data ends, if the state machine has sent something new.
    fn note_new_data(&mut self, replica: &Replica) {
        let counts = replica.sync().counts(&self.node);
        let count = counts.sent + counts.hellos;
        if std::mem::replace(&mut self.new_data_count, count) != count {
            let queued = self.queued_bytes + self.queue.len() * MAX_HEADER_BYTES;
            let buffered = self.writing_bytes as u64 + u64::from(SEND_BUFFER_BYTES);
            let sent = self.socket.get_ref().sent;
            self.flow.note_new_data(sent + buffered + queued as u64);
        }
    }

    /// Calls `update`, and tells the state machine if that finds the connection busy.
    fn update_flow<T>(
        &mut self,
        replica: &mut Replica,
        update: impl FnOnce(&mut Flow, Instant) -> T,
    ) -> T {
        let busy_at = self.flow.busy_at();
        let result = update(&mut self.flow, Instant::now());
        if self.flow.busy_at() != busy_at {
            replica.sync_mut().note_busy(self.node);
        }
        result
    }

    /// Moves queued messages into the socket. Ready once the queue is empty and the socket can
    /// accept more.
    fn poll_send_queued(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), tungstenite::Error>> {
        loop {
            match self.socket.poll_ready_unpin(context) {
                Poll::Ready(Ok(())) => {}
                other => return other,
            }
            let Some(message) = self.queue.pop_front() else {
                return Poll::Ready(Ok(()));
            };
            self.queued_bytes = self.queued_bytes.saturating_sub(message.len());
            self.writing_bytes = message.len();
            self.socket.start_send_unpin(message)?;
        }
    }

    /// Handles a message. If it is part of a download, also handles those that have arrived behind
    /// it. They then share a commit, which writes each page of the database's indexes only once.
    fn handle_messages(
        &mut self,
        mut message: Message,
        context: &mut Context<'_>,
        replica: &mut Replica,
    ) -> Result<(), ConnectionError> {
        let mut payloads = Vec::new();
        let mut bytes = 0;
        let mut is_long = false;
        loop {
            bytes += message.len();
            let received = self.socket.get_ref().received;
            is_long |= self
                .flow
                .on_message(message.len(), received, Instant::now());
            let payload = self.open_message(message);
            let kind = payload
                .as_ref()
                .and_then(|payload| payload.as_object()?.str_member("type"));
            let continues = kind == Some("versions") && GROUPED_BYTES.contains(&bytes);
            payloads.extend(payload);
            // An audit observes the connection, and examines one message per step.
            if !continues || self.observer.is_some() {
                break;
            }
            match self.socket.poll_next_unpin(context).map(message_or_error) {
                Poll::Ready(Ok(next)) => message = next,
                Poll::Ready(Err(error)) => {
                    self.read_failure = Some(error);
                    break;
                }
                Poll::Pending => break,
            }
        }
        if payloads.is_empty() {
            return Ok(());
        }

        self.check_replica(replica)?;
        payloads.iter().try_for_each(check_sync_version)?;
        let before = Progress::of(replica, &self.node);
        let effects = replica.on_messages(self.node, payloads)?;
        if Progress::of(replica, &self.node).is_ahead_of(&before, is_long) {
            if is_long {
                self.update_flow(replica, Flow::note_long_progress);
            } else {
                self.flow.note_progress(Instant::now());
            }
        }
        self.apply_effects(effects);
        Ok(())
    }

    /// Returns the payload of a sync message, and handles any other message.
    fn open_message(&mut self, message: Message) -> Option<Value> {
        let bytes = match message {
            Message::Binary(bytes) => {
                self.last_received_at = Instant::now();
                bytes
            }
            Message::Text(text) => {
                self.notify(ConnectionEvent::ReceivedText(text.to_string()));
                return None;
            }
            Message::Pong(payload) => {
                self.flow.on_pong(&payload);
                return None;
            }
            _ => return None,
        };

        if self.observer.is_some() {
            self.notify(ConnectionEvent::Received(bytes.to_vec()));
        }

        // Malformed messages and unknown kinds are ignored (04 §9).
        let Envelope { kind, payload } = Envelope::parse(Frame::Binary(&bytes)).ok()??;
        (kind == Kind::Sync).then_some(payload)
    }

    fn apply_effects(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                // A replica has one connection at a time, so this message was addressed to an
                // earlier connection.
                Effect::Send { to, .. } if to != self.node => {}
                Effect::Send { payload, .. } => self.enqueue_sync(&payload),
                Effect::Event(event) => {
                    match event {
                        Event::FileFetched { file, .. } => {
                            self.fetch_results.insert(file, Ok(()));
                        }
                        Event::FileFetchFailed { file, error, .. } => {
                            self.fetch_results.insert(file, Err(error));
                        }
                        _ => {}
                    }
                    self.notify(ConnectionEvent::Sync(event));
                }
            }
        }
    }

    fn enqueue_sync(&mut self, payload: &[u8]) {
        let bytes = write_sync(&self.session, |out| out.extend_from_slice(payload));
        self.enqueue(bytes);
    }

    fn enqueue(&mut self, bytes: Vec<u8>) {
        if self.observer.is_some() {
            self.notify(ConnectionEvent::Sent(bytes.clone()));
        }
        self.queued_bytes += bytes.len();
        self.queue.push_back(Message::binary(bytes));
    }

    fn on_disconnect(&mut self, replica: &mut Replica, error: ConnectionError) -> ConnectionError {
        tracing::debug!(%error, "a connection failed");
        replica.on_disconnected(self.node);
        let (code, reason) = match &error {
            ConnectionError::Closed { code, reason } => (*code, reason.clone()),
            _ => (None, String::new()),
        };
        self.notify(ConnectionEvent::Closed { code, reason });
        error
    }

    fn notify(&mut self, event: ConnectionEvent) {
        if let Some(observer) = &mut self.observer {
            observer(self.opened_at.elapsed(), &event);
        }
    }
}

/// The counts whose changes show that a sync advances.
struct Progress {
    received: usize,
    counts: Counts,
    awaits_acknowledgement: bool,
}

impl Progress {
    fn of(replica: &Replica, node: &Did) -> Progress {
        Progress {
            received: replica.store().len() + replica.sync().pending_count(),
            counts: replica.sync().counts(node),
            awaits_acknowledgement: replica.sync().awaits_acknowledgement(node),
        }
    }

    /// Compares the counts after a message with those before it.
    fn is_ahead_of(&self, earlier: &Progress, is_long: bool) -> bool {
        // Other members' single writes, and the rounds that they change, must not hide that the
        // host refuses this device's.
        let may_hide_refusal = self.awaits_acknowledgement && !is_long;
        self.received > earlier.received + usize::from(may_hide_refusal)
            || (self.counts.rounds > earlier.counts.rounds && !may_hide_refusal)
            || self.counts.acknowledged > earlier.counts.acknowledged
            || self.counts.fetched_bytes >= earlier.counts.fetched_bytes + MIN_PROGRESS_BYTES as u64
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("queued", &self.queued_bytes)
            .finish_non_exhaustive()
    }
}
