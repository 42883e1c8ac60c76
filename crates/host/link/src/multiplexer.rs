//! Merges the sessions of any number of front-ends into one [`WorkerEnd`].

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::Stream;
use limits::{Share, SocketRanking};
use minca_sync::close::Close;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, Permit};

use crate::channel::stream_channel;
use crate::queue::{Frame, Message, QUANTUM, Reassembler, SendQueue};
use crate::{ConnectionId, End, LINK_QUEUE, LinkSender, SocketId, ToFront, ToWorker, WorkerEnd};

/// A worker's limits for all front-ends together.
///
/// At the connection limit, an admission displaces a connection of the heaviest payer, or else is
/// refused with 1013. Over a byte limit, the client address
/// with the most bytes has its largest connection closed with 1013.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Open connections. Those of one socket count as one.
    pub connections: usize,
    /// Open connections of one client address, as the maximum of a [`Share`].
    pub connections_per_address: usize,
    /// Bytes of unprocessed messages. Applies only while a remote front-end is connected, because
    /// a local front-end enforces the same budget by backpressure.
    pub inbound_bytes: usize,
    /// Bytes queued for front-ends. Evictions come from the longest queue.
    pub outbound_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 20_000,
            connections_per_address: 20_000,
            inbound_bytes: 1 << 30,
            outbound_bytes: 2 << 30,
        }
    }
}

/// Connects front-ends to one worker, giving every admission and lookup a unique id.
///
/// The worker's sends never wait for a front-end. Its `recv` returns `None` once all clones of the
/// multiplexer and all sessions are dropped. When the worker drops its senders, each session
/// delivers its queue and ends.
#[derive(Clone)]
pub struct Multiplexer {
    state: Arc<Mutex<State>>,
    to_worker: mpsc::Sender<ToWorker>,
}

struct State {
    sessions: HashMap<u64, SessionState>,
    /// `connections` and `lookups` are keyed by the id that the worker sees.
    connections: HashMap<u64, Connection>,
    lookups: HashMap<u64, Origin>,
    last_id: u64,
    /// The sum of `inbound_bytes` over all connections.
    inbound_bytes: usize,
    sockets: SocketCounts,
    ranking: SocketRanking<Account>,
    limits: Limits,
    has_worker: bool,
    runtime: Handle,
}

/// The sockets that count against the connection limits. A socket has several connections while it
/// is being parked or woken, and counts once until the last of them ends.
#[derive(Default)]
struct SocketCounts {
    by_address: HashMap<u64, usize>,
    /// The number of connections of each socket.
    connections: HashMap<SocketId, usize>,
}

impl SocketCounts {
    fn total(&self) -> usize {
        self.connections.len()
    }

    fn contains(&self, socket: SocketId) -> bool {
        self.connections.contains_key(&socket)
    }

    fn of_address(&self, address: u64) -> usize {
        self.by_address.get(&address).map_or(0, |count| *count)
    }

    fn add_connection(&mut self, address: u64, socket: SocketId) {
        if !self.contains(socket) {
            *self.by_address.entry(address).or_default() += 1;
        }
        *self.connections.entry(socket).or_default() += 1;
    }

    fn remove_connection(&mut self, address: u64, socket: SocketId) {
        if let Some(count @ 2..) = self.connections.remove(&socket) {
            self.connections.insert(socket, count - 1);
            return;
        }
        if let Some(count @ 2..) = self.by_address.remove(&address) {
            self.by_address.insert(address, count - 1);
        }
    }
}

/// A connection counts against its address until the worker names its payer.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Account {
    Address(u64),
    Payer(u64),
}

struct SessionState {
    /// Maps the front-end's connection ids to the worker's.
    ids: HashMap<u64, u64>,
    queue: SendQueue<ToFront>,
    waker: Option<Waker>,
    /// The session ends once its queue is empty.
    is_draining: bool,
    is_remote: bool,
    to_worker: mpsc::Sender<ToWorker>,
}

/// A session, and the id that its front-end uses.
#[derive(Clone, Copy)]
struct Origin {
    session: u64,
    id: u64,
}

struct Connection {
    origin: Origin,
    address: u64,
    socket: SocketId,
    reassembler: Reassembler,
    /// Bytes received and not yet credited, and those reserved for the rest of a message.
    inbound_bytes: usize,
    is_closing: bool,
    /// Whether it has yet to get a place within the connection limit. That is decided when the
    /// worker admits it or names its payer.
    is_new: bool,
}

impl Multiplexer {
    /// Calls [`with_limits`](Self::with_limits) with the default limits.
    pub fn new() -> (Multiplexer, WorkerEnd) {
        Self::with_limits(Limits::default())
    }

    /// Creates a multiplexer and the worker's end of it.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn with_limits(limits: Limits) -> (Multiplexer, WorkerEnd) {
        let state = Arc::new(Mutex::new(State {
            sessions: HashMap::new(),
            connections: HashMap::new(),
            lookups: HashMap::new(),
            last_id: 0,
            inbound_bytes: 0,
            sockets: SocketCounts::default(),
            ranking: SocketRanking::default(),
            limits,
            has_worker: true,
            runtime: Handle::current(),
        }));
        let (to_worker, incoming) = stream_channel(LINK_QUEUE);
        let dispatcher = Dispatcher(Arc::clone(&state));
        let sender = LinkSender::direct(move |message| dispatcher.send(message));
        (Multiplexer { state, to_worker }, End::new(sender, incoming))
    }

    /// The source of permits for [`Session::receive`].
    pub(crate) fn worker_channel(&self) -> &mpsc::Sender<ToWorker> {
        &self.to_worker
    }

    /// Opens a session and returns it with its outgoing frames. Dropping either ends the session.
    pub(crate) fn open(
        &self,
        is_remote: bool,
    ) -> (Session, impl Stream<Item = Frame<ToFront>> + use<>) {
        let max_payload = if is_remote { QUANTUM } else { usize::MAX };
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        let session = SessionState {
            ids: HashMap::new(),
            queue: SendQueue::new(),
            waker: None,
            is_draining: !state.has_worker,
            is_remote,
            to_worker: self.to_worker.clone(),
        };
        state.sessions.insert(id, session);

        let handle = || Session {
            state: Arc::clone(&self.state),
            id,
        };
        let outgoing = handle();
        let frames = futures::stream::poll_fn(move |cx| outgoing.poll_frame(cx, max_payload));
        (handle(), frames)
    }
}

impl fmt::Debug for Multiplexer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Multiplexer").finish_non_exhaustive()
    }
}

/// Shared by the worker's senders.
struct Dispatcher(Arc<Mutex<State>>);

impl Dispatcher {
    fn send(&self, message: ToFront) {
        self.0.lock().dispatch(message);
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.has_worker = false;
        state.sessions.values_mut().for_each(SessionState::drain);
    }
}

/// A transport's handle to its session.
pub(crate) struct Session {
    state: Arc<Mutex<State>>,
    id: u64,
}

impl Session {
    /// Passes a frame from the front-end to the worker.
    pub(crate) fn receive(&self, frame: Frame<ToWorker>, permit: Permit<'_, ToWorker>) {
        let mut state = self.state.lock();
        // Sent under the lock, so that a generated `Closed` cannot overtake it.
        if let Some(message) = state.receive(self.id, frame) {
            permit.send(message);
        }
        state.shed_inbound();
    }

    /// Ends the session once its queue is empty.
    pub(crate) fn drain(&self) {
        if let Some(session) = self.state.lock().sessions.get_mut(&self.id) {
            session.drain();
        }
    }

    fn poll_frame(&self, cx: &Context<'_>, max_payload: usize) -> Poll<Option<Frame<ToFront>>> {
        let mut state = self.state.lock();
        let Some(session) = state.sessions.get_mut(&self.id) else {
            return Poll::Ready(None);
        };
        let frame = session.queue.pop(max_payload);
        if frame.is_some() || session.is_draining {
            return Poll::Ready(frame);
        }
        session.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.state.lock().end_session(self.id);
    }
}

impl SessionState {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn drain(&mut self) {
        self.is_draining = true;
        self.wake();
    }

    /// Sends `Closed` to the worker on the front-end's behalf.
    fn report_closed(&self, ids: Vec<u64>, runtime: &Handle) {
        let to_worker = self.to_worker.clone();
        runtime.spawn(async move {
            for connection in ids.into_iter().map(ConnectionId) {
                let _ = to_worker.send(ToWorker::Closed { connection }).await;
            }
        });
    }
}

impl State {
    /// Translates a frame for the worker. `None` if it is incomplete or its connection has ended.
    fn receive(&mut self, session: u64, mut frame: Frame<ToWorker>) -> Option<ToWorker> {
        let origin = Origin {
            session,
            id: *frame.message.id_mut(),
        };
        let session = self.sessions.get_mut(&session)?;
        let id = match frame.message {
            ToWorker::Lookup { .. } => {
                self.last_id += 1;
                self.lookups.insert(self.last_id, origin);
                self.last_id
            }
            ToWorker::Admit { .. } | ToWorker::Watch { .. }
                if session.ids.contains_key(&origin.id) =>
            {
                return None;
            }
            ToWorker::Admit {
                address, socket, ..
            }
            | ToWorker::Watch {
                address, socket, ..
            } => self.connect(origin, address, socket)?,
            ToWorker::Closed { .. } => {
                session.queue.discard(origin.id);
                let id = session.ids.remove(&origin.id)?;
                self.remove(id);
                id
            }
            _ => *session.ids.get(&origin.id)?,
        };
        *frame.message.id_mut() = id;

        if frame.message.payload().is_none() {
            return Some(frame.message);
        }
        let connection = self.connections.get_mut(&id)?;
        let was_reserved = connection.reassembler.reserved_bytes();
        let mut message = connection.reassembler.push(frame);

        let completed = message.as_mut().and_then(Message::payload);
        let held =
            connection.reassembler.reserved_bytes() + completed.map_or(0, |bytes| bytes.len());
        let added = held.saturating_sub(was_reserved);
        connection.inbound_bytes += added;
        self.inbound_bytes += added;
        message
    }

    /// Adds a connection and returns the worker's id for it, or refuses it and returns `None`.
    fn connect(&mut self, origin: Origin, address: u64, socket: SocketId) -> Option<u64> {
        // A socket that is being parked or woken keeps its place. The front-end ends the socket's
        // previous connection once this one is answered.
        let is_new = !self.sockets.contains(socket);
        if is_new && let Some(refusal) = self.check_limits(ConnectionId(origin.id), address) {
            self.enqueue(origin, refusal);
            return None;
        }

        self.last_id += 1;
        let id = self.last_id;
        self.sessions
            .get_mut(&origin.session)?
            .ids
            .insert(origin.id, id);
        self.sockets.add_connection(address, socket);
        let connection = Connection {
            origin,
            address,
            socket,
            reassembler: Reassembler::default(),
            inbound_bytes: 0,
            is_closing: false,
            is_new,
        };
        self.connections.insert(id, connection);
        self.ranking.insert(Account::Address(address), id);
        Some(id)
    }

    /// The refusal of a new connection from `address`, if the worker has no room for it.
    fn check_limits(&self, connection: ConnectionId, address: u64) -> Option<ToFront> {
        let preemptible = self
            .ranking
            .over_share(self.limits.connections)
            .filter(|(account, _)| *account != Account::Address(address))
            .map_or(0, |(_, connections)| connections);
        // A few connections may exceed the limit until their payers are known.
        let headroom = if preemptible > 0 {
            1 + self.limits.connections / 8
        } else {
            0
        };
        if self.sockets.total() >= self.limits.connections + headroom {
            let code = Close::TryAgainLater.code();
            return Some(ToFront::Refused { connection, code });
        }
        let share = Share {
            capacity: self.limits.connections,
            max: self.limits.connections_per_address,
        };
        let own = self.sockets.of_address(address);
        let others = self.sockets.total().saturating_sub(own + preemptible);
        (!share.allows(own, others)).then_some(ToFront::Limited { connection })
    }

    /// Queues a message for its front-end. `None` if the recipient no longer exists.
    fn dispatch(&mut self, mut message: ToFront) -> Option<()> {
        let id = *message.id_mut();
        let origin = if let ToFront::ReadPolicy { .. } = message {
            self.lookups.remove(&id)?
        } else {
            let connection = self.connections.get_mut(&id)?;
            match message {
                ToFront::Credit { bytes, .. } => {
                    let bytes = connection.inbound_bytes.min(bytes as usize);
                    connection.inbound_bytes -= bytes;
                    self.inbound_bytes -= bytes;
                }
                // Credit must never arrive without the withdrawal that precedes it.
                ToFront::Ticket { ticket: None, .. } => {}
                // A priority message would overtake the close.
                _ if connection.is_closing => return None,
                ToFront::Close { .. } | ToFront::Detach { .. } => connection.is_closing = true,
                _ => {}
            }
            connection.origin
        };

        match message {
            ToFront::Payer { payer, .. } => self.assign(id, Some(Account::Payer(payer)))?,
            ToFront::Admitted { .. } => self.assign(id, None)?,
            _ => {}
        }

        *message.id_mut() = origin.id;
        self.enqueue(origin, message)
    }

    /// Counts a connection against its payer, if that is known. A new connection of a full worker
    /// displaces one of a heavier payer. `None` if there is none, and the connection was refused.
    fn assign(&mut self, id: u64, payer: Option<Account>) -> Option<()> {
        let is_new = std::mem::take(&mut self.connections.get_mut(&id)?.is_new);
        if is_new && self.sockets.total() > self.limits.connections {
            self.ranking.remove(id);
            let victim = self.ranking.evict_for(payer, self.limits.connections);
            self.evict(victim.unwrap_or(id), "the worker has too many connections");
            victim?;
        }
        if let Some(payer) = payer {
            self.ranking.insert(payer, id);
        }
        Some(())
    }

    fn enqueue(&mut self, origin: Origin, message: ToFront) -> Option<()> {
        let session = self.sessions.get_mut(&origin.session)?;
        session.queue.push(origin.id, message);
        session.wake();
        self.shed_outbound();
        Some(())
    }

    fn shed_inbound(&mut self) {
        while self.inbound_bytes > self.limits.inbound_bytes
            && self.sessions.values().any(|session| session.is_remote)
            && let Some(id) = self.victim(|connection| connection.inbound_bytes)
        {
            self.evict(id, "the worker has too many unprocessed messages");
        }
    }

    fn shed_outbound(&mut self) {
        let queued = |session: &SessionState| session.queue.bytes();
        while self.sessions.values().map(queued).sum::<usize>() > self.limits.outbound_bytes
            && let Some((&longest, session)) = self
                .sessions
                .iter()
                .max_by_key(|(_, session)| queued(session))
        {
            let victim = self.victim(|connection| {
                if connection.origin.session == longest {
                    session.queue.data_bytes(connection.origin.id)
                } else {
                    0
                }
            });
            if let Some(id) = victim {
                self.evict(id, "the queue to a front-end is full");
            } else {
                tracing::warn!("disconnecting a front-end that has stopped reading");
                self.end_session(longest);
            }
        }
    }

    /// The largest connection of the address with the most bytes. `None` if all are empty.
    fn victim(&self, bytes: impl Fn(&Connection) -> usize) -> Option<u64> {
        let candidates = self
            .connections
            .iter()
            .filter(|(_, connection)| bytes(connection) > 0);
        let mut totals = HashMap::<u64, usize>::new();
        for (_, connection) in candidates.clone() {
            *totals.entry(connection.address).or_default() += bytes(connection);
        }
        let largest = candidates
            .max_by_key(|(_, connection)| (totals[&connection.address], bytes(connection)));
        largest.map(|(id, _)| *id)
    }

    fn remove(&mut self, id: u64) -> Option<Origin> {
        let connection = self.connections.remove(&id)?;
        self.ranking.remove(id);
        self.sockets
            .remove_connection(connection.address, connection.socket);
        self.inbound_bytes -= connection.inbound_bytes;
        Some(connection.origin)
    }

    fn evict(&mut self, id: u64, cause: &str) {
        tracing::warn!(cause, "closing a connection to stay within a limit");
        if let Some(origin) = self.remove(id)
            && let Some(session) = self.sessions.get_mut(&origin.session)
        {
            let connection = ConnectionId(origin.id);
            let code = Close::TryAgainLater.code();
            session.ids.remove(&origin.id);
            session.queue.discard(origin.id);
            session
                .queue
                .push(origin.id, ToFront::Close { connection, code });
            session.wake();
            session.report_closed(vec![id], &self.runtime);
        }
    }

    fn end_session(&mut self, id: u64) {
        let Some(mut session) = self.sessions.remove(&id) else {
            return;
        };
        self.lookups.retain(|_, origin| origin.session != id);
        for &connection in session.ids.values() {
            self.remove(connection);
        }
        session.wake();
        session.report_closed(session.ids.values().copied().collect(), &self.runtime);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_first_fragment_counts_as_its_whole_message() {
        let (multiplexer, _worker) = Multiplexer::new();
        let (session, _frames) = multiplexer.open(true);
        let mut state = multiplexer.state.lock();
        let origin = Origin {
            session: session.id,
            id: 1,
        };
        state.connect(origin, 0, SocketId(0)).unwrap();

        let counted = [(10, 90), (80, 10), (10, 0), (5, 0)].map(|(length, remaining)| {
            let message = ToWorker::Message {
                connection: ConnectionId(1),
                bytes: vec![0; length].into(),
            };
            state.receive(session.id, Frame { message, remaining });
            state.inbound_bytes
        });
        assert_eq!(counted, [100, 100, 100, 105]);
    }
}
