//! The protocol between front-ends, which hold sockets, and workers, which run engines.
//!
//! Each front-end has one session with each worker, in memory or over [`grpc`]. The worker's
//! [`Multiplexer`] merges its sessions into one [`WorkerEnd`].
//!
//! **Flow control.** Each connection has a [`Window`] in each direction, so its data in flight is
//! limited to one window plus one message.
//!
//! **Order.** A connection's data arrives in order, after its admission and before its close.
//! Credits, throttling and priority messages may overtake data. Connections and lookups are not
//! ordered relative to each other. After sending [`ToWorker::Closed`], a front-end receives nothing
//! more for that admission and may reuse the id.
//!
//! **Failure.** Sessions are not resumed. The front-end's `recv` returns `None`, and the worker
//! receives `Closed` for each of the session's connections.
//!
//! **Sockets outlive connections.** A connection is one attachment of a socket to a worker. The
//! front-end keeps a [`Relay`] for each socket, which decides whether it can be attached again.

mod channel;
mod credit;
mod message;
mod multiplexer;
mod parking;
mod proto;
mod queue;
mod relay;
mod transport;

pub use channel::{
    End, FrontEnd, LinkDown, LinkEvent, LinkReceiver, LinkSender, Slot, TrySendError, WorkerEnd,
};
pub use credit::Window;
pub use message::{ConnectionId, ReadPolicy, SocketId, ToFront, ToWorker};
pub use multiplexer::{Limits, Multiplexer};
pub use parking::{Parking, Stamp, interests_digest};
pub use queue::{Lane, Message};
pub use relay::{FileFailure, FilePosition, Relay, Request, Signal, Urgency};
pub use transport::grpc;
pub use transport::grpc::credentials::{Credentials, CredentialsError};
pub use transport::local::pair;

/// Bytes per connection that a front-end may send without receiving credit.
pub const INBOUND_WINDOW: usize = 1 << 20;

/// Bytes per connection that a worker may send without receiving credit (04 §7.2).
pub const OUTBOUND_WINDOW: usize = 8 << 20;

/// Bytes of credit that a receiver may defer, so that small messages do not each need a reply.
pub const CREDIT_BATCH: usize = 16 << 10;

/// The largest message to or from a peer (04 §7.1).
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The capacity of the link's channels, in messages.
pub const LINK_QUEUE: usize = 1024;
