//! The outputs of the sync state machine: effects, events and per-peer status.

use std::io;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::message::MessageError;
use thiserror::Error;

use super::gatekeeper::Refusal;

/// An output of the sync state machine. Effects must be handled in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a sync message to a peer.
    Send {
        /// The peer's session DID.
        to: Did,
        /// The JSON `payload` of a `sync` envelope (04 §9).
        payload: Vec<u8>,
    },
    /// Report an event to the caller.
    Event(Event),
}

/// A notable occurrence during sync.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// New versions, or bodies for existing stubs, were committed to disk.
    Ingested {
        /// The sender.
        from: Did,
        /// The version ids.
        ids: Vec<ContentId>,
    },
    /// A received version was refused.
    Refused {
        /// The sender.
        from: Did,
        /// The version's claimed id, if it is well formed.
        id: Option<ContentId>,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// A session or request failed or timed out. The next hello restarts it.
    Aborted {
        /// The peer.
        peer: Did,
        /// The collection.
        collection: Box<str>,
    },
    /// All requested chunks of a file are stored.
    FileFetched {
        /// The sender.
        from: Did,
        /// The file.
        file: FileId,
    },
    /// A file fetch failed, possibly after some chunks were stored.
    FileFetchFailed {
        /// The peer.
        from: Did,
        /// The file.
        file: FileId,
        /// The cause.
        error: TransferError,
    },
    /// A message could not be parsed and was ignored.
    MessageDropped {
        /// The sender.
        from: Did,
        /// The cause.
        error: MessageError,
    },
    /// A peer sent an unknown version signed with this device's key. The device no longer knows the
    /// next free position in its lines and must rotate its key (02 §4.10).
    DeviceKeyReused {
        /// The version.
        id: ContentId,
    },
}

/// An error fetching a file from a peer. Chunks that were already received are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The peer does not have the complete file.
    #[error("the peer does not have the complete file")]
    Missing,
    /// The received data does not match the file's hashes.
    #[error("the peer sent data that does not match the file")]
    Corrupt,
    /// The peer sent too little data within the timeout.
    #[error("the transfer stalled")]
    Stalled,
    /// No connection to the peer could be opened. A concurrent call has received the cause.
    #[error("the peer is unreachable")]
    Unreachable,
    /// No whole version references the file.
    #[error("no record references the file")]
    Unreferenced,
    /// The received data could not be stored.
    #[error("cannot store the file locally: {0}")]
    Storage(io::ErrorKind),
}

impl TransferError {
    /// Returns whether the cause is on this device, so that another peer would not help.
    pub(crate) fn is_local(self) -> bool {
        matches!(
            self,
            TransferError::Unreferenced | TransferError::Storage(_)
        )
    }
}

impl From<io::Error> for TransferError {
    fn from(error: io::Error) -> TransferError {
        TransferError::Storage(error.kind())
    }
}

/// The state of sync with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncStatus {
    /// The peer is not connected or has not sent a hello.
    NoHello,
    /// Sessions or requests are in flight, or a difference is known.
    InProgress,
    /// The peer is still loading the space's versions from its backup, so it may have more.
    Restoring,
    /// Nothing is in flight, but the peer has not acknowledged this many versions.
    Unacknowledged(usize),
    /// The collections that both sides hold are level, but this device has a collection that the
    /// peer does not hold (05 §6.2). The peer does not keep that collection's versions.
    NotHeld,
    /// The peer holds every collection that this device has, no differences are known, and
    /// everything sent was acknowledged.
    Level,
}

impl SyncStatus {
    /// Returns whether this device has all of the peer's versions, and has sent all of its own.
    pub(crate) fn has_all_versions(self) -> bool {
        matches!(self, SyncStatus::Level | SyncStatus::Unacknowledged(_))
    }
}

impl std::fmt::Display for SyncStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            SyncStatus::NoHello => f.write_str("no hello from the peer"),
            SyncStatus::InProgress => f.write_str("sync in progress"),
            SyncStatus::Restoring => {
                f.write_str("the host is still restoring the space from its backup")
            }
            SyncStatus::Unacknowledged(count) => write!(f, "{count} versions unacknowledged"),
            SyncStatus::NotHeld => f.write_str("the peer does not hold every collection"),
            SyncStatus::Level => f.write_str("records in sync"),
        }
    }
}
