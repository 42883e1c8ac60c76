//! Who asks a worker for what, and the ways in which a request can fail.

use link::{ConnectionId, Request, SocketId, ToWorker, Urgency};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A socket whose handshake the front-end has verified.
#[derive(Clone, Copy)]
pub(crate) struct Applicant {
    pub(crate) space: ContentId,
    /// The session DID.
    pub(crate) peer: Did,
    /// The read key that the peer proved; `None` in a public space.
    pub(crate) read_key: Option<Did>,
    /// A keyed hash of the client address.
    pub(crate) address: u64,
    pub(crate) socket: SocketId,
}

impl Applicant {
    /// The link message for `request`, which is `None` for the socket's first admission.
    pub(super) fn message(&self, request: Option<Request>, connection: ConnectionId) -> ToWorker {
        let Self {
            space,
            peer,
            read_key,
            address,
            socket,
        } = *self;
        let ticket = match request {
            None => None,
            Some(Request::Attach(ticket)) => Some(ticket),
            Some(Request::Watch { stamp, payer }) => {
                return ToWorker::Watch {
                    connection,
                    space,
                    stamp,
                    socket,
                    address,
                    payer,
                };
            }
        };
        ToWorker::Admit {
            connection,
            space,
            peer,
            read_key,
            address,
            socket,
            ticket,
        }
    }
}

/// How a socket waits for a worker. The requests of one handshake share a caller, and so a
/// deadline.
pub(crate) struct Caller {
    address: u64,
    deadline: Mutex<Instant>,
    urgency: watch::Sender<Urgency>,
}

impl Caller {
    /// A caller from `address` that waits for `limit`, not counting time in a moving queue.
    pub(crate) fn new(address: u64, limit: Duration, urgency: Urgency) -> Self {
        Self {
            address,
            deadline: Mutex::new(Instant::now() + limit),
            urgency: watch::Sender::new(urgency),
        }
    }

    /// Sets the urgency of later requests. A queued request is promoted, but never demoted.
    pub(crate) fn set_urgency(&self, urgency: Urgency) {
        self.urgency
            .send_if_modified(|current| std::mem::replace(current, urgency) != urgency);
    }

    pub(super) fn address(&self) -> u64 {
        self.address
    }

    pub(super) fn urgency(&self) -> watch::Receiver<Urgency> {
        self.urgency.subscribe()
    }

    pub(super) fn deadline(&self) -> Instant {
        *self.deadline.lock()
    }

    /// Moves the deadline back by `time`, which the caller did not spend waiting in vain.
    pub(crate) fn extend(&self, time: Duration) {
        *self.deadline.lock() += time;
    }
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The worker refused the peer with this close code.
    Code(u16),
    /// The peer is over a per-space or per-address limit.
    Limited,
    /// The space has changed since the socket was parked.
    Outdated,
    /// No worker answered before the caller's deadline.
    Expired,
}

impl Refusal {
    /// The code with which the socket closes.
    pub(crate) fn code(self) -> u16 {
        match self {
            Self::Code(code) => code,
            Self::Limited | Self::Expired => Close::TryAgainLater.code(),
            Self::Outdated => Close::ShuttingDown.code(),
        }
    }
}
