//! Errors of opening and using a connection, and their classification for reconnecting.

use std::error::Error;
use std::io;
use std::time::Duration;

use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::close::Close;
use minca_sync::message::SYNC_VERSION;
use thiserror::Error;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::{self, Message};

use super::reconnect::DisconnectReason;
use crate::model::identity::randomness::RandomnessError;
use crate::replica::protocol::SyncStatus;
use crate::storage::local_store::DatabaseError;

/// Limit on the send queue. A host that requests this much without reading it is treated as faulty.
pub(super) const MAX_QUEUED_BYTES: usize = 256 * 1024 * 1024;

/// An error connecting to a node or verifying its identity.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DialError {
    /// The connection could not be established, or failed.
    #[error("cannot connect: {}", describe_failure(.0))]
    Io(io::Error),
    /// The host rejected the WebSocket upgrade.
    #[error("the host rejected the WebSocket upgrade with HTTP {status}")]
    UpgradeRejected {
        /// The HTTP status.
        status: u16,
        /// The `Retry-After` header, in seconds.
        retry_after: Option<u64>,
    },
    /// The host closed the connection before sending its welcome.
    #[error("the host closed the connection during the handshake{}{}", format_close(*code, reason), explain_handshake_close(*code))]
    Closed {
        /// The close code, if any.
        code: Option<u16>,
        /// The close reason.
        reason: String,
    },
    /// The node's DID does not match the URL's pin.
    #[error("the host's identity does not match the pin: expected {pin}, found {found}")]
    PinMismatch {
        /// The DID the URL is pinned to.
        pin: Box<Did>,
        /// The DID that the node presented.
        found: Box<Did>,
    },
    /// The node's challenge is malformed.
    #[error("the host sent an invalid challenge")]
    InvalidChallenge,
    /// The welcome does not prove the identity claimed in the challenge.
    #[error("the host's welcome is not signed by the node that sent the challenge")]
    InvalidWelcome,
    /// A step timed out.
    #[error("timed out waiting for {step}")]
    TimedOut {
        /// The step that was being awaited.
        step: &'static str,
    },
    /// A WebSocket protocol error.
    #[error("WebSocket error: {0}")]
    WebSocket(#[source] Box<tungstenite::Error>),
}

/// Describes a failure to reach a host. A network's login page answers with its own certificate,
/// so the user must rule that out before trusting a CA.
pub(crate) fn describe_failure(error: &(dyn Error + 'static)) -> String {
    let cause = outbound::describe(error);
    let mut causes = outbound::causes(error);
    if causes.any(|cause| {
        matches!(
            cause.downcast_ref(),
            Some(rustls::Error::InvalidCertificate(_))
        )
    }) {
        return format!(
            "if this network has a login page, first log in with a browser. Otherwise {cause}"
        );
    }
    cause
}

/// Resolver failures have no `ErrorKind`. Without a network, glibc reports a temporary failure
/// instead of this text.
const UNKNOWN_NAME: &str = "Name or service not known";

impl DialError {
    /// Returns whether something has answered that the host is not at this address.
    pub fn suggests_move(&self) -> bool {
        match self {
            DialError::Io(error) => {
                error.kind() == io::ErrorKind::ConnectionRefused
                    || error.to_string().contains(UNKNOWN_NAME)
            }
            DialError::UpgradeRejected { status, .. } => matches!(status, 200..=399 | 404 | 410),
            DialError::PinMismatch { .. } => true,
            _ => false,
        }
    }

    /// Returns whether nothing has answered, as when this device has no network.
    pub fn suggests_no_network(&self) -> bool {
        use io::ErrorKind::{
            AddrNotAvailable, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut,
        };
        let DialError::Io(error) = self else {
            return false;
        };
        let is_lookup = error.to_string().contains("failed to lookup address");
        let is_silent = matches!(
            error.kind(),
            AddrNotAvailable | HostUnreachable | NetworkDown | NetworkUnreachable | TimedOut
        );
        (is_lookup || is_silent) && !self.suggests_move()
    }

    /// Classifies the failure for reconnecting.
    pub fn disconnect_reason(&self) -> DisconnectReason {
        match self {
            DialError::UpgradeRejected {
                status,
                retry_after,
            } => DisconnectReason::UpgradeRejected {
                status: *status,
                retry_after: retry_after.map(Duration::from_secs),
            },
            DialError::Closed {
                code: Some(code), ..
            } => DisconnectReason::Closed(*code),
            DialError::PinMismatch { .. }
            | DialError::InvalidChallenge
            | DialError::InvalidWelcome => DisconnectReason::UntrustedNode,
            _ => DisconnectReason::Lost,
        }
    }
}

impl From<tungstenite::Error> for DialError {
    fn from(error: tungstenite::Error) -> DialError {
        match error {
            tungstenite::Error::Io(error) => DialError::Io(error),
            tungstenite::Error::Http(response) => {
                let retry_after = response.headers().get("retry-after");
                DialError::UpgradeRejected {
                    status: response.status().as_u16(),
                    retry_after: retry_after.and_then(|value| value.to_str().ok()?.parse().ok()),
                }
            }
            error => DialError::WebSocket(Box::new(error)),
        }
    }
}

fn explain_handshake_close(code: Option<u16>) -> &'static str {
    // A host admits nobody before it has restored the space's access history.
    if code == Some(Close::TryAgainLater.code()) {
        ", because it is busy or still restoring the space"
    } else {
        ""
    }
}

/// Formats an optional close code and reason for an error message. The reason is untrusted, so it
/// is quoted.
fn format_close(code: Option<u16>, reason: &str) -> String {
    match (code, reason) {
        (None, _) => String::new(),
        (Some(code), "") => format!(" (code {code})"),
        (Some(code), reason) => format!(" (code {code}, {reason:?})"),
    }
}

/// An error opening a connection.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// Connecting or the handshake failed.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// Generating a nonce failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

impl ConnectError {
    /// Returns whether the host denied admission: it does not host the space, or does not accept
    /// this device as a reader.
    pub fn is_admission_denied(&self) -> bool {
        let not_a_reader = Some(Close::NotAReader.code());
        matches!(self, ConnectError::Dial(DialError::Closed { code, .. }) if *code == not_a_reader)
    }
}

/// An error on an open connection. All variants except `TimedOut` are fatal.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The host closed the connection.
    #[error("the host closed the connection{}", format_close(*code, reason))]
    Closed {
        /// The close code, or `None` if the stream ended without a close frame.
        code: Option<u16>,
        /// The close reason.
        reason: String,
    },
    /// The socket failed.
    #[error("WebSocket error: {0}")]
    WebSocket(#[source] Box<tungstenite::Error>),
    /// Received data could not be written to disk.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The host has neither sent nor accepted a byte for this long, and has not answered a ping.
    #[error("the connection is dead: the host has not answered for {} s", .0.as_secs())]
    Silent(Duration),
    /// The device has switched to a new key, and must connect again.
    #[error("the device has a new key: connect again")]
    KeyReplaced,
    /// The host keeps requesting data without reading it.
    #[error("the host is not reading: more than {MAX_QUEUED_BYTES} bytes are queued")]
    SendQueueFull,
    /// The host syncs the space's access history, but does not hold a collection that this device
    /// has. A host serves a carry space in this way.
    #[error(
        "the host does not store this space's records: it does not hold the collection {collection:?}"
    )]
    NotHeld {
        /// One of the collections that the host does not hold.
        collection: Box<str>,
    },
    /// The host speaks an earlier sync version, so it stores nothing from this device.
    #[error(
        "the host speaks sync version {version}, and this device needs version {SYNC_VERSION}: ask \
         the host's operator to upgrade it"
    )]
    OutdatedHost {
        /// The host's sync version.
        version: u64,
    },
    /// The awaited condition was not met in time. The connection remains usable.
    #[error("timed out after {} s ({status})", .elapsed.as_secs_f32())]
    TimedOut {
        /// The time spent waiting.
        elapsed: Duration,
        /// The sync status with the host at that point.
        status: SyncStatus,
    },
}

impl ConnectionError {
    /// Classifies the failure for reconnecting.
    pub fn disconnect_reason(&self) -> DisconnectReason {
        match self {
            ConnectionError::Closed {
                code: Some(code), ..
            } => DisconnectReason::Closed(*code),
            _ => DisconnectReason::Lost,
        }
    }
}

impl From<tungstenite::Error> for ConnectionError {
    fn from(error: tungstenite::Error) -> ConnectionError {
        match error {
            tungstenite::Error::ConnectionClosed | tungstenite::Error::AlreadyClosed => {
                closed(None)
            }
            error => ConnectionError::WebSocket(Box::new(error)),
        }
    }
}

/// Fails if a host's sync message has an earlier version. A later one is no error, because such a
/// host may greet in its own version before it answers in the device's.
pub(super) fn check_sync_version(payload: &Value) -> Result<(), ConnectionError> {
    let version = payload
        .as_object()
        .and_then(|message| message.get("v")?.as_u64());
    match version {
        Some(version) if version < SYNC_VERSION => Err(ConnectionError::OutdatedHost { version }),
        _ => Ok(()),
    }
}

/// Converts the result of a socket read. A close frame or the end of the stream is an error.
pub(super) fn message_or_error(
    next: Option<Result<Message, tungstenite::Error>>,
) -> Result<Message, ConnectionError> {
    match next.transpose()? {
        None => Err(closed(None)),
        Some(Message::Close(frame)) => Err(closed(frame)),
        Some(message) => Ok(message),
    }
}

fn closed(frame: Option<CloseFrame>) -> ConnectionError {
    let (code, reason) = code_and_reason(frame);
    ConnectionError::Closed { code, reason }
}

/// Returns the code and reason of a close frame. Both are empty without a frame.
pub(super) fn code_and_reason(frame: Option<CloseFrame>) -> (Option<u16>, String) {
    let parts = frame.map(|frame| (Some(frame.code.into()), frame.reason.to_string()));
    parts.unwrap_or_default()
}
