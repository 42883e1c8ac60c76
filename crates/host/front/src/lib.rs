//! The front-end: HTTP, WebSockets, the handshake, connection limits and routing.
//!
//! A front-end implements part 04 of the protocol and relays each socket's messages over a [`link`]
//! to the worker that owns its space, found through a [`Directory`]. It keeps sockets open while
//! their workers change. It stores no space state, so it can stop at any time and devices redial.
//! It also serves the relay mailbox at `/`, on top of a
//! [`MailStore`].
//!
//! One task owns each connection, first as HTTP and then as a WebSocket. Other tasks reach it
//! through its inbox and never block on it. Timers and rate limiters take the time as an
//! argument.

mod config;
mod connection;
mod front;
mod http;
mod inbox;
mod limits;
mod mailbox;
mod metrics;
mod routing;
mod shared;
mod websocket;

pub use crate::config::{FrontConfig, HostIdentity, Limits, Timeouts};
pub use crate::front::{Front, FrontHandle};
pub use crate::http::listener::tcp;
pub use crate::http::proxy::{ProxyRange, ProxyRangeError, TrustedProxy};
pub use crate::http::server::{
    ADDRESS_CHECK_AGENT, HOST_DID_HEADER, RECEIVED_PATH_HEADER, upgrade_required,
};
pub use crate::http::tls::{Certificate, Tls, TlsError};
pub use crate::limits::rate::Rate;
pub use crate::limits::suspended::SuspendedAddresses;
pub use crate::mailbox::config::{MailStore, MailboxConfig};
pub use crate::metrics::FrontMetrics;
pub use crate::routing::{ConnectError, Directory, SingleWorker, WorkerRef};
