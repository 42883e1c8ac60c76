//! Parsing, validation and serialization of sync messages (05 §4, §16.6).
//!
//! Each message type has a variant in [`Message`], a `from_json` in the file of that name, and a
//! `write_*` function in `write.rs`.

mod file;
mod hello;
mod id;
mod pages;
mod reconcile;
mod stored;
mod version_field;
mod versions;
mod want;
mod write;

use minca_record::json::{Object, Value};
use minca_record::protocol::Protocol;

pub use file::{
    FileBytes, FileDone, MAX_CHUNKS_PER_REPLY, MAX_CHUNKS_PER_REQUEST, MAX_FILE_BYTES, Part,
    PartSelection, WantFile,
};
pub use hello::{Extent, Hello, Holds, MAX_HELLO_COLLECTIONS, is_system};
pub use id::RequestId;
pub use pages::{HelloPages, Joined, fits_plain_hello, write_hello_page};
pub use reconcile::{MAX_NEGENTROPY_BYTES, Reconcile, ReconcileReply, Reconciled};
pub use stored::{MAX_STORED_IDS, Stored, is_plain_stored};
pub use version_field::{in_version, stated_version};
pub use versions::{PushUpdate, Versions, prepare_batch};
pub use want::{MAX_IDS, Want};
pub use write::{
    add_checks_files, add_extent, add_restoring, is_file_message, is_hello_that_checks_files,
    write_file_bytes, write_file_done, write_file_slowed, write_hello, write_not_held,
    write_push_update, write_reconcile, write_reconciled, write_stored, write_unreadable,
    write_versions, write_versions_with, write_want, write_want_file,
};

/// The `v` field of the sync messages that this crate writes. It parses those of every [`Protocol`].
pub const SYNC_VERSION: u64 = Protocol::LATEST.number;

/// A sync message received from a peer.
#[derive(Debug, Clone, PartialEq)]
pub enum Message {
    /// The peer's collections and their fingerprints.
    Hello(Hello),
    /// A reconciliation round in a session that the peer initiated.
    Reconcile(Reconcile),
    /// The reply to a round in a session that we initiated.
    Reconciled(Reconciled),
    /// A request for versions.
    Want(Want),
    /// Versions, either in reply to a `want` or because the peer found that we lack them.
    Versions(Versions),
    /// A version the peer just wrote.
    PushUpdate(PushUpdate),
    /// An acknowledgement that the peer stored versions.
    Stored(Stored),
    /// A request for parts of a file.
    WantFile(WantFile),
    /// File data in reply to our `want-file`.
    File(FileBytes),
    /// The end of the reply to our `want-file`.
    FileDone(FileDone),
}

/// An invalid sync message. It is dropped without a reply (05 §4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The payload is not a JSON object.
    #[error("expected an object")]
    NotAnObject,
    /// `v` is no supported [`Protocol`]'s. Has its value, if that is a non-negative integer.
    #[error(
        "unsupported sync version; this release speaks {}",
        Protocol::supported()
    )]
    UnsupportedVersion(Option<u64>),
    /// `type` is missing or not a string.
    #[error("`type` must be a string")]
    MissingType,
    /// `type` is not a known message type.
    #[error("unknown message type")]
    UnknownType,
    /// `id` is missing or not a number, so no reply is possible.
    #[error("`id` must be a number")]
    InvalidId,
    /// A hello's `sums` is not an object.
    #[error("`sums` must be an object")]
    InvalidSums,
    /// A `reconcile` has no string `collection`.
    #[error("`collection` must be a string")]
    InvalidCollection,
    /// `versions` is not an array, or `version` is not an object with a `collection`.
    #[error("`versions` or `version` is missing or malformed")]
    InvalidVersions,
    /// The `ids` of a `stored` is not an array.
    #[error("`ids` must be an array")]
    InvalidIds,
    /// `hash` is not a file id.
    #[error("`hash` must be 64 lower-case hex characters")]
    InvalidHash,
    /// `chunks` is not a valid index range, or `chunk` does not identify a part.
    #[error("expected at most 64 chunk indices below 8192, or a request for the chunk list")]
    InvalidChunks,
    /// `at` is not a valid offset.
    #[error("`at` must be a non-negative integer")]
    InvalidOffset,
    /// `bytes` is not base64url or exceeds [`MAX_FILE_BYTES`].
    #[error("expected at most {MAX_FILE_BYTES} bytes in base64url")]
    InvalidBytes,
}

impl Message {
    /// Parses the payload of a `sync` envelope. The caller must match replies to in-flight
    /// requests.
    ///
    /// # Errors
    /// Returns [`MessageError`] if the message must be dropped without a reply.
    pub fn from_json(payload: Value) -> Result<Self, MessageError> {
        let mut object = payload.into_object().ok_or(MessageError::NotAnObject)?;
        let version = object.get("v").and_then(Value::as_u64);
        let Some(protocol) = version.and_then(Protocol::from_number) else {
            return Err(MessageError::UnsupportedVersion(version));
        };
        let kind = object.get("type").and_then(Value::as_text);
        let kind = kind
            .ok_or(MessageError::MissingType)?
            .as_str()
            .unwrap_or_default();
        match kind {
            "hello" => Hello::from_json(&object, protocol).map(Self::Hello),
            "reconcile" => Reconcile::from_json(&object).map(Self::Reconcile),
            "reconciled" => Reconciled::from_json(&object).map(Self::Reconciled),
            "want" => Want::from_json(&object).map(Self::Want),
            "versions" => Versions::from_json(&mut object).map(Self::Versions),
            "push-update" => PushUpdate::from_json(&mut object).map(Self::PushUpdate),
            "stored" => Stored::from_json(&object).map(Self::Stored),
            "want-file" => WantFile::from_json(&object).map(Self::WantFile),
            "file" => FileBytes::from_json(&object).map(Self::File),
            "file-done" => FileDone::from_json(&object).map(Self::FileDone),
            _ => Err(MessageError::UnknownType),
        }
    }
}

/// Returns the name of the entry limit that a sync message exceeds, if any. Parsing ignores the
/// excess entries or rejects the whole message (05 §4).
pub fn exceeded_limit(payload: &Value) -> Option<&'static str> {
    let object = payload.as_object()?;
    let entries = |name| {
        let entries = object.get(name).and_then(Value::as_array);
        entries.map_or(0, <[Value]>::len)
    };
    let (limit, is_over) = match object.str_member("type")? {
        "want" => ("want_ids", entries("ids") > MAX_IDS),
        "versions" => {
            let is_over = !object.contains("id") && entries("versions") > MAX_IDS;
            ("versions", is_over)
        }
        "stored" => ("stored_ids", entries("ids") > MAX_STORED_IDS),
        _ => return None,
    };
    is_over.then_some(limit)
}

fn parse_request_id(object: &Object) -> Result<RequestId, MessageError> {
    let number = object.get("id").and_then(Value::as_f64);
    number
        .and_then(RequestId::new)
        .ok_or(MessageError::InvalidId)
}
