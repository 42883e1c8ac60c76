//! Merges the sessions of any number of front-ends into one [`WorkerEnd`].

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::Stream;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, Permit};

use crate::channel::stream_channel;
use crate::queue::{Frame, Message, Reassembler, SendQueue};
use crate::{ConnectionId, End, LINK_QUEUE, LinkSender, ToFront, ToWorker, WorkerEnd};

const DEFAULT_MESSAGE_MEMORY: usize = 1 << 30;
/// The close code for an evicted connection (04 §4).
const TRY_AGAIN_LATER: u16 = 1013;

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
    /// Keyed by the worker's id, like `lookups`.
    connections: HashMap<u64, Connection>,
    lookups: HashMap<u64, Origin>,
    last_id: u64,
    /// The sum over `connections`.
    inbound_bytes: usize,
    /// Applies to `inbound_bytes` and to each session's queue.
    max_bytes: usize,
    has_worker: bool,
    runtime: Handle,
}

struct SessionState {
    /// Maps the front-end's connection ids to the worker's.
    ids: HashMap<u64, u64>,
    queue: SendQueue<ToFront>,
    waker: Option<Waker>,
    /// The session ends once its queue is empty.
    is_draining: bool,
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
    reassembler: Reassembler,
    /// Bytes received and not yet credited.
    inbound_bytes: usize,
    is_closing: bool,
}

impl Multiplexer {
    /// [`with_message_memory`](Self::with_message_memory) for the default budget of 1 GiB.
    pub fn new() -> (Multiplexer, WorkerEnd) {
        Self::with_message_memory(DEFAULT_MESSAGE_MEMORY)
    }

    /// Creates a multiplexer for front-ends that each have a message memory budget of `bytes`.
    ///
    /// Unprocessed messages from all front-ends together, and the queue to each front-end, are
    /// limited to twice that, so that a single front-end's backpressure applies first. Over a
    /// limit, the connection that holds the most is closed with 1013.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn with_message_memory(bytes: usize) -> (Multiplexer, WorkerEnd) {
        let state = Arc::new(Mutex::new(State {
            sessions: HashMap::new(),
            connections: HashMap::new(),
            lookups: HashMap::new(),
            last_id: 0,
            inbound_bytes: 0,
            max_bytes: bytes.saturating_mul(2),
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
        max_payload: usize,
    ) -> (Session, impl Stream<Item = Frame<ToFront>> + use<>) {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        let session = SessionState {
            ids: HashMap::new(),
            queue: SendQueue::new(),
            waker: None,
            is_draining: !state.has_worker,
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
        while state.inbound_bytes > state.max_bytes
            && let Some((&id, _)) = state
                .connections
                .iter()
                .max_by_key(|(_, it)| it.inbound_bytes)
        {
            state.evict(id, "the worker has too many unprocessed messages");
        }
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
            ToWorker::Admit { .. } if session.ids.contains_key(&origin.id) => return None,
            ToWorker::Admit { .. } => {
                self.last_id += 1;
                session.ids.insert(origin.id, self.last_id);
                let connection = Connection {
                    origin,
                    reassembler: Reassembler::default(),
                    inbound_bytes: 0,
                    is_closing: false,
                };
                self.connections.insert(self.last_id, connection);
                self.last_id
            }
            ToWorker::Closed { .. } => {
                session.queue.discard(origin.id);
                let id = session.ids.remove(&origin.id)?;
                self.remove(id);
                id
            }
            _ => *session.ids.get(&origin.id)?,
        };
        *frame.message.id_mut() = id;
        let Some(payload) = frame.message.payload() else {
            return Some(frame.message);
        };
        let connection = self.connections.get_mut(&id)?;
        connection.inbound_bytes += payload.len();
        self.inbound_bytes += payload.len();
        connection.reassembler.push(frame)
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
                // A priority message would overtake the close.
                _ if connection.is_closing => return None,
                ToFront::Close { .. } => connection.is_closing = true,
                _ => {}
            }
            connection.origin
        };
        *message.id_mut() = origin.id;
        let mut session = self.sessions.get_mut(&origin.session)?;
        session.queue.push(origin.id, message);
        session.wake();
        while session.queue.bytes() > self.max_bytes {
            if let Some(&id) = session.queue.largest().and_then(|id| session.ids.get(&id)) {
                self.evict(id, "the queue to a front-end is full");
            } else {
                tracing::warn!("disconnecting a front-end that has stopped reading");
                self.end_session(origin.session);
            }
            session = self.sessions.get_mut(&origin.session)?;
        }
        Some(())
    }

    fn remove(&mut self, id: u64) -> Option<Origin> {
        let connection = self.connections.remove(&id)?;
        self.inbound_bytes -= connection.inbound_bytes;
        Some(connection.origin)
    }

    fn evict(&mut self, id: u64, cause: &str) {
        tracing::warn!(
            cause,
            "closing a connection to stay within the message memory limit"
        );
        if let Some(origin) = self.remove(id)
            && let Some(session) = self.sessions.get_mut(&origin.session)
        {
            let (connection, code) = (ConnectionId(origin.id), TRY_AGAIN_LATER);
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
