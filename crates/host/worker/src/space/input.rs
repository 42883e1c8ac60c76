//! The messages that connections and jobs send to a space's task.

use engine::PeerMessage;
use link::ConnectionId;
use minca_record::did::Did;
use store::HostingState;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// When the queue is full, connections wait, which applies backpressure to their sockets.
const QUEUE_CAPACITY: usize = 64;

/// The channel to a space's task.
pub(crate) fn channel() -> (mpsc::Sender<Input>, mpsc::Receiver<Input>) {
    mpsc::channel(QUEUE_CAPACITY)
}

/// A message to a space's task.
#[derive(Debug)]
pub(crate) enum Input {
    Join(AuthenticatedPeer),
    /// `bytes` is the message's length on the wire.
    Message {
        connection: ConnectionId,
        /// Boxed, because the channel of every open space allocates 32 inputs at a time.
        message: Box<PeerMessage>,
        bytes: usize,
        span: tracing::Span,
    },
    /// Dropped once the connection's earlier messages are handled.
    Barrier(ConnectionId, Barrier),
    /// `bytes` were written to the socket.
    Credit {
        connection: ConnectionId,
        bytes: usize,
    },
    /// The socket closed.
    Leave {
        connection: ConnectionId,
    },
    /// Restores the space if it needs it. `done` is dropped on failure.
    Restore {
        done: oneshot::Sender<RestoreOutcome>,
    },
    /// A job may have made files pending. An open space does not poll for that.
    RescanFiles,
    /// Disconnects all peers and closes the space, if `cause` makes the task's state stale.
    Disconnect {
        cause: DisconnectCause,
        done: oneshot::Sender<()>,
    },
}

/// A change to a space's database row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DisconnectCause {
    /// The bucket has versions that must be restored first.
    RestoreNeeded,
    /// The space's read key is now this one.
    ReadKey(Option<Did>),
    /// The space's hosting state is now this one; `None` if the space is no longer hosted.
    HostingState(Option<HostingState>),
}

/// How a restore request ended, unless it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreOutcome {
    /// The space needs no restore any more.
    Restored,
    /// The space was closed because its row changed. The restore resumes when it is opened again.
    Interrupted,
}

/// A peer whose handshake the front-end has verified.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AuthenticatedPeer {
    pub(crate) connection: ConnectionId,
    pub(crate) did: Did,
    pub(crate) read_key: Option<Did>,
    pub(crate) address: u64,
}

/// Pauses a connection, and holds its reserved memory, until dropped. The space drops it once it
/// has handled all earlier messages of the connection.
#[derive(Debug)]
pub(crate) struct Barrier {
    _reservation: Option<OwnedSemaphorePermit>,
    _passed: oneshot::Sender<()>,
}

impl Barrier {
    /// The receiver resolves when the barrier is dropped.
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
