//! The messages between a front-end and a worker.

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;

use crate::parking::{Parking, Stamp};

/// Identifies a client socket at one end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// Identifies a client socket across all its attachments. The front-end chooses it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SocketId(pub u64);

/// A message from a front-end to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToWorker {
    /// Requests a space's read policy. Any worker answers, exactly once, with
    /// [`ToFront::ReadPolicy`].
    Lookup {
        /// An id that the response repeats.
        request: u64,
        /// The space. The lookup takes the same time whether or not the space exists.
        space: ContentId,
        /// The read keys that a hello names. If they include an earlier key of the space but not
        /// the current one, the policy names that earlier key.
        read_keys: Vec<Did>,
    },
    /// A peer has authenticated (04 §5.3 steps 4–6). Answered with `Admitted`, `Refused`,
    /// `Limited` or `NotOwner`.
    Admit {
        /// The socket.
        connection: ConnectionId,
        /// The requested space.
        space: ContentId,
        /// The session DID.
        peer: Did,
        /// The read key that the peer proved; `None` in a public space.
        read_key: Option<Did>,
        /// A keyed hash of the client address.
        address: u64,
        /// The id that all of the socket's connections share.
        socket: SocketId,
        /// The socket's latest [ticket](ToFront::Ticket), or `None` in a handshake.
        ///
        /// The ticket is empty if the socket closed before it was issued one. Such a peer starts as
        /// after a handshake, but replaces no other socket.
        ticket: Option<Bytes>,
    },
    /// Registers a parked socket without opening its space. Answered with `Wake` if the space no
    /// longer has this stamp, and otherwise like an `Admit`.
    Watch {
        /// The socket.
        connection: ConnectionId,
        /// The socket's space.
        space: ContentId,
        /// [`Parking::stamp`].
        stamp: Stamp,
        /// The id that all of the socket's connections share.
        socket: SocketId,
        /// A keyed hash of the client address.
        address: u64,
        /// [`Parking::payer`].
        payer: u64,
    },
    /// A complete binary message from an admitted peer.
    Message {
        /// The socket it came from.
        connection: ConnectionId,
        /// The message.
        bytes: Bytes,
    },
    /// Returns credit for messages written to the socket.
    Credit {
        /// The socket.
        connection: ConnectionId,
        /// Bytes of messages, framing not counted.
        bytes: u32,
    },
    /// The peer exceeded the message size limit, and its socket is about to be closed.
    Oversized {
        /// The socket.
        connection: ConnectionId,
    },
    /// Ends the connection. Sent exactly once for every `Admit` and `Watch`, whatever the answer
    /// was.
    Closed {
        /// The socket.
        connection: ConnectionId,
    },
}

/// A message from a worker to a front-end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToFront {
    /// The response to [`ToWorker::Lookup`].
    ReadPolicy {
        /// The lookup's id.
        request: u64,
        /// The result.
        policy: ReadPolicy,
    },
    /// The space admitted the peer (04 §5.3 step 9). Precedes the first `Send`.
    Admitted {
        /// The socket.
        connection: ConnectionId,
    },
    /// The space refused the peer.
    Refused {
        /// The socket.
        connection: ConnectionId,
        /// The close code (04 §4).
        code: u16,
    },
    /// The peer is over a per-space or per-address limit. Like `Refused` with 1013, except that
    /// metrics do not count it as the host's fault.
    Limited {
        /// The socket.
        connection: ConnectionId,
    },
    /// This worker does not own the space's shard. The front-end sends `Closed`, refreshes its
    /// shard map and retries.
    NotOwner {
        /// The socket.
        connection: ConnectionId,
    },
    /// A complete binary message for the peer.
    Send {
        /// The socket.
        connection: ConnectionId,
        /// The message.
        bytes: Bytes,
    },
    /// Like [`ToFront::Send`], but written before any ordinary messages that are still queued.
    /// Priority messages keep their order and count against the same window.
    SendPriority {
        /// The socket.
        connection: ConnectionId,
        /// The message.
        bytes: Bytes,
    },
    /// Returns credit for messages that the worker has processed.
    Credit {
        /// The socket.
        connection: ConnectionId,
        /// Bytes of messages.
        bytes: u32,
    },
    /// The peer's rate limit has started or stopped delaying its messages.
    Throttled {
        /// The socket.
        connection: ConnectionId,
        /// Whether messages are being delayed.
        is_throttled: bool,
    },
    /// Names the account that a socket counts against from now on. If this precedes `Admitted`,
    /// a full process refuses a socket of its heaviest payer.
    Payer {
        /// The socket.
        connection: ConnectionId,
        /// A hash of the payer's id.
        payer: u64,
    },
    /// Closes the socket after all earlier messages are written. Messages from the peer may still
    /// arrive until the front-end answers with `Closed`.
    Close {
        /// The socket.
        connection: ConnectionId,
        /// The close code (04 §4).
        code: u16,
    },
    /// Like `Close` with 1001, except that the front-end may keep the socket and attach it to the
    /// shard's next owner.
    Detach {
        /// The socket.
        connection: ConnectionId,
    },
    /// Issues or withdraws the *ticket* with which another worker can take the socket over.
    ///
    /// A new ticket follows the earlier `Send`s. A withdrawal overtakes them, and precedes later
    /// credit. The two can therefore arrive out of order, and the highest number counts.
    Ticket {
        /// The socket.
        connection: ConnectionId,
        /// Counts from 1 in each admission.
        number: u64,
        /// The ticket, which only workers can read, or `None` to withdraw it.
        ticket: Option<Bytes>,
    },
    /// Offers to park the socket. The front-end accepts by sending a `Watch` and ending this
    /// connection. It declines by doing nothing.
    Park {
        /// The socket.
        connection: ConnectionId,
        /// What the front-end needs while the socket is parked.
        parking: Box<Parking>,
    },
    /// A parked socket's space has changed or is in use. The front-end re-attaches the socket.
    Wake {
        /// The socket.
        connection: ConnectionId,
    },
    /// The host has just stored a file of the socket's space. The device is not told.
    FileStored {
        /// The socket.
        connection: ConnectionId,
        /// The file.
        file: FileId,
    },
}

/// The proof that a peer needs to connect to a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPolicy {
    /// The space is not hosted here.
    NotHosted,
    /// The lookup failed and should be retried.
    Unavailable,
    /// Any peer that proves its session key may connect.
    Public,
    /// The peer must also prove the space's read key.
    Private {
        /// The current read key, or an earlier one from the lookup (04 §6.3).
        read_key: Did,
    },
}

impl ToWorker {
    /// The connection id, or a lookup's request id.
    pub(crate) fn id_mut(&mut self) -> &mut u64 {
        match self {
            Self::Lookup { request, .. } => request,
            Self::Admit { connection, .. }
            | Self::Watch { connection, .. }
            | Self::Message { connection, .. }
            | Self::Credit { connection, .. }
            | Self::Oversized { connection }
            | Self::Closed { connection } => &mut connection.0,
        }
    }
}

impl ToFront {
    /// The connection id, or a lookup's request id.
    pub fn id_mut(&mut self) -> &mut u64 {
        match self {
            Self::ReadPolicy { request, .. } => request,
            Self::Admitted { connection }
            | Self::Refused { connection, .. }
            | Self::Limited { connection }
            | Self::NotOwner { connection }
            | Self::Send { connection, .. }
            | Self::SendPriority { connection, .. }
            | Self::Credit { connection, .. }
            | Self::Throttled { connection, .. }
            | Self::Payer { connection, .. }
            | Self::Close { connection, .. }
            | Self::Detach { connection }
            | Self::Ticket { connection, .. }
            | Self::Park { connection, .. }
            | Self::FileStored { connection, .. }
            | Self::Wake { connection } => &mut connection.0,
        }
    }
}
