//! Damage that an ordinary read has found, on its way to the repair job.

use jobs::Queue;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::json;
use minca_record::version::{Version, check_body, check_id};
use rows::StoredVersion;

/// A suspicion about a space. The repair job confirms it before it changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Damage {
    /// Rows that the counters or sums include were not found.
    MissingRows,
    /// Rows could not be decoded or validated.
    CorruptRows,
    /// A stored file could not be read from the bucket.
    File(FileId),
}

/// The queue of the repair job.
pub(crate) type DamageQueue = Queue<(ContentId, Damage)>;

/// Whether a stored version parses, and matches its id and body hash. This checks no signature, so it is
/// cheap enough for every flush.
pub(crate) fn matches_its_hashes(stored: &StoredVersion) -> bool {
    let value = json::from_slice(&stored.encode(), json::MAX_MESSAGE_DEPTH).ok();
    let version = value.and_then(|value| Version::from_json(value).ok());
    version.is_some_and(|version| {
        version.id() == stored.id && check_id(&version).is_ok() && check_body(&version).is_ok()
    })
}
