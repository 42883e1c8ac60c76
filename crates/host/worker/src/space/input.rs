//! The messages that connections and jobs send to a space's task.

use bytes::Bytes;
use engine::PeerMessage;
use link::{ConnectionId, SocketId};
use minca_record::did::Did;
use store::HostingState;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// The most inputs that can wait for a space's task. When the queue is full, connections wait,
/// which applies backpressure to their sockets.
const QUEUE_CAPACITY: usize = 64;

/// The channel to a space's task.
pub(crate) fn channel() -> (mpsc::Sender<Input>, mpsc::Receiver<Input>) {
    mpsc::channel(QUEUE_CAPACITY)
}

/// A message to a space's task.
#[derive(Debug)]
pub(crate) enum Input {
    Join(AuthenticatedPeer),
    /// A parsed message from a peer. `bytes` is its length on the wire.
    Message {
        connection: ConnectionId,
        /// The message is boxed to keep `Input` small, because the channel of every open space
        /// allocates 32 inputs at a time.
        message: Box<PeerMessage>,
        bytes: usize,
        span: tracing::Span,
    },
    /// Tells the space that a connection has stopped forwarding messages until the barrier is
    /// dropped. The space drops the barrier once it has handled the connection's earlier messages.
    Barrier(ConnectionId, Barrier),
    /// The front-end has written `bytes` to the peer's socket, so the engine may send more.
    Credit {
        connection: ConnectionId,
        bytes: usize,
    },
    /// The socket closed.
    Leave {
        connection: ConnectionId,
    },
    /// Restores the space from the bucket, if it needs a restore. `done` receives the outcome, or
    /// is dropped if the restore fails.
    Restore {
        done: oneshot::Sender<RestoreOutcome>,
    },
    /// Makes the space read again which files it has yet to fetch, because a background job may
    /// have changed that list. An open space does not poll for such changes.
    RescanFiles,
    /// Reports a change to the space's database row. If the space's task does not already reflect
    /// the change, it disconnects all peers and closes the space. `done` is signalled in either
    /// case.
    Disconnect {
        cause: DisconnectCause,
        done: oneshot::Sender<()>,
    },
}

/// A change to a space's database row that may require disconnecting its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DisconnectCause {
    /// The space must be restored from the bucket before it serves peers again.
    RestoreNeeded,
    /// The space's read key has changed to this value. `None` means that the space has no read key,
    /// and so is public.
    ReadKey(Option<Did>),
    /// The space's hosting state has changed to this value. `None` means that the space is no
    /// longer hosted.
    HostingState(Option<HostingState>),
}

/// The result of a restore request that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreOutcome {
    /// The space needs no restore any more.
    Restored,
    /// The space was closed before the restore finished, because its database row changed or its
    /// memory was reclaimed. The restore resumes when the space is opened again.
    Interrupted,
}

/// A peer whose handshake the front-end has verified.
#[derive(Debug)]
pub(crate) struct AuthenticatedPeer {
    pub(crate) connection: ConnectionId,
    pub(crate) did: Did,
    pub(crate) read_key: Option<Did>,
    pub(crate) address: u64,
    pub(crate) socket: SocketId,
    /// The ticket of the peer's [`link::ToWorker::Admit`]. It is boxed to keep `Input` small.
    pub(crate) ticket: Option<Box<Bytes>>,
}

impl AuthenticatedPeer {
    /// Whether a worker has admitted the peer's socket before.
    pub(crate) fn is_reattaching(&self) -> bool {
        self.ticket.is_some()
    }
}

/// A guard that keeps a connection from forwarding more messages, and keeps the connection's memory
/// reservation, until it is dropped. The space's task drops it after handling all earlier messages
/// of the connection.
#[derive(Debug)]
pub(crate) struct Barrier {
    _reservation: Option<OwnedSemaphorePermit>,
    _passed: oneshot::Sender<()>,
}

impl Barrier {
    /// Returns a barrier that holds `reservation`, and a receiver that resolves when the barrier is
    /// dropped.
    pub(crate) fn new(
        reservation: Option<OwnedSemaphorePermit>,
    ) -> (Barrier, oneshot::Receiver<()>) {
        let (sender, passed) = oneshot::channel();
        let barrier = Barrier {
            _reservation: reservation,
            _passed: sender,
        };
        (barrier, passed)
    }
}
